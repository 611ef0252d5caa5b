//! Tests of the tools on a store in memory. `node/tests/ai/catalog` tests them with servers and a
//! cluster.

use std::path::Path;

use quorumsql_ai_retrieval::words::words;
use quorumsql_ai_sql::schema::{Column, ForeignKey, Index, IndexColumn, Schema, Table};
use quorumsql_ai_tool::{Arguments, ErrorCode, ToolError, plain_name};
use quorumsql_proto::ai::Target;
use quorumsql_proto::feed::{CuratedRow, RowChanges};
use serde_json::{Value, json};

use super::drafts::{self, Draft};
use super::view::View;
use super::{PROMPTS, TOOLS, objects, search};
use crate::catalog::harvest::{Harvest, Run};
use crate::catalog::relationship;
use crate::catalog::semantic::Query;
use crate::catalog::store::{self, Error, Store};
use crate::output::Output;
use crate::registry;

/// A table whose first column is its primary key.
fn table(name: &str, columns: &[&str]) -> Table {
    let column = |name: &&str| Column {
        name: (*name).into(),
        ..Column::default()
    };
    let key = IndexColumn {
        name: columns[0].into(),
        ..IndexColumn::default()
    };
    Table {
        name: name.into(),
        columns: columns.iter().map(column).collect(),
        indexes: vec![Index {
            primary: true,
            columns: vec![key],
            ..Index::default()
        }],
        ..Table::default()
    }
}

fn schemas() -> Vec<Schema> {
    let mut orders = table("orders", &["id", "buyer", "total", "staff_id"]);
    orders.foreign_keys.push(ForeignKey {
        columns: vec!["buyer".into()],
        parent_schema: "shop".into(),
        parent_table: "customers".into(),
        parent_columns: vec!["id".into()],
        ..ForeignKey::default()
    });
    let lines = table("OrderLines", &["id", "OrderId", "UnitPrice"]);
    let schema = |name: &str, tables| Schema {
        name: name.into(),
        tables,
        ..Schema::default()
    };
    vec![
        schema("hr", vec![table("staff", &["id", "salary"])]),
        schema(
            "shop",
            vec![lines, table("customers", &["id", "name"]), orders],
        ),
    ]
}

struct Shop {
    store: Option<Store>,
    target: Target,
    max_bytes: usize,
    run_id: u64,
}

impl Shop {
    fn new() -> Self {
        let mut shop = Self {
            store: None,
            target: Target::default(),
            max_bytes: 100_000,
            run_id: 0,
        };
        shop.harvest(schemas(), &[]);
        shop
    }

    fn harvest(&mut self, schemas: Vec<Schema>, filter: &[&str]) {
        self.run_id += 1;
        let run = Run {
            run_id: self.run_id,
            schema_filter: filter.iter().map(|glob| (*glob).into()).collect(),
            ..Run::default()
        };
        let inferred = relationship::inferred(&schemas);
        let harvest = Harvest {
            run,
            schemas,
            inferred,
        };
        self.view(json!({}), |view| view.store.add_run(harvest, 0))
            .unwrap();
    }

    fn view<T>(
        &mut self,
        arguments: Value,
        work: impl FnOnce(&View<'_>) -> Result<T, Error>,
    ) -> Result<T, ToolError> {
        let given = arguments.as_object().unwrap();
        let parameters = TOOLS.iter().flat_map(|tool| tool.parameters).copied();
        let mut parameters: Vec<_> = parameters
            .filter(|it| given.contains_key(it.name))
            .collect();
        // Tools share names. The first parameter of a name decides whether "" counts as omitted.
        parameters.sort_by_key(|parameter| !parameter.required);
        let arguments = Arguments::check(&parameters, given.clone())?;
        store::run(&mut self.store, Path::new(":memory:"), |store| {
            work(&View {
                run: store.run(self.run_id)?,
                store,
                target: &self.target,
                arguments: &arguments,
                max_bytes: self.max_bytes,
            })
        })
    }

    fn read(&mut self, tool: fn(&View<'_>) -> Result<Output, Error>, arguments: Value) -> Value {
        self.view(arguments, tool).unwrap().value
    }

    fn write(&mut self, drafter: fn(&View<'_>) -> Result<Draft, Error>, arguments: Value) {
        let store = |view: &View<'_>| {
            let draft = drafter(view)?;
            let since = view.store.curated_index()?;
            let old = view.store.entry_by_key("", draft.kind, &draft.key)?;
            let row = CuratedRow {
                id: old.map_or(since + 1, |old| old.id),
                kind: draft.kind.into(),
                key: draft.key,
                body: serde_json::to_string(&draft.entry)?,
                ..CuratedRow::default()
            };
            let changes = RowChanges {
                rows: vec![row],
                index: since + 1,
                ..RowChanges::default()
            };
            view.store.apply(since, &changes)
        };
        self.view(arguments, store).unwrap();
    }

    fn find(&mut self, query: &str) -> Vec<Value> {
        each(
            &self.read(search::objects, json!({"query": query}))["results"],
            "/object_key",
        )
    }

    fn ask(&mut self, query: &str, field: &str) -> Vec<Value> {
        each(
            &self.read(by_words, json!({"query": query}))["results"],
            field,
        )
    }

    fn add_question(&mut self, question: &str, sql: &str) {
        let arguments = json!({"title": "", "question_nl": question, "template": {"sql": sql}});
        self.write(drafts::question, arguments);
    }
}

fn each(list: &Value, pointer: &str) -> Vec<Value> {
    let field = |item: &Value| item.pointer(pointer).cloned().unwrap_or_default();
    list.as_array().unwrap().iter().map(field).collect()
}

fn by_words(view: &View<'_>) -> Result<Output, Error> {
    search::entries(view, None)
}

const NOTHING: [Value; 0] = [];

#[test]
fn objects_are_found_by_parts_of_names_and_by_what_agents_wrote() {
    let mut shop = Shop::new();
    assert_eq!(shop.find("Orders"), ["shop.orders", "shop.OrderLines"]);
    assert_eq!(shop.find("what are the prices?"), ["shop.OrderLines"]);
    assert_eq!(shop.find("purchases"), NOTHING);
    let summary = json!({"hypothesis": "One purchase"});
    shop.write(
        drafts::summary,
        json!({"object_key": "shop.orders", "summary": summary}),
    );
    assert_eq!(shop.find("purchases"), ["shop.orders"]);
    for odd in [
        "foo\" OR *",
        "NEAR(",
        "name:",
        "^",
        "_",
        "\u{301}",
        "…",
        "\0",
        "hypothesis",
    ] {
        shop.find(odd);
        assert_eq!(shop.ask(odd, "/id"), NOTHING, "{odd}");
    }
}

#[test]
fn a_question_is_found_in_other_words_and_replaced_by_its_own() {
    let mut shop = Shop::new();
    shop.add_question("Which customers place the most orders?", "SELECT 1");
    shop.add_question("What is the total of the month?", "SELECT 2");
    shop.add_question("which customers  place the most orders", "SELECT 3");
    assert_eq!(
        shop.ask("Who is the customer that ordered most?", "/template/sql"),
        ["SELECT 3"]
    );
    assert_eq!(shop.ask("", "/template/sql"), ["SELECT 2", "SELECT 3"]);
    for sql in ["DELETE FROM orders", "SELECT 1; SELECT 2"] {
        let arguments =
            json!({"question_nl": "q", "template": {"sql": "SELECT 1"}, "example_sql": sql});
        let refusal = shop.view(arguments, drafts::question).err().unwrap();
        assert_eq!(refusal.code, ErrorCode::NotReadOnly);
    }
}

#[test]
fn an_entry_is_stale_while_the_run_lacks_what_it_mentions() {
    let mut shop = Shop::new();
    let id = |shop: &mut Shop| {
        shop.read(objects::get, json!({"object_key": "shop.orders"}))["object_id"].clone()
    };
    let before = id(&mut shop);
    shop.add_question("revenue", "SELECT sum(TOTAL) FROM orders");
    let mut changed = schemas();
    changed[1].tables.remove(0);
    changed[1].tables[1].columns.pop();
    shop.harvest(changed.clone(), &[]);
    assert_eq!(
        (shop.ask("revenue", "/status"), id(&mut shop)),
        (vec![json!("draft")], before)
    );
    changed[1].tables[1].columns.pop();
    shop.harvest(changed, &[]);
    assert_eq!(shop.ask("revenue", "/missing"), ["shop.orders.total"]);
    shop.harvest(schemas()[..1].into(), &[]);
    assert_eq!(shop.ask("revenue", "/status"), ["stale"]);
    shop.harvest(schemas()[..1].into(), &["h*"]);
    assert_eq!(
        shop.ask("revenue", "/status"),
        ["draft"],
        "that run has not looked"
    );
}

#[test]
fn a_schema_that_is_denied_after_the_harvest_is_in_no_answer() {
    let mut shop = Shop::new();
    shop.add_question("salary", "SELECT salary FROM staff");
    shop.write(
        drafts::summary,
        json!({"object_key": "hr.staff", "summary": {"grain": "salary"}}),
    );
    shop.write(
        drafts::note,
        json!({"scope": "schema", "schema_name": "hr", "body": "salary"}),
    );
    let staff = shop.read(objects::get, json!({"object_key": "hr.staff"}));
    let everything = |shop: &mut Shop| {
        [
            shop.read(search::objects, json!({"query": "salary"})),
            shop.read(by_words, json!({"query": "salary"})),
            shop.read(by_words, json!({"query": ""})),
            shop.read(search::templates, json!({})),
            shop.read(objects::list, json!({})),
            shop.read(objects::relationships, json!({})),
            shop.read(objects::get, json!({"object_key": "shop.orders"})),
        ]
        .map(|answer| {
            ["\"hr", "salary"]
                .iter()
                .any(|it| answer.to_string().contains(it))
        })
    };
    assert_eq!(everything(&mut shop), [true; 7]);
    shop.target.schemas_deny = vec!["hr".into()];
    assert_eq!(everything(&mut shop), [false; 7]);
    for refusal in [
        shop.view(json!({"object_id": staff["object_id"]}), objects::get),
        shop.view(json!({"object_key": "hr.staff"}), search::summary),
        shop.view(json!({"id": staff["summary"]["id"]}), search::entry),
    ] {
        assert_eq!(refusal.unwrap_err().code, ErrorCode::NotFound);
    }
}

#[test]
fn relationships_of_all_sources_are_followed_once() {
    let mut shop = Shop::new();
    shop.write(
        drafts::relationship,
        json!({"child_object_id": "shop.customers", "child_column": "name", "confidence": 0.4,
               "parent_object_id": "hr.staff", "parent_column": "id"}),
    );
    let mut sources = |mut arguments: Value| {
        arguments["object_key"] = "shop.OrderLines".into();
        each(
            &shop.read(objects::relationships, arguments)["relationships"],
            "/source",
        )
    };
    assert_eq!(sources(json!({})), ["inferred"]);
    assert_eq!(
        sources(json!({"depth": 3})),
        ["inferred", "declared", "inferred", "curated"]
    );
    assert_eq!(
        sources(json!({"depth": 3, "min_confidence": 0.6})),
        ["inferred", "declared"]
    );
    assert_eq!(
        sources(json!({"depth": 3, "include_inferred": false})),
        NOTHING
    );
}

#[test]
fn a_domain_and_its_members_are_written_apart() {
    let mut shop = Shop::new();
    let members =
        json!({"domain_key": "sales", "members": [{"object_key": "shop.orders", "role": "core"}]});
    let early = shop.view(members.clone(), drafts::members).err().unwrap();
    assert_eq!(early.code, ErrorCode::NotFound);
    shop.write(
        drafts::domain,
        json!({"domain_key": "sales", "description": "turnover"}),
    );
    shop.write(drafts::members, members);
    assert_eq!(shop.find("turnover"), ["shop.orders"]);
    shop.write(
        drafts::domain,
        json!({"domain_key": "sales", "description": "revenue"}),
    );
    assert_eq!(
        (shop.find("revenue").len(), shop.find("turnover").len()),
        (1, 0)
    );
}

#[test]
fn results_keep_to_max_bytes_and_pages_have_every_object_once() {
    let mut shop = Shop::new();
    shop.max_bytes = 200;
    let object = shop.read(objects::get, json!({"object_key": "shop.orders"}));
    assert_eq!(object["truncated"], true);
    assert!(object["columns"].as_array().unwrap().len() < 4);
    let mut keys = Vec::new();
    let mut token = Value::Null;
    for _ in 0..2 {
        let page = shop.read(objects::list, json!({"page_token": token}));
        keys.extend(each(&page["objects"], "/object_key"));
        token = page["next_page_token"].clone();
    }
    assert_eq!(
        keys,
        [
            "hr.staff",
            "shop.OrderLines",
            "shop.customers",
            "shop.orders"
        ]
    );
    assert_eq!(token, Value::Null);
    let foreign = shop.view(json!({"page_token": "7:1"}), objects::list);
    assert_eq!(foreign.unwrap_err().code, ErrorCode::InvalidArgument);
}

#[test]
fn prompts_name_only_tools_that_exist() {
    let tools: Vec<_> = registry::tools()
        .map(|tool| plain_name(tool.name))
        .collect();
    let parameters: Vec<_> = registry::tools()
        .flat_map(|tool| tool.all_parameters())
        .collect();
    for prompt in PROMPTS {
        let text = (prompt.text)(&Arguments::default());
        for word in words(&text).filter(|word| word.contains('_')) {
            let is_tool = tools.iter().any(|name| name == word);
            let is_parameter = parameters.iter().any(|it| it.name == word);
            let is_value = ["rows_desc", "max_objects"].contains(&word);
            assert!(
                is_tool || is_parameter || is_value,
                "{}: {word}",
                prompt.name
            );
        }
    }
}

#[test]
fn with_a_model_entries_are_found_by_meaning_too() {
    let mut shop = Shop::new();
    for question in ["Who buys most?", "Top sellers", "Is it raining?"] {
        shop.add_question(question, "SELECT 1");
    }
    shop.add_question("Best earners", "SELECT salary FROM hr.staff");
    let ask = |view: &View<'_>| {
        for entry in view.store.unembedded("", "m", 9)? {
            let is_near = ["buys", "earners"].map(|word| entry.entry.text().contains(word));
            let vector = [if is_near.contains(&true) { 9.0 } else { 0.0 }, 1.0];
            view.store.add_vector(&entry, "m", Some(&vector))?;
        }
        assert_eq!(view.store.unembedded("", "m", 9)?, []);
        let model = "m".into();
        let vector = [1.0, 0.0].into();
        search::entries(view, Some(&Query { model, vector }))
    };
    shop.target.schemas_deny = vec!["hr".into()];
    let found = shop.read(ask, json!({"query": "top customers"}));
    assert_eq!(
        each(&found["results"], "/question_nl"),
        ["Top sellers", "Who buys most?"]
    );

    shop.add_question("Who buys most?", "SELECT 2");
    let mut lacking = |model| shop.view(json!({}), |view| view.store.unembedded("", model, 9));
    assert_eq!(
        ["m", "other"].map(|model| lacking(model).unwrap().len()),
        [1, 4]
    );
}
