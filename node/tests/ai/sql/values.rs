//! Values are exact, with parameters and without; formats; plans.

use serde_json::json;

use super::{Servers, each};

const MYSQL_KINDS: &str = "\
    CREATE TABLE shop.kinds (id INT, big BIGINT, huge BIGINT UNSIGNED, exact DECIMAL(30,10), \
        f FLOAT, d DOUBLE, nothing INT, day DATE, midnight DATETIME, fine DATETIME(3), \
        span TIME(2), bits BIT(9), bytes BLOB, words TEXT, tiny TINYINT, y YEAR); \
    INSERT INTO shop.kinds VALUES (1, -9223372036854775808, 18446744073709551615, \
        12345678901234567890.0123456789, 1.1, 0.1e0 + 0.2e0, NULL, '2026-01-02', '2026-01-02', \
        '2026-01-02 03:04:05.120', '-100:00:00', 257, x'00ff', '', -1, 2026)";

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    step!(every_type_is_exact(servers, target));
    step!(parameters_and_formats(servers, target));
    step!(plans(servers, target));
}

fn every_type_is_exact(servers: &Servers<'_>, target: &str) {
    if target == "pg" {
        pgsql_values(servers);
    } else {
        mysql_values(servers, target);
    }
}

fn mysql_values(servers: &Servers<'_>, target: &str) {
    servers.root(target, MYSQL_KINDS);
    let expected = json!([[1, "-9223372036854775808", "18446744073709551615",
        "12345678901234567890.0123456789", 1.1, 0.300_000_000_000_000_04, null, "2026-01-02",
        "2026-01-02 00:00:00", "2026-01-02 03:04:05.120", "-100:00:00.00", 257,
        {"$bytes": 2, "hex": "00ff"}, "", -1, 2026]]);
    assert_eq!(servers.rows(target, "SELECT * FROM kinds"), expected);
    // With parameters, the server answers in the binary protocol.
    let prepared = json!({"sql": "SELECT * FROM kinds WHERE id = ?", "params": [1]});
    assert_eq!(servers.run(target, prepared)["rows"], expected);
    let bytes = json!({"sql": "SELECT bytes, id + 1 FROM kinds", "binary": "base64"});
    let bytes = servers.run(target, bytes);
    assert_eq!(bytes["rows"], json!([[{"$bytes": 2, "base64": "AP8="}, 2]]));
    let sum = servers.run(target, json!({"sql": "SELECT '1x' + 1"}));
    assert_eq!(each(&sum["columns"], "/name"), json!(["'1x' + 1"]));
    assert!(sum["warnings"][0].as_str().unwrap().contains("1x"), "{sum}");
    if target == "my9" {
        let sql = "SELECT STRING_TO_VECTOR('[1.5, 2, 3, 4, 5]'), JSON_ARRAY(1)";
        let summary = json!({"dim": 5, "head": [1.5, 2.0, 3.0, 4.0]});
        assert_eq!(servers.rows(target, sql), json!([[summary, "[1]"]]));
        let full = servers.run(
            target,
            json!({"sql": sql, "vectors": "full", "json": "parsed"}),
        );
        assert_eq!(full["rows"], json!([[[1.5, 2.0, 3.0, 4.0, 5.0], [1]]]));
    }
}

fn pgsql_values(servers: &Servers<'_>) {
    let sql = "SELECT 9223372036854775807, 12345678901234567890.0123456789, 1.1::real, \
        0.1::float8 + 0.2, 'NaN'::float8, NULL::int, true, timestamptz '2026-01-02 03:04:05+02', \
        '\\x00ff'::bytea, '', ARRAY[1, 2], '{\"a\": 1}'::jsonb";
    let result = servers.run("pg", json!({"sql": sql}));
    let instant = servers.root("pg", "SELECT timestamptz '2026-01-02 03:04:05+02'");
    let expected = json!([["9223372036854775807", "12345678901234567890.0123456789", 1.1,
        0.300_000_000_000_000_04, "NaN", null, true, instant,
        {"$bytes": 2, "hex": "00ff"}, "", "{1,2}", "{\"a\": 1}"]]);
    assert_eq!(result["rows"], expected);
    assert_eq!(result["columns"][10]["type"], "integer[]");
    let parsed = servers.run(
        "pg",
        json!({"sql": sql, "json": "parsed", "binary": "base64"}),
    );
    assert_eq!(parsed["rows"][0][11], json!({"a": 1}));
    assert_eq!(parsed["rows"][0][8]["base64"], "AP8=");
}

fn parameters_and_formats(servers: &Servers<'_>, target: &str) {
    let [a, b, c] = if target == "pg" {
        ["$1", "$2", "$3"]
    } else {
        ["?"; 3]
    };
    let sql = format!("SELECT id FROM buyers WHERE name = {a} OR name = {b} OR id = {c}");
    let found = servers.run(
        target,
        json!({"sql": sql, "params": ["Çem", "' OR ''='", null]}),
    );
    assert_eq!(found["rows"], json!([[3]]));
    let prepared = servers.call(target, "prepare_query", json!({"sql": sql}));
    assert_eq!(prepared["parameters"], 3, "{prepared}");
    assert_eq!(prepared["columns"], json!([{"name": "id", "type": "int"}]));
    for (sql, code) in [
        ("SELECT absent", "BACKEND_ERROR"),
        ("DELETE FROM sales", "NOT_READ_ONLY"),
    ] {
        let refused = servers.call(target, "prepare_query", json!({"sql": sql}));
        assert_eq!(refused["ok"], false);
        assert!(
            refused["reason"].as_str().unwrap().starts_with(code),
            "{refused}"
        );
    }
    let code = if target == "pg" {
        "BACKEND_ERROR"
    } else {
        "INVALID_ARGUMENT"
    };
    servers.assert_refused(
        target,
        "run_sql_readonly",
        json!({"sql": sql, "params": [1]}),
        code,
    );

    let sql = "SELECT 1 AS a, 'x,\"y' AS b, '' AS c, NULL AS d";
    let objects = servers.run(target, json!({"sql": sql, "format": "objects"}));
    assert_eq!(
        objects["rows"],
        json!([{"a": 1, "b": "x,\"y", "c": "", "d": null}])
    );
    let csv = servers.run(target, json!({"sql": sql, "format": "csv"}));
    assert_eq!(csv["csv"], "a,b,c,d\n1,\"x,\"\"y\",\"\",\n");
    let twice = json!({"sql": "SELECT 1 AS a, 2 AS a", "format": "objects"});
    servers.assert_refused(target, "run_sql_readonly", twice, "INVALID_ARGUMENT");

    let error = servers.try_call(target, "run_sql_readonly", json!({"sql": "SELECT absent"}));
    let error = error.unwrap_err();
    assert!(
        error.starts_with("BACKEND_ERROR") && error.contains("absent"),
        "{error}"
    );
}

fn plans(servers: &Servers<'_>, target: &str) {
    let sql = "SELECT * FROM sales WHERE buyer_id + 0 = 1";
    let plan = servers.call(target, "explain_sql", json!({"sql": sql}));
    assert!(
        plan["plan"].is_object() && plan["plan"].to_string().contains("sales"),
        "{plan}"
    );
    assert!(plan["estimate"]["cost"].as_f64() > Some(0.0), "{plan}");
    let text = servers.call(target, "explain_sql", json!({"sql": sql, "format": "text"}));
    assert!(text["plan"].as_str().unwrap().contains("sales"), "{text}");
    let analyze = json!({"sql": sql, "analyze": true});
    servers.assert_refused(target, "explain_sql", analyze.clone(), "FORBIDDEN");
    if target == "pg" {
        servers.add_target(
            "deep",
            target,
            "agent",
            r#"attributes = '{"allow_analyze": true}'"#,
        );
        let plan = servers.call("deep", "explain_sql", analyze);
        assert_eq!(plan["plan"]["Plan"]["Actual Rows"].as_f64(), Some(333.0));
    }
}
