//! Descriptions lead to right answers: they state what would mislead a query, quote names as the
//! server needs, and reach the tables of every schema.

use serde_json::{Value, json};

use super::{Servers, each};

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    // `[` and `]` enclose a quoted name.
    let tables = "CREATE TABLE stock.[Order] ([group] INT PRIMARY KEY); \
        CREATE TABLE stock.buyers (id INT); \
        CREATE TABLE stock.line (sale INT, owner INT, \
            FOREIGN KEY (sale) REFERENCES shop.sales (id), \
            FOREIGN KEY (owner) REFERENCES stock.[Order] ([group]))";
    let (quote, grant, cascade) = match target {
        "pg" => (
            "\"",
            "GRANT USAGE ON SCHEMA stock TO agent; \
             ALTER DEFAULT PRIVILEGES IN SCHEMA stock GRANT SELECT ON TABLES TO agent",
            " CASCADE",
        ),
        _ => ("`", "GRANT SELECT ON stock.* TO agent@'%'", ""),
    };
    let tables = tables.replace(['[', ']'], quote);
    servers.root(target, &format!("CREATE SCHEMA stock; {grant}; {tables}"));
    step!(the_first_call_leads_to_every_schema(servers, target, quote));
    step!(tables_are_found_in_any_schema(servers, target, quote));
    step!(closed_schemas_stay_unnamed(servers, target));
    if target == "pg" {
        step!(caveats_and_domains(servers));
        step!(partitions(servers));
    }
    step!(every_keyword_can_be_a_column(servers, target, quote));
    servers.root(target, &format!("DROP SCHEMA stock{cascade}"));
}

/// Calls a tool without the argument `schema`.
#[track_caller]
fn call(servers: &Servers<'_>, target: &str, tool: &str, mut arguments: Value) -> Value {
    arguments["schema"] = Value::Null;
    servers.call(target, tool, arguments)
}

fn ddl(servers: &Servers<'_>, target: &str, schema: Option<&str>) -> String {
    let described = servers.call(target, "describe_table", json!({"schema": schema}));
    described["ddl"].as_str().unwrap().into()
}

#[track_caller]
fn line<'a>(ddl: &'a str, start: &str) -> &'a str {
    let found = ddl.lines().find(|line| line.starts_with(start));
    found.unwrap_or_else(|| panic!("no {start} in {ddl}"))
}

fn the_first_call_leads_to_every_schema(servers: &Servers<'_>, target: &str, quote: &str) {
    // The target `far` may not use the account's default schema.
    servers.add_target("far", target, "agent", "schemas_allow = 'shop, stock'");
    for target in [target, "far"] {
        let ddl = ddl(servers, target, None);
        let stock = line(&ddl, "-- schema \"stock\": ");
        assert!(
            stock.contains(&format!("stock.{quote}Order{quote}")),
            "{ddl}"
        );
        assert!(ddl.contains("shop.sales"), "{ddl}");
        assert!(target != "far" || !ddl.contains("customers"), "{ddl}");
        for tool in ["list_tables", "get_constraints", "suggest_joins"] {
            let listed = call(servers, target, tool, json!({}));
            assert_eq!(listed["other_schemas"], json!(["shop", "stock"]), "{tool}");
        }
    }
    let shop = ddl(servers, target, Some("shop"));
    assert!(line(&shop, "sales(").ends_with("-- ~1000 rows (estimate)"));
    assert!(!shop.contains("stock"), "{shop}");
}

fn tables_are_found_in_any_schema(servers: &Servers<'_>, target: &str, quote: &str) {
    let order = format!("stock.{quote}Order{quote}");
    for table in ["Order", "order", "STOCK.ORDER", &order] {
        let found = call(servers, target, "describe_table", json!({"table": table}));
        assert_eq!(found["sql_name"], order, "{table}");
    }
    let column = format!("{quote}group{quote}");
    let columns = call(servers, target, "list_columns", json!({"table": "Order"}));
    assert_eq!(columns["columns"][0]["sql_name"], column);
    let sample = json!({"table": "Order", "columns": [column]});
    assert_eq!(call(servers, target, "sample_rows", sample)["row_count"], 0);
    let keys = call(servers, target, "get_constraints", json!({"table": "line"}));
    let definitions = each(&keys["constraints"], "/definition");
    let reference = format!("REFERENCES {order}({column})");
    let mut definitions = definitions
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str);
    assert!(
        definitions.any(|text| text.starts_with(&reference)),
        "{keys}"
    );

    for tables in [json!(["shop.sales", "stock.line"]), json!(["line"])] {
        let joins = call(servers, target, "suggest_joins", json!({"tables": tables}));
        let parents = each(&joins["relationships"], "/parent/object");
        assert!(
            parents.as_array().unwrap().contains(&json!("sales")),
            "{joins}"
        );
    }
    for (schema, table, expected) in [
        (
            None,
            "buyers",
            "INVALID_ARGUMENT: 2 tables are called buyers; name one: shop.buyers, stock.buyers",
        ),
        (
            Some("shop"),
            "line",
            "NOT_FOUND: line is in another schema than shop: stock.line",
        ),
        (None, "nothing", "NOT_FOUND: there is no table nothing"),
    ] {
        let arguments = json!({"schema": schema, "table": table});
        servers.assert_refused(target, "describe_table", arguments, expected);
    }
}

fn closed_schemas_stay_unnamed(servers: &Servers<'_>, target: &str) {
    let assert_closed = |target| {
        assert!(!ddl(servers, target, None).contains("stock"));
        let arguments = json!({"schema": null, "table": "line"});
        servers.assert_refused(
            target,
            "sample_rows",
            arguments,
            "NOT_FOUND: there is no table",
        );
        let joins = call(
            servers,
            target,
            "suggest_joins",
            json!({"tables": ["sales"]}),
        );
        assert!(!joins.to_string().contains("stock"), "{joins}");
    };
    servers.add_target("far", target, "agent", "schemas_deny = 'stock'");
    assert_closed("far");
    let change_rules = |sql| {
        let sql = format!("{sql}; LOAD MCP QUERY RULES TO RUNTIME FORCE");
        servers.lab.admin(1, &sql)
    };
    change_rules(
        "INSERT INTO mcp_query_rules (rule_id, active, schemaname, error_msg) VALUES (78, 1, 'stock', 'no')",
    );
    assert_closed(target);
    change_rules("DELETE FROM mcp_query_rules WHERE rule_id = 78");
}

fn caveats_and_domains(servers: &Servers<'_>) {
    servers.root(
        "pg",
        "SET search_path = stock; \
         CREATE TABLE notes (id int); ALTER TABLE notes ENABLE ROW LEVEL SECURITY; \
         CREATE VIEW as_owner AS TABLE notes; \
         CREATE VIEW as_caller WITH (security_invoker = on) AS TABLE notes; \
         CREATE VIEW above AS TABLE as_caller; \
         CREATE MATERIALIZED VIEW backlog AS SELECT 1 AS jobs; \
         CREATE DOMAIN money2 AS numeric(10,2); CREATE DOMAIN price AS money2; \
         CREATE DOMAIN prices AS price[]; CREATE TABLE offers (now price, past prices); \
         ANALYZE offers",
    );
    let ddl = ddl(servers, "pg", Some("stock"));
    for (start, is_limited) in [
        ("notes(", true),
        ("VIEW as_caller(", true),
        ("VIEW above(", true),
        ("VIEW as_owner(", false),
        ("line(", false),
    ] {
        let line = line(&ddl, start);
        assert_eq!(line.contains("row-level security"), is_limited, "{line}");
    }
    assert!(line(&ddl, "MATERIALIZED VIEW backlog(").contains("last refresh"));
    assert_eq!(
        line(&ddl, "offers("),
        "offers(now price DOMAIN OF numeric(10,2), past prices DOMAIN OF numeric(10,2)[]) \
         -- estimated empty, which may be outdated"
    );
    let offers = call(servers, "pg", "list_columns", json!({"table": "offers"}));
    assert_eq!(
        each(&offers["columns"], "/base_type"),
        json!(["numeric", "numeric[]"])
    );

    let mut run = json!({"target_id": "pg", "schema_filter": "stock"});
    let catalog = |tool, arguments| {
        servers
            .lab
            .call(1, &servers.lab.ann, tool, arguments)
            .unwrap()
    };
    loop {
        let status = catalog("discovery.run_static", run.clone());
        run = json!({"target_id": "pg", "run_id": status["run_id"]});
        if status["status"] != "running" {
            break;
        }
    }
    run["object_key"] = "notes".into();
    let mut results = vec![catalog("catalog.get_object", run)];
    for tool in [
        "describe_table",
        "list_columns",
        "sample_rows",
        "table_profile",
    ] {
        results.push(call(servers, "pg", tool, json!({"table": "notes"})));
    }
    for result in results {
        let caveat = result["caveat"].as_str().unwrap_or_default();
        assert!(caveat.starts_with("row-level security"), "{result}");
    }
}

/// A partition is found by name, and is listed if the account cannot read the parent table.
fn partitions(servers: &Servers<'_>) {
    servers.root(
        "pg",
        "CREATE TABLE stock.moves (sale int REFERENCES shop.sales) PARTITION BY LIST (sale); \
         CREATE TABLE stock.moves_1 PARTITION OF stock.moves FOR VALUES IN (1)",
    );
    let partition = call(servers, "pg", "describe_table", json!({"table": "moves_1"}));
    assert_eq!(each(&partition["columns"], "/name"), json!(["sale"]));
    assert_eq!(
        each(&partition["foreign_keys"], "/parent/object"),
        json!(["sales"])
    );
    assert!(!ddl(servers, "pg", None).contains("moves_1"));
    servers.root("pg", "REVOKE SELECT ON stock.moves FROM agent");
    assert!(ddl(servers, "pg", None).contains("stock.moves_1"));
}

/// A query that spells each column as the description does reads that column.
fn every_keyword_can_be_a_column(servers: &Servers<'_>, target: &str, quote: &str) {
    let list = match target {
        "pg" => "SELECT word FROM pg_get_keywords()",
        _ => "SELECT DISTINCT lower(word) FROM information_schema.keywords",
    };
    let words = servers.root(target, list);
    let words: Vec<_> = words.lines().chain(["_latin1"]).collect();
    assert!(words.len() > 400, "{words:?}");
    for (at, words) in words.chunks(200).enumerate() {
        // In a view, MySQL 9.6 turns a plain number that is named `false` into 0.
        let columns: Vec<_> = words
            .iter()
            .map(|word| format!("3 + 4 AS {quote}{word}{quote}"))
            .collect();
        let view = format!(
            "CREATE VIEW stock.words_{at} AS SELECT {}",
            columns.join(", ")
        );
        servers.root(target, &view);
        let ddl = ddl(servers, target, Some("stock"));
        let start = format!("VIEW words_{at}(");
        let columns = line(&ddl, &start)[start.len()..].split(", ");
        let names: Vec<_> = columns
            .filter_map(|column| column.split(' ').next())
            .collect();
        let sql = format!("SELECT {} FROM stock.words_{at}", names.join(", "));
        assert_eq!(
            servers.rows(target, &sql),
            json!([vec![7; words.len()]]),
            "{sql}"
        );
    }
}
