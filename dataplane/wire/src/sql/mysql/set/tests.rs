//! SET statements and their parsed effects.

use super::*;

fn of(sql: &str) -> MysqlSet {
    read(sql.as_bytes(), true)
}

fn settings(sql: &str) -> SettingChanges {
    match of(sql) {
        MysqlSet::Settings(changes) => changes,
        other => panic!("{sql}: {other:?}"),
    }
}

fn variables(list: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
    list.iter()
        .map(|(name, literal)| (*name, (*literal).to_owned()))
        .collect()
}

#[test]
fn autocommit_in_all_its_spellings() {
    for (text, on) in [
        ("SET autocommit=0", false),
        ("set AUTOCOMMIT = 1;", true),
        ("SET @@autocommit := ON", true),
        ("SET @@session.autocommit='off'", false),
        ("SET SESSION autocommit=true", true),
        ("SET LOCAL `autocommit`=FALSE", false),
        ("SET autocommit=0 /* x */", false),
        ("/* x */ SET autocommit=0 ;", false),
        ("/*!40101 SET autocommit=0 */", false),
    ] {
        assert_eq!(
            settings(text),
            SettingChanges {
                autocommit: Some(on),
                ..SettingChanges::default()
            },
            "{text}"
        );
    }
}

#[test]
fn names_of_character_sets() {
    for (sql, wanted) in [
        ("SET NAMES utf8mb4", &[(NAMES, "utf8mb4")][..]),
        (
            "SET NAMES 'Latin1' COLLATE 'latin1_bin'",
            &[
                (NAMES, "latin1"),
                (NAMES_COLLATE, "latin1 COLLATE latin1_bin"),
            ],
        ),
        (
            "SET character_set_results=NULL",
            &[("character_set_results", "null")],
        ),
        (
            "SET character_set_client=latin1",
            &[("character_set_client", "latin1")],
        ),
        (
            "SET NAMES latin1, collation_connection=latin1_bin",
            &[(NAMES, "latin1"), ("collation_connection", "latin1_bin")],
        ),
    ] {
        assert_eq!(
            settings(sql),
            SettingChanges {
                variables: variables(wanted),
                asks: true,
                ..SettingChanges::default()
            },
            "{sql}"
        );
    }
}

#[test]
fn tracked_variables() {
    let list = settings(
        "SET @@SESSION.time_zone = 'UTC', long_query_time=0.5, net_read_timeout=100, unique_checks = DEFAULT;",
    );
    assert_eq!(
        list.variables,
        variables(&[
            ("time_zone", "'UTC'"),
            ("long_query_time", "0.5"),
            ("net_read_timeout", "100"),
            ("unique_checks", "DEFAULT")
        ])
    );
    assert!(list.asks && !list.sql_mode);
    let told = settings("SET SESSION sql_mode=CONCAT(@@sql_mode, ',STRICT_TRANS_TABLES')");
    assert_eq!(
        told,
        SettingChanges {
            sql_mode: true,
            asks: true,
            ..SettingChanges::default()
        }
    );
    let both = settings("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY");
    assert_eq!(
        both.variables,
        variables(&[(ISOLATION, "READ COMMITTED"), (ACCESS_MODE, "READ ONLY")])
    );
}

#[test]
fn literals_by_kind() {
    for (set, want) in [
        ("time_zone='+03:00'", Some(("time_zone", "'+03:00'"))),
        (
            "time_zone='America/Port-au-Prince'",
            Some(("time_zone", "'America/Port-au-Prince'")),
        ),
        ("time_zone='a\\'b'", None),
        (&format!("long_query_time=1.{}", "0".repeat(5000)), None),
        (
            "foreign_key_checks=off",
            Some(("foreign_key_checks", "OFF")),
        ),
        ("foreign_key_checks=2", None),
        ("long_query_time=0.5", Some(("long_query_time", "0.5"))),
        ("group_concat_max_len=-1", None),
        ("sql_auto_is_null=0", Some(("sql_auto_is_null", "OFF"))),
        ("sql_auto_is_null=1", None),
        ("optimizer_switch='mrr=on'", None),
        ("collation_connection='a b'", None),
        ("query_cache_type=2", Some(("query_cache_type", "2"))),
        (
            "tx_isolation='read-committed'",
            Some((ISOLATION, "READ COMMITTED")),
        ),
        ("transaction_isolation='chaos'", None),
        ("tx_read_only=1", Some((ACCESS_MODE, "READ ONLY"))),
        ("wait_timeout=9", Some(("wait_timeout", "9"))),
        (
            "storage_engine=Aria",
            Some(("default_storage_engine", "'Aria'")),
        ),
        ("sql_log_bin=0", None),
        ("sql_mode=@old", None),
    ] {
        let want = want.map(|(name, literal)| vec![(name, literal.to_owned())]);
        match of(&format!("SET {set}")) {
            MysqlSet::Settings(changes) => {
                let literals = changes.computed.is_empty().then_some(changes.variables);
                assert_eq!(literals, want, "{set}");
            }
            other => assert_eq!((other, want), (MysqlSet::Untracked, None), "{set}"),
        }
    }
}

#[test]
fn all_else_is_not_tracked() {
    for text in [
        "SET @a=1+1, autocommit=0",
        "SET autocommit=0, sql_mode=@old",
        "SET unheard_of=1",
        "SET timestamp=1-1",
        "SET sql_auto_is_null=1",
        "SET sql_log_bin=0",
        "SET time_zone='UTC'; SET @a=NOW()",
        "SET time_zone='UTC'; SET GLOBAL read_only=1",
        "SET time_zone='UTC'; SET TRANSACTION READ ONLY",
        "SET NAMES latin1 SET autocommit=1",
        "SET PASSWORD='x'; SET time_zone='UTC'",
        r"SET sql_mode='NO_BACKSLASH_ESCAPES'; SET time_zone='\'; SET @a=1; -- '",
        "SET autocommit=2",
        "SET autocommit=@a",
        "SET autocommit",
        "/*!80000 SET autocommit=0 */",
        "SET autocommit=0 /*!80000 , unique_checks=0 */",
        "SET TRANSACTION READ ONLY",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET GLOBAL max_connections=10, autocommit=0",
        "SET GLOBAL max_connections=@a",
        "SET ROLE 'admin'",
        "SET RESOURCE GROUP rg",
        "SET a=",
        "SET a=1,",
        "SET a=(1",
        "SET a=1)",
        "SET x.y.z=1",
        "SET",
        "SETautocommit=0",
    ] {
        assert_eq!(of(text), MysqlSet::Untracked, "{text}");
    }
    for text in [
        "SET PASSWORD FOR u@localhost = 'p'",
        "SET PASSWORD = 'x'",
        "SET GLOBAL max_connections = 10",
        "SET PERSIST a = DEFAULT",
        "SET @@global.read_only=ON",
        "SET GLOBAL TRANSACTION READ ONLY",
    ] {
        assert_eq!(of(text), MysqlSet::Global, "{text}");
    }
    assert_eq!(read(b"\xff", true), MysqlSet::Untracked);
}

#[test]
fn values_that_only_the_server_knows() {
    for (set, told, want) in [
        (
            "wait_timeout=GREATEST(@@wait_timeout, 60)",
            Some("600"),
            Some(("wait_timeout", "600")),
        ),
        (
            "optimizer_switch='mrr=on'",
            Some("a=off,mrr=on"),
            Some(("optimizer_switch", "'a=off,mrr=on'")),
        ),
        ("sql_notes=TRUE", Some("1"), Some(("sql_notes", "1"))),
        (
            "log_slow_verbosity=''",
            Some(""),
            Some(("log_slow_verbosity", "''")),
        ),
        ("innodb_tmpdir=NULL", None, Some(("innodb_tmpdir", "null"))),
        (
            "SESSION tx_isolation=DEFAULT",
            Some("READ-COMMITTED"),
            Some((ISOLATION, "READ COMMITTED")),
        ),
        ("default_master_connection=LOWER('A''B')", Some("a'b"), None),
    ] {
        let changes = settings(&format!("SET {set}"));
        assert!(
            changes.asks && changes.with_values(&[]).variables.is_empty(),
            "{set}"
        );
        let known = changes.with_values(&[told.map(str::to_owned)]);
        assert_eq!(known.variables, variables(want.as_slice()), "{set}");
    }
    for sql in [
        "SET NAMES DEFAULT",
        "SET CHARACTER SET latin1",
        "SET CHARSET 'latin1'",
    ] {
        assert_eq!(settings(sql).computed.len(), 3, "{sql}");
    }
}

#[test]
fn several_statements_of_settings() {
    let both = settings("SET unique_checks=0; SET autocommit=0;");
    assert_eq!(both.variables, variables(&[("unique_checks", "OFF")]));
    assert!(both.asks && both.autocommit == Some(false));
}
