use serde_json::json;

use super::*;

fn row(statement: &str, parameters: Value) -> ai::CuratedTool {
    ai::CuratedTool {
        name: "mine".into(),
        target_id: "db".into(),
        statement: statement.into(),
        parameters: parameters.to_string(),
        ..ai::CuratedTool::default()
    }
}

#[test]
fn placeholders_in_strings_and_comments_do_not_count() {
    let found = |dialect, sql| Vec::from_iter(placeholders(dialect, sql));
    assert_eq!(found(Dialect::Mysql, "SELECT ?, '?', ? # ?"), [1, 2]);
    assert_eq!(
        found(Dialect::Pgsql, "SELECT $3, $1, $1, j ? 'a', $$ $2 $$ -- $4"),
        [1, 3]
    );
}

#[test]
fn a_claim_is_bound_only_as_its_type() {
    for (kind, claim, expected) in [
        ("string", json!("u1"), Some(json!("u1"))),
        ("string", json!(""), None),
        ("string", json!(0), None),
        ("string", json!(["u1"]), None),
        ("string", json!(null), None),
        ("integer", json!(7), Some(json!(7))),
        ("integer", json!("7"), Some(json!(7))),
        ("integer", json!("07"), None),
        ("integer", json!("7a"), None),
        ("integer", json!(7.5), None),
        ("boolean", json!("true"), None),
    ] {
        let parameters = json!([{"name": "owner", "type": kind, "claim": "id"}]);
        let tool = CuratedTool::parse(row("SELECT ?", parameters)).unwrap();
        let token = json!({"sub": "u1", "id": claim});
        let claims = Claims::new(token.as_object().unwrap().clone()).unwrap();
        let bound = tool.bind(Map::new(), &claims).ok();
        assert_eq!(bound.map(|it| it["params"][0].clone()), expected, "{token}");
    }
}

#[test]
fn only_a_text_parameter_keeps_the_empty_string() {
    let claims = Claims::new(Map::from_iter([("sub".into(), "u1".into())])).unwrap();
    for (kind, given, expected) in [
        ("string", "", json!("")),
        ("integer", "", Value::Null),
        ("integer", "5.0", json!(5)),
        ("array", r#"[""]"#, json!([""])),
    ] {
        let parameters = json!([{"name": "x", "type": kind, "required": false}]);
        let tool = CuratedTool::parse(row("SELECT ?", parameters)).unwrap();
        let bound = tool.bind(Map::from_iter([("x".into(), given.into())]), &claims);
        assert_eq!(bound.unwrap()["params"], json!([expected]), "{kind}");
    }
}
