//! The tools on the demo's embedded database, behind both protocols.

use quorumsql_harness::cluster::Demo;
use serde_json::{Value, json};

use super::each;
use crate::lab::Lab;

pub(super) fn check(lab: &mut Lab) {
    let demo = Demo::start_with(1, &[], &[("QUORUMSQL_DEMO_NO_MCP", "false")]);
    let cluster = std::mem::replace(&mut lab.demo, demo);
    let token = lab.token("demo");
    for target in ["shop", "shop_pg"] {
        let call = |tool, mut arguments: Value| {
            arguments["target_id"] = target.into();
            let result = lab.call(1, &token, tool, arguments);
            result.unwrap_or_else(|error| panic!("{target} {tool}: {error}"))
        };
        let orders = || json!({"table": "orders"});
        let status = || json!({"table": "orders", "column": "status"});
        let sql = || json!({"sql": "SELECT count(*) FROM orders WHERE id > 100"});
        let schema = if target == "shop" { "demo" } else { "public" };
        for (tool, arguments, pointer, expected) in [
            ("list_schemas", json!({}), "/schemas/0/name", json!(schema)),
            (
                "list_tables",
                json!({}),
                "/tables/0/name",
                json!("customers"),
            ),
            (
                "list_columns",
                orders(),
                "/columns/2/type",
                json!("varchar(10)"),
            ),
            (
                "describe_table",
                orders(),
                "/referenced_by/0/child/object",
                json!("order_items"),
            ),
            (
                "get_constraints",
                orders(),
                "/constraints/1/type",
                json!("FOREIGN KEY"),
            ),
            (
                "suggest_joins",
                json!({}),
                "/relationships/2/parent/object",
                json!("customers"),
            ),
            ("prepare_query", sql(), "/ok", json!(true)),
            ("run_sql_readonly", sql(), "/rows", json!([[400]])),
            (
                "sample_rows",
                json!({"table": "orders", "method": "random"}),
                "/row_count",
                json!(20),
            ),
            ("sample_distinct", status(), "/scanned_rows", json!(500)),
            (
                "table_profile",
                json!({"table": "orders", "mode": "full"}),
                "/rows_exact",
                json!(500),
            ),
            (
                "column_profile",
                status(),
                "/top_values/0/value",
                json!("shipped"),
            ),
        ] {
            let result = call(tool, arguments);
            assert_eq!(
                result.pointer(pointer),
                Some(&expected),
                "{target} {tool}: {result}"
            );
        }
        let parents = call("find_reference_candidates", json!({"column": "product_id"}));
        assert_eq!(
            each(&parents["relationships"], "/parent/object"),
            json!(["products"])
        );
        assert!(
            call("explain_sql", sql())["plan"]
                .to_string()
                .contains("orders")
        );
        let ddl = call("describe_table", json!({}))["ddl"].to_string();
        assert!(ddl.contains("PRIMARY KEY(order_id, product_id)"), "{ddl}");

        let mut run = call("discovery.run_static", json!({}));
        while run["status"] == "running" {
            run = call("discovery.run_static", json!({"run_id": run["run_id"]}));
        }
        assert_eq!(run["counts"]["foreign_keys"], 3, "{run}");
        let found = call("catalog.search", json!({"query": "country"}));
        assert_eq!(
            found["results"][0]["object_key"],
            format!("{schema}.customers")
        );
    }
    lab.demo = cluster;
}
