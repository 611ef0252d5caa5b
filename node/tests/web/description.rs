//! Calls every operation of the OpenAPI description without an account and with a stats account,
//! and read-only operations also with an admin account. The answers must fit the schemas.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use serde_json::{Value, json};

use crate::client::{Answer, Rest, api, curl};

const PASSWORD: &str = "hunter2-of-the-test";
/// The operations that a stats account may call. None changes anything but the caller's session.
const FOR_STATS: [&str; 18] = [
    "GetDescription",
    "GetAccount",
    "LogOut",
    "GetOverview",
    "GetView",
    "Sql_Execute",
    "ClusterAdmin_Status",
    "ClusterAdmin_ListProblems",
    "ClusterAdmin_ListServers",
    "Failover_GetStatus",
    "Failover_ListVerdicts",
    "Failover_ListLocks",
    "Failover_ListDecisions",
    "Failover_WatchDecisions",
    "Failover_ListStandings",
    "Retrieval_GetStatus",
    "Traffic_GetDigests",
    "Traffic_ReadTail",
];

#[has_steps]
pub(crate) fn check(demo: &Demo) {
    let secrets = format!(
        "INSERT INTO mysql_users (username, password) VALUES ('loaded', '{PASSWORD}');
         SET admin-stats_credentials = 'stats:stats;other:{PASSWORD}'; LOAD ALL TO RUNTIME;
         INSERT INTO pgsql_users (username, password) VALUES ('staged', '{PASSWORD}')"
    );
    demo.admin(1, &secrets);
    let as_admin = Rest::new(demo, 1, "admin");
    step!(every_operation_fits(demo, &as_admin));
    step!(wrong_requests_get_a_hint(&as_admin));
    step!(passwords_are_masked(&as_admin));
    demo.admin(1, "DELETE FROM pgsql_users WHERE username = 'staged'");
}

fn every_operation_fits(demo: &Demo, as_admin: &Rest) {
    let as_stats = Rest::new(demo, 1, "stats");
    wait_for("a point of the graphs", PATIENCE, || {
        as_stats.get("/overview").ok()["traffic"]["points"]
            .get(0)
            .cloned()
    });
    let description = curl(&format!("{}/openapi.json", api(demo, 1)), &[], "").ok();
    let fits = |operation: &Value, answer: &Answer| {
        assert!(!answer.text.contains(PASSWORD), "{answer:?}");
        let case = if answer.status == 200 {
            "200"
        } else {
            "default"
        };
        let schema = &operation["responses"][case]["content"]["application/json"]["schema"];
        validate(
            &description,
            schema,
            &answer.json(),
            &operation["operationId"].to_string(),
        );
    };
    let mut called = 0;
    for (template, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let method = method.to_uppercase();
            let id = operation["operationId"].as_str().unwrap();
            for path in examples(template, operation) {
                let anonymous = curl(&format!("{}{path}", api(demo, 1)), &["-X", &method], "");
                fits(operation, &anonymous);
                if operation["security"] == json!([]) {
                    continue;
                }
                anonymous.is_refused(401, "needs an admin or stats account");
                let is_stream = id.contains("_Watch");
                if !FOR_STATS.contains(&id) {
                    as_stats
                        .call(&method, &path, "")
                        .is_refused(403, "may only read");
                } else if !is_stream {
                    let answer = as_stats.call(&method, &path, "");
                    assert_eq!(answer.status, 200, "{id}: {answer:?}");
                    fits(operation, &answer);
                }
                if method == "GET" && !is_stream {
                    let answer = as_admin.get(&path);
                    assert_eq!(answer.status, 200, "{id}: {answer:?}");
                    fits(operation, &answer);
                }
                called += 1;
            }
        }
    }
    assert!(called > 50, "only {called} calls");
}

fn wrong_requests_get_a_hint(as_admin: &Rest) {
    as_admin.get("/nothing").is_refused(404, "openapi.json");
    as_admin.get("/sql").is_refused(405, "openapi.json");
    as_admin
        .get("/stats/mysql_users")
        .is_refused(404, "the views are servers");
    as_admin
        .get("/config/history?limit=x")
        .is_refused(400, "INVALID_ARGUMENT");
}

fn passwords_are_masked(as_admin: &Rest) {
    for path in [
        "/config?from=memory",
        "/config/diff",
        "/config/diff?from=1&to=runtime",
    ] {
        let text = as_admin.get(path).ok().to_string();
        assert!(
            text.contains("********") && !text.contains(PASSWORD),
            "{path}: {text}"
        );
    }
    let read =
        "SELECT hex(password), password FROM runtime_mysql_users; SELECT @@admin-stats_credentials";
    let text = as_admin.sql(read, &[]).ok().to_string();
    assert!(
        text.contains("2A2A2A2A") && !text.contains(PASSWORD),
        "{text}"
    );
}

/// The path with each value of the parameter filled in.
fn examples(template: &str, operation: &Value) -> Vec<String> {
    let mut parameters = operation["parameters"].as_array().into_iter().flatten();
    let Some(parameter) = parameters.find(|one| one["in"] == "path") else {
        assert!(!template.contains('{'), "{template} has no parameter");
        return vec![template.into()];
    };
    let place = format!("{{{}}}", parameter["name"].as_str().unwrap());
    let values = parameter["schema"]["enum"].as_array().cloned();
    let fill = |value: Value| template.replace(&place, value.as_str().unwrap());
    values
        .unwrap_or_else(|| vec!["1".into()])
        .into_iter()
        .map(fill)
        .collect()
}

/// Stricter than JSON Schema: an object may have only the properties that are described.
fn validate(description: &Value, schema: &Value, value: &Value, place: &str) {
    if let Some(reference) = schema["$ref"].as_str() {
        let schema = description.pointer(&reference[1..]).expect(reference);
        return validate(description, schema, value, place);
    }
    match (schema["type"].as_str().unwrap_or_default(), value) {
        ("object", Value::Object(fields)) => {
            for (name, field) in fields {
                let of_field = schema["properties"].get(name);
                let of_field = of_field.unwrap_or(&schema["additionalProperties"]);
                if *of_field != json!(true) {
                    validate(description, of_field, field, &format!("{place}.{name}"));
                }
            }
        }
        ("array", Value::Array(items)) => {
            for item in items {
                validate(description, &schema["items"], item, place);
            }
        }
        ("integer", Value::Number(number)) if !number.is_f64() => {}
        ("number", Value::Number(_))
        | ("string", Value::String(_))
        | ("boolean", Value::Bool(_)) => {}
        (_, Value::Null) if schema["nullable"] == json!(true) => {}
        _ => panic!("{place}: {value} does not fit {schema}"),
    }
}
