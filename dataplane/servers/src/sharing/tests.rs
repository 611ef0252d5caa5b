use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{ScanOptions, StatementFacts, read_mysql_code, scan_mysql};

use super::Judgement;
use super::catalog::{Catalog, Object, Runs, Schema, routine_key};
use crate::pins;

fn object(schema: &str, name: &str, runs: Option<Runs>, body: &str) -> Object {
    let mut code = read_mysql_code(body.as_bytes(), "", &[]);
    for call in &mut code.calls {
        *call = routine_key(Protocol::Mysql, schema, call);
    }
    Object {
        schema: schema.into(),
        label: name.into(),
        key: runs
            .is_none()
            .then(|| routine_key(Protocol::Mysql, schema, name)),
        runs,
        is_immutable: false,
        code,
    }
}

fn catalog(objects: &[Object]) -> Catalog {
    let schemas = ["shop", "audit", "other"].map(|name| (name.into(), Schema::default()));
    Catalog::new(Protocol::Mysql, objects, BTreeMap::from(schemas))
}

fn pin(catalog: &Catalog, schema: &str, sql: &str) -> Option<&'static str> {
    let mut facts = StatementFacts::new();
    scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
    let calls = if facts.calls.is_empty() {
        Judgement::default()
    } else {
        catalog.judge_calls(Protocol::Mysql, schema, &facts, |key| {
            key.ends_with("builtin")
        })
    };
    catalog.judge(schema, &facts, calls).pin
}

#[test]
fn a_routine_pins_only_its_callers_and_theirs() {
    let catalog = catalog(&[
        object("shop", "scratch", None, "CREATE TEMPORARY TABLE t (i INT)"),
        object(
            "shop",
            "outer",
            None,
            "BEGIN CALL outer; CALL scratch(); END",
        ),
        object("shop", "clean", None, "RETURN 1"),
    ]);
    assert_eq!(catalog.verdict("shop"), "shared");
    for sql in [
        "CALL outer",
        "CALL Scratch()",
        "CALL missing()",
        "SELECT new_one()",
        "SELECT other.builtin()",
        "BEGIN NOT ATOMIC SELECT clean(); END",
    ] {
        assert_eq!(pin(&catalog, "shop", sql), Some(pins::ROUTINE), "{sql}");
    }
    for sql in [
        "SELECT clean(), builtin()",
        "INSERT INTO t VALUES (shop.clean())",
        "CALL clean",
    ] {
        assert_eq!(pin(&catalog, "Shop", sql), None, "{sql}");
    }
}

#[test]
fn a_trigger_pins_whatever_writes_to_its_schema_from_anywhere() {
    let catalog = catalog(&[
        object(
            "audit",
            "remember",
            Some(Runs::OnWrite),
            "SET @last = NEW.id",
        ),
        object(
            "shop",
            "copy",
            Some(Runs::OnWrite),
            "INSERT INTO audit.log VALUES (1)",
        ),
        object("other", "note", None, "INSERT INTO shop.t VALUES (1)"),
        object(
            "other",
            "look",
            Some(Runs::Always),
            "SELECT * FROM audit.log",
        ),
    ]);
    assert_eq!(
        ["audit", "shop", "other"].map(|schema| catalog.verdict(schema)),
        ["kept after a write", "kept after a write", "shared"]
    );
    assert_eq!(
        catalog.schemas["shop"].objects.first().unwrap(),
        "copy: uses schema audit"
    );
    for (schema, sql) in [
        ("shop", "DELETE FROM t"),
        ("other", "DELETE FROM `Audit`.log"),
        ("other", "USE shop; DELETE FROM t"),
    ] {
        assert_eq!(pin(&catalog, schema, sql), Some(pins::STORED_CODE), "{sql}");
    }
    assert_eq!(pin(&catalog, "other", "SELECT note()"), Some(pins::ROUTINE));
    assert_eq!(pin(&catalog, "shop", "BEGIN; SELECT * FROM t"), None);
    assert_eq!(pin(&catalog, "other", "DELETE FROM t"), None);
}

#[test]
fn a_view_pins_reads_and_a_replaced_routine_is_stricter() {
    let view = object("shop", "mine", Some(Runs::Always), "SELECT f()");
    let before = catalog(&[view.clone(), object("shop", "f", None, "RETURN @a")]);
    let after = catalog(&[view, object("shop", "f", None, "RETURN @a := 1")]);
    assert_eq!(
        (before.verdict("shop"), after.verdict("shop")),
        ("shared", "kept")
    );
    assert_eq!(
        pin(&after, "shop", "SELECT * FROM t"),
        Some(pins::STORED_CODE)
    );
    assert!(after.is_stricter_than(&before) && !before.is_stricter_than(&after));
    assert_eq!(Catalog::default().verdict("shop"), "not verified");
}
