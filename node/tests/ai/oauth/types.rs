//! The parameters of curated tools reach the servers with their types.

use serde_json::{Value, json};

use super::insert_tool;
use super::issuer::Issuer;
use crate::lab::Lab;

/// Target, expression, declared type, argument and result; the last two as JSON.
#[rustfmt::skip]
const EXPRESSIONS: [(&str, &str, &str, &str, &str); 12] = [
    ("pg", "$1", "integer", "7", "7"),
    ("pg", "$1", "boolean", "true", "true"),
    ("pg", "1 < $1", "integer", "3000000000", "true"),
    ("pg", "2 < $1", "number", "2.5", "true"),
    ("pg", "$1 IS NULL OR 'a' = $1", "string", "null", "true"),
    ("pg", "left('abc', $1)", "integer", "2", r#""ab""#),
    ("pg", "'7'::text = $1", "integer", "7", "true"),
    ("pg", "current_date > $1", "string", r#""2020-01-02""#, "true"),
    ("pg", "'::1'::inet + $1", "integer", "1", r#""::2""#),
    ("pg", "cardinality($1)", "array", r#"["a,b", "c"]"#, "2"),
    ("my", "?", "integer", "7", "7"),
    ("my", "? / 2", "number", "5", "2.5"),
];

#[has_steps]
pub(super) fn check(lab: &Lab, issuer: &Issuer) {
    step!(arguments_keep_their_types(lab, issuer));
    step!(a_claim_can_be_a_list(lab, issuer));
}

fn arguments_keep_their_types(lab: &Lab, issuer: &Issuer) {
    let token = issuer.token(json!({}));
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    for (target, expression, kind, argument, expected) in EXPRESSIONS {
        let parameter = json!({"name": "a", "type": kind, "required": false});
        load(lab, target, &format!("SELECT {expression}"), &parameter);
        let found = rows(lab, &token, json!({"a": parse(argument)}));
        assert_eq!(found, Ok(json!([[parse(expected)]])), "{expression}");
    }
}

fn a_claim_can_be_a_list(lab: &Lab, issuer: &Issuer) {
    for (target, by_name, by_id) in [
        ("pg", "name = ANY($1)", "id = ANY($1)"),
        (
            "my",
            "JSON_CONTAINS(?, JSON_QUOTE(CONVERT(name USING utf8mb4)))",
            "JSON_CONTAINS(?, CAST(id AS CHAR))",
        ),
    ] {
        let bind = |condition: &str, items: &str| {
            let parameter =
                json!({"name": "a", "type": "array", "items": items, "claim": "org.teams"});
            let sql = format!("SELECT id FROM customers WHERE {condition} ORDER BY 1");
            load(lab, target, &sql, &parameter);
        };
        let of = |teams: Value| {
            rows(
                lab,
                &issuer.token(json!({"org": {"teams": teams}})),
                json!({}),
            )
        };
        bind(by_name, "string");
        assert_eq!(of(json!(["Ann", "Çem"])), Ok(json!([[1], [3]])));
        assert_eq!(of(json!("Bo")), Ok(json!([[2]])));
        assert_eq!(of(json!([])), Ok(json!([])));
        let similar = json!(["ann", "Ann ", "Cem", "Ann,Bo", "x\",\"Bo", "\\", "{Bo}"]);
        assert_eq!(of(similar), Ok(json!([])), "{target}");
        for wrong in [json!(null), json!(["Ann", 0]), json!([["Ann"]])] {
            assert!(of(wrong).unwrap_err().starts_with("FORBIDDEN"));
        }
        bind(by_id, "integer");
        assert_eq!(of(json!([1, "3", 22])), Ok(json!([[1], [3]])));
    }
}

fn load(lab: &Lab, target: &str, statement: &str, parameter: &Value) {
    let insert = insert_tool("typed", target, statement, &json!([parameter]));
    let delete = "DELETE FROM mcp_tools WHERE name = 'typed'";
    lab.admin(
        1,
        &format!("{delete}; {insert}; LOAD MCP PROFILES TO RUNTIME"),
    );
}

fn rows(lab: &Lab, token: &str, arguments: Value) -> Result<Value, String> {
    let result = lab.call(1, token, "typed", arguments);
    result.map(|mut result| result["rows"].take())
}
