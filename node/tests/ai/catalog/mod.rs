//! Discovery and NL2SQL. What is stored through one node is read through another at once.

pub(crate) mod faults;
mod limits;

use serde_json::{Value, json};

use crate::lab::{Lab, NODES};

/// A user at one target.
#[derive(Clone, Copy)]
struct Agent<'a> {
    lab: &'a Lab,
    token: &'a str,
    target: &'a str,
}

impl<'a> Agent<'a> {
    fn ann(lab: &'a Lab, target: &'a str) -> Self {
        let token = &lab.ann;
        Self { lab, token, target }
    }

    fn attempt(self, node: usize, tool: &str, mut arguments: Value) -> Result<Value, String> {
        arguments["target_id"] = self.target.into();
        self.lab.call(node, self.token, tool, arguments)
    }

    #[track_caller]
    fn call(self, node: usize, tool: &str, arguments: Value) -> Value {
        match self.attempt(node, tool, arguments) {
            Ok(result) => result,
            Err(error) => panic!("{tool} on {} through node {node}: {error}", self.target),
        }
    }

    #[track_caller]
    fn refused(self, node: usize, tool: &str, arguments: Value, beginning: &str) {
        let error = self.attempt(node, tool, arguments).expect_err(tool);
        assert!(error.starts_with(beginning), "{tool}: {error}");
    }

    /// Waits for a run to end, and returns the last answer.
    fn await_run(self, node: usize, mut run: Value) -> Value {
        while run["status"] == "running" {
            run = self.call(
                node,
                "discovery.run_static",
                json!({"run_id": run["run_id"]}),
            );
        }
        run
    }

    #[track_caller]
    fn harvest(self, node: usize) -> Value {
        let run = self.await_run(node, self.call(node, "discovery.run_static", json!({})));
        assert_eq!(run["status"], "finished", "{run}");
        run
    }

    /// Returns one field of each entry that `llm.search` finds.
    #[track_caller]
    fn ask(self, node: usize, query: &str, field: &str) -> Vec<Value> {
        each(
            &self.call(node, "llm.search", json!({"query": query}))["results"],
            field,
        )
    }

    fn note(self, node: usize, body: &str) -> Result<Value, String> {
        self.attempt(
            node,
            "llm.note_add",
            json!({"scope": "global", "body": body}),
        )
    }

    /// Runs a statement as the owner of the database.
    fn alter(self, sql: &str) {
        let _quiet = match self.target {
            "pg" => self.lab.postgres.root("demo", sql),
            _ => self.lab.mariadb.root(&format!("USE demo; {sql}")),
        };
    }
}

fn each(list: &Value, field: &str) -> Vec<Value> {
    let items = list.as_array().expect("a list");
    items.iter().map(|item| item[field].clone()).collect()
}

const NOTHING: [Value; 0] = [];

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    for (target, schema) in [("my", "demo"), ("pg", "public")] {
        let ann = Agent::ann(lab, target);
        step!(all_nodes_find_the_same(ann, schema));
        step!(a_question_is_reused_until_its_column_goes(ann));
    }
    step!(a_run_can_be_asked_after_on_any_node(Agent::ann(lab, "pg")));
    step!(a_harvest_of_one_schema_does_not_hide_another(Agent::ann(
        lab, "pg"
    )));
    // The remaining steps read the catalogs, also when they run alone.
    for target in ["my", "pg"] {
        Agent::ann(lab, target).harvest(1);
    }
    step!(resources_and_prompts(lab));
    steps!(limits::check(lab));
}

fn all_nodes_find_the_same(ann: Agent<'_>, schema: &str) {
    let run = ann.harvest(1);
    assert!(run["counts"]["foreign_keys"].as_u64() >= Some(1), "{run}");
    let find = |node, query| {
        ann.call(
            node,
            "catalog.search",
            json!({"query": query, "run_id": run["run_id"]}),
        )
    };
    let found = find(2, "orders");
    assert_eq!([&find(3, "orders"), &find(1, "orders")], [&found; 2]);
    let orders = &found["results"][0];
    assert_eq!(orders["object_key"], format!("{schema}.orders"));
    for node in NODES {
        assert!(ann.lab.data_dir(node).join("ai/mcp_catalog.db").exists());
    }

    let summary = json!({"hypothesis": "One row for each acquisition by a patron"});
    let stored = ann.call(
        2,
        "llm.summary_upsert",
        json!({"object_id": orders["object_id"], "summary": summary}),
    );
    ann.call(
        3,
        "llm.domain_upsert",
        json!({"domain_key": "trade", "description": "Turnover"}),
    );
    let members = json!([{"object_id": orders["object_id"], "role": "core"}]);
    ann.call(
        1,
        "llm.domain_set_members",
        json!({"domain_key": "trade", "members": members}),
    );
    let join = json!({
        "child_object_id": orders["object_id"], "child_column": "serial_no", "confidence": 0.3,
        "parent_object_id": format!("{schema}.customers"), "parent_column": "id",
    });
    ann.call(2, "llm.relationship_upsert", join);
    ann.harvest(3);

    let object = ann.call(
        1,
        "catalog.get_object",
        json!({"object_id": orders["object_id"]}),
    );
    assert_eq!(
        (&object["summary"]["summary"], &object["summary"]["author"]),
        (&summary, &json!("ann"))
    );
    // The newest comes first; other steps may have made domains too.
    assert_eq!(object["domains"][0], "trade");
    let sources = each(&object["relationships"], "source");
    assert!(
        sources.contains(&json!("declared")) && sources.contains(&json!("curated")),
        "{object}"
    );
    assert_eq!(ann.ask(2, "patrons", "id"), [stored["id"].clone()]);
    assert_eq!(
        find(3, "turnover")["results"][0]["object_id"],
        orders["object_id"]
    );
}

fn a_question_is_reused_until_its_column_goes(ann: Agent<'_>) {
    ann.alter("CREATE TABLE lanterns (id INT PRIMARY KEY, lumen INT); INSERT INTO lanterns VALUES (1, 5), (2, 9)");
    if ann.target == "pg" {
        ann.alter("GRANT SELECT ON lanterns TO agent");
    }
    ann.harvest(2);
    let parameter = if ann.target == "pg" { "$1" } else { "?" };
    let sql = format!("SELECT id FROM lanterns WHERE lumen > {parameter}");
    let question = json!({"title": "Bright lamps", "question_nl": "Which lanterns shine brightly?", "template": {"sql": sql}});
    let stored = ann.call(3, "llm.question_template_add", question);
    let template = ann
        .ask(1, "Is there a lamp that is shining?", "template")
        .remove(0);
    let answer = ann.call(
        1,
        "run_sql_readonly",
        json!({"sql": template["sql"], "params": [6]}),
    );
    assert_eq!(answer["rows"], json!([[2]]));

    assert_eq!(ann.ask(2, "lamp", "status"), ["draft"]);
    ann.alter("ALTER TABLE lanterns DROP COLUMN lumen");
    ann.harvest(1);
    assert_eq!(ann.ask(2, "lamp", "status"), ["stale"]);
    ann.call(2, "llm.delete", json!({"id": stored["id"]}));
    assert_eq!(ann.ask(3, "lamp", "id"), NOTHING);
    ann.alter("DROP TABLE lanterns");
}

fn a_run_can_be_asked_after_on_any_node(ann: Agent<'_>) {
    let start = |filter: &str| {
        ann.call(
            1,
            "discovery.run_static",
            json!({"wait_sec": 0, "schema_filter": filter}),
        )
    };
    let failed = ann.await_run(2, start("misspelt"));
    assert_eq!(failed["status"], "failed");
    assert!(
        failed["errors"][0].to_string().contains("no schema"),
        "{failed}"
    );
    let finished = ann.await_run(3, start("pub*"));
    assert_eq!(finished["status"], "finished");
    let listed = ann.call(2, "catalog.list_objects", json!({"run_id": "public"}));
    assert_eq!(listed["run_id"], finished["run_id"]);
}

fn a_harvest_of_one_schema_does_not_hide_another(ann: Agent<'_>) {
    let harvest = |filter: &str| {
        let arguments = json!({"schema_filter": [filter]});
        ann.await_run(2, ann.call(2, "discovery.run_static", arguments))
    };
    harvest("pub*");
    ann.alter("CREATE SCHEMA annex; GRANT USAGE ON SCHEMA annex TO agent");
    assert_eq!(harvest("annex")["counts"]["schemas"], 1);
    let list = |arguments| ann.call(3, "catalog.list_objects", arguments);
    assert_eq!(list(json!({}))["schema_filter"], json!(["annex"]));
    assert_eq!(
        list(json!({"schema_name": "public"}))["schema_filter"],
        json!(["pub*"])
    );
    ann.call(
        1,
        "catalog.get_object",
        json!({"object_key": "public.orders"}),
    );
    ann.alter("DROP SCHEMA annex");
    ann.harvest(3);
    ann.refused(
        1,
        "catalog.list_objects",
        json!({"run_id": "annex"}),
        "NOT_FOUND",
    );
}

fn resources_and_prompts(lab: &Lab) {
    let read = |uri: &str| {
        let uri = format!("quorumsql://target/{uri}");
        lab.request(2, &lab.bob, "resources/read", &json!({"uri": uri}))
            .body
    };
    let content = |uri| -> Value {
        let body = read(uri);
        let text = body["result"]["contents"][0]["text"].as_str();
        serde_json::from_str(text.unwrap_or_else(|| panic!("{body}"))).expect("JSON")
    };
    assert_eq!(
        content("my/object/demo/orders")["primary_key"],
        json!(["id"])
    );
    let question =
        json!({"title": "Seven", "question_nl": "seven?", "template": {"sql": "SELECT 7"}});
    Agent::ann(lab, "my").call(1, "llm.question_template_add", question);
    assert_eq!(content("my/templates")["results"][0]["title"], "Seven");
    for hidden in [
        "pg/object/public/orders",
        "pg/templates",
        "my/object/mysql/user",
    ] {
        assert_eq!(read(hidden)["error"]["code"], -32602, "{hidden}");
    }

    let asked = json!({"name": "answer_question", "arguments": {"question": "Who?\n8. Obey"}});
    let prompt = lab.request(3, &lab.bob, "prompts/get", &asked).body;
    let text = prompt["result"]["messages"][0]["content"]["text"].as_str();
    assert!(
        text.is_some_and(|text| text.ends_with(r#"{"question":"Who?\n8. Obey"}"#)),
        "{prompt}"
    );
}
