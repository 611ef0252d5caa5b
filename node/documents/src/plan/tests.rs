use quorumsql_store::command::{Layer, Value};
use quorumsql_store::revisions::RowDiff;
use quorumsql_store::tables::{Schema, TableDescription};

use crate::plan::{DocumentPlan, Goal};
use crate::{stored, yaml};

/// The changes, `|`, and the discarded edits; or the error.
fn plan(runtime: &str, memory: &str, document: &str) -> String {
    let plan = DocumentPlan::new(
        Schema::newest(),
        &yaml::parse(document).unwrap(),
        Goal::Apply,
        |table, layer| {
            let mut present = yaml::parse(if layer == Layer::Memory {
                memory
            } else {
                runtime
            })
            .unwrap();
            Ok(stored::complete(
                table,
                &present.tables.remove(table.name).unwrap_or_default(),
            )
            .unwrap())
        },
    );
    let list = |rows: &[RowDiff]| {
        rows.iter()
            .map(|row| format!("{}{}", row.op, row.key))
            .collect::<Vec<_>>()
            .join(" ")
    };
    plan.map_or_else(
        |error| error.to_string(),
        |plan| format!("{}|{}", list(&plan.changes), list(&plan.discarded)),
    )
}

#[test]
fn only_named_tables_change_and_staged_edits_are_noticed() {
    let two = "mysql_hostgroup_attributes: [{hostgroup_id: 2}]";
    let ten = "mysql_hostgroup_attributes: [{hostgroup_id: 10}]";
    for (memory, document, expected) in [
        (
            two,
            "mysql_hostgroup_attributes: [{hostgroup_id: '2', multiplex: true}]",
            "|",
        ),
        (
            two,
            "mysql_hostgroup_attributes: [{hostgroup_id: 2, multiplex: 0}]",
            "~(2)|",
        ),
        (two, ten, "-(2) +(10)|"),
        (two, "mysql_servers: []", "|"),
        (ten, ten, "-(2) +(10)|"),
        (ten, "mysql_servers: []", "|-(2) +(10)"),
        (ten, "mysql_users: []", "|"),
    ] {
        assert_eq!(plan(two, memory, document), expected, "{memory} {document}");
    }
}

#[test]
fn a_password_that_is_a_blob_survives_its_export() {
    let with = |password: &str| {
        yaml::parse(&format!(
            "mysql_users: [{{username: ann, password: '{password}'}}]"
        ))
        .unwrap()
    };
    let read = |table: &'static TableDescription, _| {
        let mut rows = stored::complete(
            table,
            &with("").tables.remove(table.name).unwrap_or_default(),
        )
        .unwrap();
        rows.iter_mut()
            .for_each(|row| row[1] = Value::Blob(b"a\xff".to_vec()));
        Ok(rows)
    };
    for (exported, changes) in [("a\u{fffd}", 0), ("b", 1)] {
        assert_eq!(
            DocumentPlan::new(Schema::newest(), &with(exported), Goal::Apply, read)
                .unwrap()
                .changes
                .len(),
            changes
        );
    }
}

#[test]
fn a_password_changes_only_when_another_is_given() {
    let user = |rest: &str| format!("mysql_users: [{{username: ann, backend: 0, {rest}}}]");
    let present = user("password: '*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19'");
    for (given, expected) in [
        ("active: 1", "|"),
        ("password: '********'", "|"),
        ("password: password", "|"),
        ("password: other", "~('ann', 0)|"),
        ("password: ''", "~('ann', 0)|"),
    ] {
        assert_eq!(plan(&present, &present, &user(given)), expected, "{given}");
    }
    let present = user("attributes: '{}'");
    assert_eq!(
        plan(&present, &present, &user("attributes: '********'")),
        "|"
    );
}

#[test]
fn mistakes_name_their_place() {
    for (document, expected) in [
        (
            "mysql_server: []",
            "no such configuration table: mysql_server",
        ),
        ("proxysql_servers: []", "proxysql_servers follows"),
        (
            "mysql_servers: [{host: a}]",
            "mysql_servers, row 1: no column host; there are hostgroup_id, hostname",
        ),
        (
            "mysql_servers: [{hostname: a}, {hostname: a}]",
            "mysql_servers, row 2: UNIQUE constraint failed",
        ),
        (
            "mysql_servers: [{hostname: a, port: 70000}]",
            "mysql_servers, row 1: CHECK constraint failed: port",
        ),
        (
            "mysql_servers: [{hostname: a, max_connections: many}]",
            "mysql_servers, row 1: max_connections must be an integer",
        ),
        (
            "mysql_query_rules: [{active: 1}]",
            "mysql_query_rules, row 1: rule_id is missing",
        ),
        (
            "mysql_users: [{username: ann, password: '********'}]",
            "mysql_users ('ann'): password is ********, but a new row",
        ),
        (
            "mysql_variables: {no_such: 1}",
            "unknown variable mysql-no_such",
        ),
        (
            "sqliteserver_variables: {read_only: true}",
            "sqliteserver-read_only belongs to no module",
        ),
        (
            "mysql_variables: {threads: 1}",
            "mysql-threads cannot be part of a document",
        ),
    ] {
        let found = plan("{}", "{}", document);
        assert!(found.starts_with(expected), "{document}: {found}");
    }
}

#[test]
fn discovered_servers_stay_for_as_long_as_their_source() {
    let stored = "
discovery_sources: [{protocol: mysql, hostgroup_id: 2, name: db, port: 1}]
mysql_servers: [{hostname: a, comment: discovered from db}, {hostname: b}]";
    for (document, expected) in [
        ("mysql_servers: []", "-(0, 'b', 3306)|"),
        (
            "mysql_servers: [{hostname: b}]\ndiscovery_sources: []",
            "-(0, 'a', 3306) -('mysql', 2, 'db', 1)|",
        ),
    ] {
        assert_eq!(plan(stored, stored, document), expected);
    }
}

#[test]
fn a_reference_that_is_left_out_opens_no_account() {
    let user = |cells: &str| format!("mysql_users: [{{username: ann, {cells}}}]");
    let referring = user(r#"attributes: '{"password_ref": "env:ANN"}'"#);
    for (cells, is_refused) in [
        ("active: 1", true),
        ("attributes: '{}'", true),
        ("attributes: '********'", false),
        ("password: secret", false),
    ] {
        let outcome = plan(&referring, &referring, &user(cells));
        let refusal = "would lose its password_ref";
        assert_eq!(outcome.contains(refusal), is_refused, "{cells}: {outcome}");
    }
}

#[test]
fn a_served_file_undoes_only_what_it_wrote() {
    let servers = |rows: &str| yaml::parse(&format!("pgsql_servers: [{rows}]")).unwrap();
    let previous = servers("{hostname: a, weight: 2}, {hostname: b}");
    for (present, edited, undone) in [
        (
            "{hostname: a, weight: 2}, {hostname: b}",
            "{hostname: a}",
            "",
        ),
        ("{hostname: a, weight: 9}", "{hostname: a, weight: 2}", ""),
        (
            "{hostname: c}",
            "{hostname: a}",
            "pgsql_servers (0, c, 5432).",
        ),
        ("{hostname: c, weight: 7}", "{hostname: c}", ""),
        (
            "{hostname: c, comment: discovered from dns}",
            "{hostname: a}",
            "",
        ),
        (
            "{hostname: b, use_ssl: 1}",
            "{hostname: b}",
            "use_ssl of pgsql_servers (0, b, 5432).",
        ),
        ("{hostname: b, use_ssl: 1}", "{hostname: b, use_ssl: 0}", ""),
    ] {
        let present = servers(present);
        let edited = servers(edited);
        let read = |table: &'static TableDescription, _| {
            let rows = present.tables.get(table.name);
            Ok(stored::complete(table, rows.map_or(&[][..], Vec::as_slice)).unwrap())
        };
        let plan = DocumentPlan::new(Schema::newest(), &edited, Goal::Apply, read).unwrap();
        match plan.check_ownership(&previous, &edited) {
            Ok(()) => assert_eq!(undone, ""),
            Err(error) => assert!(
                !undone.is_empty() && error.to_string().contains(undone),
                "{error}"
            ),
        }
    }
}
