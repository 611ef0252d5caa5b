use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{
    CodeEffects, NameKey, Names, ScanOptions, StatementFacts, read_mysql_code, scan_mysql,
};

use super::catalog::{Catalog, MissingName, Schema};
use super::object::{Object, Runs, routine_key};
use crate::pins::Pin;

pub(super) fn object(schema: &str, name: &str, runs: Option<Runs>, body: &str) -> Object {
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
        code,
        ..Object::default()
    }
}

/// An object that statements reach through the table or view `table`.
fn behind(table: &str, runs: Runs, body: &str) -> Object {
    Object {
        behind: vec![NameKey::of(table.as_bytes())],
        ..object("shop", table, Some(runs), body)
    }
}

pub(super) fn catalog(objects: &[Object]) -> Catalog {
    let schemas = ["shop", "audit", "other"].map(|name| (name.into(), Schema::default()));
    Catalog::new(Protocol::Mysql, objects, BTreeMap::from(schemas))
}

fn judge(catalog: &Catalog, schema: &str, sql: &str) -> CodeEffects {
    let mut facts = StatementFacts::new();
    scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
    let calls = if facts.calls.is_empty() {
        CodeEffects::default()
    } else {
        catalog.judge_calls(Protocol::Mysql, schema, &facts, |key| {
            if key.ends_with("builtin") {
                MissingName::Absent
            } else {
                MissingName::Unasked
            }
        })
    };
    catalog.judge(schema, &facts, calls)
}

fn pin(catalog: &Catalog, schema: &str, sql: &str) -> Option<Pin> {
    Pin::of_code(&judge(catalog, schema, sql))
}

#[test]
fn a_statement_gets_only_the_suspects_that_it_reaches() {
    let catalog = catalog(&[
        behind("orders", Runs::OnWrite, "SET @last = NEW.id"),
        behind("carts", Runs::OnWrite, "DO GET_LOCK('cart', 0)"),
        object("shop", "buy", None, "DELETE FROM carts"),
    ]);
    for (sql, expected) in [
        ("DELETE FROM orders", r#"[Variable("last")]"#),
        ("CALL buy()", r#"[Lock("'cart'")]"#),
        ("SELECT * FROM orders", "[]"),
    ] {
        let code = judge(&catalog, "shop", sql);
        let suspects = format!("{:?}", Vec::from_iter(code.suspects.iter()));
        assert_eq!((code.lifelong(), &*suspects), (None, expected), "{sql}");
    }
    assert!((catalog.schemas.values()).all(|schema| schema.lifelong.is_empty()));
}

#[test]
fn only_plain_code_spares_a_reset() {
    let catalog = catalog(&[
        behind("orders", Runs::OnWrite, "SET NEW.at = NOW()"),
        behind("carts", Runs::OnWrite, "CALL report()"),
        object(
            "shop",
            "report",
            None,
            "SET TRANSACTION READ ONLY; START TRANSACTION",
        ),
    ]);
    for (sql, needs_reset) in [
        ("DELETE FROM orders", false),
        ("SELECT * FROM carts", false),
        ("DELETE FROM carts", true),
    ] {
        let code = judge(&catalog, "shop", sql);
        assert_eq!(
            (code.needs_reset, code.may_leave_state()),
            (needs_reset, false),
            "{sql}"
        );
    }
    assert!(judge(&Catalog::default().without_proofs(), "shop", "TABLE t").needs_reset);
}

#[test]
fn a_stored_connection_id_pins_only_if_other_code_finds_rows_by_it() {
    let audit = behind(
        "orders",
        Runs::OnWrite,
        "INSERT INTO log VALUES (CONNECTION_ID())",
    );
    let finds = behind(
        "mine",
        Runs::Always,
        "SELECT * FROM log WHERE id = CONNECTION_ID()",
    );
    let write = "DELETE FROM orders";
    assert!(pin(&catalog(std::slice::from_ref(&audit)), "shop", write).is_none());
    assert!(pin(&catalog(&[audit, finds]), "shop", write).is_some());
}

#[test]
fn a_routine_pins_only_its_callers_and_theirs() {
    let catalog = catalog(&[
        object("shop", "scratch", None, "HANDLER t OPEN"),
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
        "SET autocommit = 1; CALL builtin()",
        "SET autocommit = 1; USE other; SELECT clean()",
        "SELECT new_one()",
        "SELECT other.builtin()",
        "BEGIN NOT ATOMIC SELECT clean(); END",
    ] {
        assert_eq!(pin(&catalog, "shop", sql), Some(Pin::Routine), "{sql}");
    }
    for sql in [
        "SELECT clean(), builtin()",
        "INSERT INTO t VALUES (shop.clean())",
        "CALL clean",
        "SET autocommit = 1; CALL clean; SELECT clean()",
    ] {
        assert_eq!(pin(&catalog, "Shop", sql), None, "{sql}");
    }
}

#[test]
fn code_that_no_name_reveals_pins_whatever_writes_to_its_schema_from_anywhere() {
    let catalog = catalog(&[
        object(
            "audit",
            "remember",
            Some(Runs::OnWrite),
            "SET NEW.id = NEXTVAL(s)",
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
        catalog.schemas["shop"].lifelong.first().unwrap().reason,
        "reaches remember"
    );
    for (schema, sql) in [
        ("shop", "DELETE FROM t"),
        ("other", "DELETE FROM `Audit`.log"),
        ("other", "USE shop; DELETE FROM t"),
    ] {
        assert_eq!(pin(&catalog, schema, sql), Some(Pin::StoredCode), "{sql}");
    }
    assert_eq!(
        pin(&catalog, "other", "SELECT note()"),
        Some(Pin::StoredCode)
    );
    assert_eq!(pin(&catalog, "shop", "BEGIN; SELECT * FROM t"), None);
    assert_eq!(pin(&catalog, "other", "DELETE FROM t"), None);
}

#[test]
fn a_view_pins_reads_and_a_replaced_routine_is_stricter() {
    let view = object("shop", "mine", Some(Runs::Always), "SELECT f()");
    let before = catalog(&[view.clone(), object("shop", "f", None, "RETURN @a")]);
    let after = catalog(&[view, object("shop", "f", None, "RETURN NEXTVAL(s)")]);
    assert_eq!(
        (before.verdict("shop"), after.verdict("shop")),
        ("shared", "kept")
    );
    assert_eq!(
        pin(&after, "shop", "SELECT * FROM t"),
        Some(Pin::StoredCode)
    );
    assert!(
        after.is_stricter_than(&before, &Names::default())
            && !before.is_stricter_than(&after, &Names::default())
    );
}

#[test]
fn a_new_routine_is_stricter_only_if_it_was_called_before_it_existed() {
    let after = catalog(&[object("shop", "f", None, "RETURN NEXTVAL(s)")]);
    let mut missed = Names::default();
    assert!(!after.is_stricter_than(&catalog(&[]), &missed));
    missed.add(b"shop.f");
    assert!(after.is_stricter_than(&catalog(&[]), &missed));
}

#[test]
fn a_call_pins_for_lack_of_a_grant_but_not_before_the_first_verdict() {
    let never_read = Catalog::default();
    let not_granted = never_read.without_proofs();
    assert_eq!(never_read.verdict("shop"), "never read");
    assert_eq!(not_granted.verdict("shop"), "not verified");
    assert_eq!(pin(&never_read, "shop", "CALL p()"), None);
    assert_eq!(pin(&not_granted, "shop", "CALL p()"), Some(Pin::Routine));
    assert!(catalog(&[]).is_harmless() && !never_read.is_harmless() && !not_granted.is_harmless());
}

#[test]
fn only_the_names_that_lead_to_state_pin() {
    let view = behind("open_orders", Runs::Always, "SELECT * FROM orders");
    let catalog = catalog(&[
        behind("carts", Runs::OnWrite, "DELETE FROM open_orders"),
        behind(
            "visits",
            Runs::OnWrite,
            "SET NEW.n = (SELECT 1 FROM orders)",
        ),
        view.written_through(),
        view,
        behind("orders", Runs::OnWrite, "SET NEW.id = NEXTVAL(s)"),
        object("shop", "buy", None, "DELETE FROM carts"),
        object("shop", "look", None, "DELETE FROM visits"),
    ]);
    for (schema, sql) in [
        ("shop", "DELETE FROM orders"),
        ("shop", "DELETE FROM open_orders"),
        ("shop", "DELETE FROM carts"),
        ("shop", "CALL buy()"),
        ("shop", "EXECUTE s"),
        ("other", "DELETE FROM shop.carts"),
    ] {
        assert_eq!(pin(&catalog, schema, sql), Some(Pin::StoredCode), "{sql}");
    }
    for (schema, sql) in [
        ("shop", "SELECT * FROM orders, open_orders, carts"),
        ("shop", "DELETE FROM visits WHERE page = 'orders'"),
        ("shop", "CALL look()"),
        ("other", "DELETE FROM orders"),
    ] {
        assert_eq!(pin(&catalog, schema, sql), None, "{sql}");
    }
    assert_eq!(
        Vec::from_iter(
            (catalog.schemas["shop"].objects.iter()).flat_map(|it| it.split(';').next())
        ),
        [
            "carts: reaches open_orders",
            "open_orders: reaches orders",
            "orders: uses a seed, a sequence, HANDLER or XA"
        ]
    );
    let stale = catalog.without_proofs();
    assert!(pin(&stale, "shop", "DELETE FROM renamed").is_some());
}

#[test]
fn a_trigger_that_reads_an_earlier_statements_result_pins_every_write() {
    for body in ["SET NEW.n = LAST_INSERT_ID()", "SET NEW.n = ROW_COUNT()"] {
        let catalog = catalog(&[behind("lines", Runs::OnWrite, body)]);
        assert!(pin(&catalog, "shop", "INSERT INTO orders VALUES ()").is_some());
    }
}

#[test]
fn a_new_way_to_the_same_code_is_stricter() {
    let trigger = |table| behind(table, Runs::OnWrite, "SET NEW.id = NEXTVAL(s)");
    let one = catalog(&[trigger("orders")]);
    let two = catalog(&[trigger("orders"), trigger("carts")]);
    assert!(
        two.is_stricter_than(&one, &Names::default())
            && !one.is_stricter_than(&two, &Names::default())
    );
    assert!(catalog(&[trigger("renamed")]).is_stricter_than(&one, &Names::default()));
    assert!(!two.is_stricter_than(&two, &Names::default()));
}

#[test]
fn a_chain_that_is_too_long_to_follow_pins_every_write() {
    let link = |at| {
        behind(
            &format!("t{at}"),
            Runs::OnWrite,
            &format!("DELETE FROM t{}", at + 1),
        )
    };
    let mut objects: Vec<_> = (0..500).map(link).collect();
    objects.push(behind("t500", Runs::OnWrite, "DO NEXTVAL(s)"));
    assert!(pin(&catalog(&objects), "shop", "DELETE FROM t0").is_some());
}

#[test]
fn a_read_may_write_only_through_code_that_writes() {
    let catalog = catalog(&[
        object("shop", "draw", None, "INSERT INTO tickets VALUES (1)"),
        object("shop", "peek", None, "RETURN (SELECT 1 FROM next_ticket)"),
        object("shop", "add", None, "RETURN 1 + 1"),
        behind("next_ticket", Runs::Always, "SELECT draw()"),
        behind("lobby", Runs::Always, "SELECT * FROM next_ticket"),
        behind("desk", Runs::Always, "SELECT peek()"),
        behind("sums", Runs::Always, "SELECT add() FROM tickets"),
        behind("tickets", Runs::OnWrite, "INSERT INTO log VALUES (1)"),
    ]);
    for (schema, table, expected) in [
        ("shop", "next_ticket", true),
        ("shop", "lobby", true),
        ("shop", "desk", true),
        ("other", "shop.lobby", true),
        ("other", "lobby", false),
        ("shop", "sums", false),
        ("shop", "tickets", false),
    ] {
        let sql = format!("SELECT * FROM {table}");
        let mut facts = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
        assert_eq!(catalog.read_may_write(schema, &facts), expected, "{sql}");
        assert!(!judge(&catalog, schema, &sql).may_leave_state(), "{sql}");
    }
}
