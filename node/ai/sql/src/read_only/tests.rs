use quorumsql_proto::ai::Protocol;

use super::*;

fn target(protocol: Protocol) -> Target {
    Target {
        protocol: protocol.into(),
        allow_explain: true,
        ..Target::default()
    }
}

/// `ok`, what was refused as not read-only, or another error's code.
fn verdict(target: &Target, sql: &str) -> String {
    match check_read_only(target, sql) {
        Ok(_) => "ok".into(),
        Err(error) if error.code == ErrorCode::NotReadOnly => {
            error.details["what"].as_str().unwrap().into()
        }
        Err(error) => error.code.name().into(),
    }
}

fn assert_verdicts(target: &Target, cases: &[(&str, &str)]) {
    let wrong: Vec<_> = cases
        .iter()
        .map(|(sql, wanted)| (sql, wanted, verdict(target, sql)))
        .filter(|(_, wanted, got)| **wanted != got)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[rustfmt::skip]
fn both_dialects_refuse_what_has_broken_other_servers() {
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        assert_verdicts(&target(protocol), &[
            ("SELECT 1; RENAME TABLE a TO b", "second statement"),
            ("COMMIT; INSERT INTO t VALUES (1); SELECT 1", "second statement"),
            ("/* read */ SELECT 1; DROP TABLE t", "second statement"),
            ("SELECT 1 -- x\n; DELETE FROM t", "second statement"),
            ("COMMIT", "statement kind COMMIT"),
            ("/* SELECT */ update t SET a = 1", "statement kind UPDATE"),
            ("SET TRANSACTION READ WRITE", "statement kind SET"),
            ("CALL p()", "statement kind CALL"),
            ("PREPARE p FROM 'DELETE FROM t'", "statement kind PREPARE"),
            ("DO 1", "statement kind DO"),
            ("ANALYZE DELETE FROM t", "statement kind ANALYZE"),
            ("EXPLAIN\r\nANALYZE\r\nDELETE FROM t", "statement kind EXPLAIN ANALYZE"),
            ("EXPLAIN\x0bANALYZE\x0cSELECT 1", "statement kind EXPLAIN ANALYZE"),
            ("EXPLAIN DELETE FROM t", "statement kind EXPLAIN DELETE"),
            ("WITH x AS (SELECT 1) DELETE FROM t", "statement kind DELETE"),
            ("WITH x AS (SELECT 1) UPDATE t SET a = 1", "statement kind UPDATE"),
            ("SELECT * INTO copy FROM t", "clause INTO"),
            ("SELECT 1.INTO x", "clause INTO"),
            ("SELECT 1e1INTO x", "clause INTO"),
            ("SELECT * FROM t FOR UPDATE", "clause FOR UPDATE"),
            ("SELECT * FROM (SELECT * FROM t FOR/**/SHARE) s", "clause FOR SHARE"),
            ("SELECT nextval('s')", "function nextval"),
            ("", "PARSE_ERROR"),
            (" ; -- nothing", "PARSE_ERROR"),
            ("SELECT (1", "PARSE_ERROR"),
            ("SELECT 1)", "PARSE_ERROR"),
            ("SELECT 1 -- \0\n", "PARSE_ERROR"),
            ("SELECT \\NINTO x", "PARSE_ERROR"),
            ("'SELECT'", "PARSE_ERROR"),
        ]);
    }
}

#[test]
#[rustfmt::skip]
fn mysql_refuses_files_locks_and_comments_that_run() {
    assert_verdicts(&target(Protocol::Mysql), &[
        ("SELECT * INTO/**/OUTFILE '/tmp/x' FROM t", "clause INTO"),
        ("SELECT 1 INTO @a", "clause INTO"),
        ("SELECT LOAD_FILE('x')", "function load_file"),
        ("SELECT /*!50000 SLEEP(10) */", "executable comment"),
        ("SELECT 1 /*M! INTO @a */", "executable comment"),
        ("/*! DELETE FROM t */", "executable comment"),
        ("SELECT 1; /*!99999*/", "executable comment"),
        ("SELECT /*+ max_execution_time(0) */ 1", "hint MAX_EXECUTION_TIME"),
        ("SELECT /*+ SET_VAR(sql_mode = '') */ 1", "hint SET_VAR"),
        ("SELECT @a := 1", "assignment :="),
        ("SELECT GET_LOCK ('a', 1)", "function get_lock"),
        ("SELECT `sleep`/**/(1)", "function sleep"),
        ("SELECT 1 --sleep(1)", "function sleep"),
        ("SELECT '\\'', sleep(1), ''", "function sleep"),
        ("SHOW TABLES WHERE sleep(1)", "function sleep"),
        ("SELECT LAST_INSERT_ID(5)", "function last_insert_id"),
        ("SELECT * FROM t LOCK IN SHARE MODE", "clause LOCK IN SHARE MODE"),
        ("SELECT * FROM t WHERE a = 1.e1LOCK IN SHARE MODE", "clause LOCK IN SHARE MODE"),
        ("SELECT sleep 1.0e(1)", "PARSE_ERROR"),
        ("SELECT 1.0e3, 1e3, 2024_sales.email, 1 e FROM 2024_sales", "ok"),
        ("SELECT NEXT VALUE FOR s", "clause NEXT VALUE FOR"),
        ("SELECT * FROM t PROCEDURE ANALYSE()", "clause PROCEDURE ANALYSE"),
        ("HANDLER t OPEN", "statement kind HANDLER"),
        ("SET STATEMENT max_statement_time = 0 FOR SELECT 1", "statement kind SET"),
        ("SHOW FULL PROCESSLIST", "statement kind SHOW PROCESSLIST"),
        ("SHOW CREATE USER root", "statement kind SHOW CREATE"),
        ("EXPLAIN FOR CONNECTION 1", "statement kind EXPLAIN FOR"),
        ("SELECT * FROM mysql.user", "FORBIDDEN"),
        ("SELECT * FROM t, `performance_schema`.threads", "FORBIDDEN"),
        ("SHOW TABLES FROM sys", "FORBIDDEN"),
        ("SELECT info FROM INFORMATION_SCHEMA . `ProcessList`", "FORBIDDEN"),
        ("SELECT info FROM processlist", "FORBIDDEN"),
        ("SELECT info FROM .processlist", "FORBIDDEN"),
        ("SELECT (SELECT info FROM processlist LIMIT 1)", "FORBIDDEN"),
        ("SELECT * FROM shop.processlist", "ok"),
        ("SELECT id, processlist FROM t", "ok"),
    ]);
}

#[test]
#[rustfmt::skip]
fn pgsql_refuses_signals_locks_and_sql_in_strings() {
    assert_verdicts(&target(Protocol::Pgsql), &[
        ("COPY t TO PROGRAM 'true'", "statement kind COPY"),
        ("WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x", "statement kind DELETE"),
        ("WITH x AS MATERIALIZED (INSERT INTO t VALUES (1)) SELECT 1", "statement kind INSERT"),
        ("WITH x AS (UPDATE ONLY s.t AS u SET a = 1) SELECT 1", "statement kind UPDATE"),
        ("SELECT pg_terminate_backend(1)", "function pg_terminate_backend"),
        ("SELECT pg_catalog.pg_sleep(10)", "function pg_sleep"),
        ("SELECT * FROM \"pg_sleep\"(1)", "function pg_sleep"),
        ("SELECT (1).pg_advisory_lock", "function pg_advisory_lock"),
        ("SELECT '\\', pg_sleep(1), ''", "function pg_sleep"),
        ("SELECT 1 -- x\r, pg_sleep(1)", "function pg_sleep"),
        ("SELECT U&\"pg_slee\\0070\"(1)", "PARSE_ERROR"),
        ("SELECT query_to_xml('delete from t', true, true, '')", "function query_to_xml"),
        ("SELECT set_config('statement_timeout', '0', false)", "function set_config"),
        ("SELECT lo_import('x')", "function lo_import"),
        ("SELECT * FROM t FOR NO KEY UPDATE", "clause FOR NO KEY UPDATE"),
        ("EXPLAIN (COSTS off, \"analyze\") SELECT 1", "statement kind EXPLAIN ANALYZE"),
        ("SELECT * FROM pg_catalog.pg_authid", "FORBIDDEN"),
        ("SELECT query FROM pg_catalog.pg_stat_activity", "FORBIDDEN"),
        ("SELECT * FROM pg_stat_get_activity(NULL)", "FORBIDDEN"),
        ("SELECT (1).pg_stat_get_backend_activity", "FORBIDDEN"),
        ("TABLE pg_stat_statements", "FORBIDDEN"),
    ]);
}

#[test]
fn a_target_can_open_the_list_of_sessions() {
    let open = Target {
        allow_functions: vec!["pg_stat_activity".into()],
        ..target(Protocol::Pgsql)
    };
    assert_verdicts(&open, &[("SELECT query FROM pg_stat_activity", "ok")]);
}

#[test]
fn ordinary_reads_pass() {
    let both = [
        "SELECT created_at, updated_at, released, deleted FROM t WHERE note = 'drop table';",
        "-- ranks\nWITH n AS (SELECT 1 k) SELECT rank() OVER (ORDER BY k), replace('a;b', ';', '') FROM n",
        "(SELECT 1) UNION (SELECT 2) ; ; /* end */",
        "SELECT sleep, t.into, t.update, benchmark FROM t",
        "SELECT 'FOR UPDATE', '/*! x */', 'it''s; INTO' FROM t",
        "SELECT substring(a FROM 1 FOR 2), an_extensions_function(a) FROM t",
        "SELECT sys.name FROM systems sys WHERE extract(year FROM sys.day) = 2026",
        "SELECT * FROM information_schema.tables",
        "TABLE t",
        "EXPLAIN SELECT 1",
    ];
    let mysql = [
        "SELECT INSERT('abc', 1, 1, 'x'), LAST_INSERT_ID(), @@global.read_only, `into`, \"a;b\"",
        "SELECT /*+ NO_INDEX(t) */ * FROM t USE INDEX FOR JOIN (i) # sleep(1)",
        "SHOW FULL COLUMNS FROM sys FROM shop",
        "SHOW CREATE TABLE t",
        "DESCRIBE shop.t",
        "EXPLAIN FORMAT=JSON SELECT 1",
    ];
    let pgsql = [
        "SELECT count(update), delete, l.lo_quantity, $$;$$, E'\\';', a::int FROM lineorder l",
        "SELECT delete FROM t ORDER BY embedding <-> '[1,2]', make_interval(days := 1)",
        "SELECT /*! /* ; */ ; */ * FROM pg_catalog.pg_replication_slots",
        "SHOW server_version",
        "VALUES (1), ($1)",
        "EXPLAIN (FORMAT JSON, VERBOSE) SELECT 1",
    ];
    for (protocol, own) in [(Protocol::Mysql, mysql), (Protocol::Pgsql, pgsql)] {
        let cases: Vec<_> = both.iter().chain(&own).map(|sql| (*sql, "ok")).collect();
        assert_verdicts(&target(protocol), &cases);
    }
}

#[test]
#[rustfmt::skip]
fn a_target_narrows_or_widens_the_lists() {
    let target = Target {
        schemas_allow: vec!["shop".into()],
        allow_functions: vec!["crosstab".into()],
        deny_functions: vec!["decrypt*".into()],
        allow_explain: false,
        ..target(Protocol::Pgsql)
    };
    assert_verdicts(&target, &[
        ("SELECT o.a, o.b FROM shop.orders o JOIN c ON o.a IS DISTINCT FROM c.a ORDER BY o.a, c.b", "ok"),
        ("SELECT * FROM (SELECT o.a, o.b FROM o) s, f(s.a, s.b), db.shop.t", "ok"),
        ("SELECT * FROM o JOIN c ON o.a = c.a, hr.people", "FORBIDDEN"),
        ("SELECT (SELECT 1 FROM (hr.people JOIN o USING (a)))", "FORBIDDEN"),
        ("TABLE ONLY hr.people", "FORBIDDEN"),
        ("SELECT * FROM crosstab('SELECT 1')", "ok"),
        ("SELECT decrypt_iv(a) FROM t", "function decrypt_iv"),
        ("EXPLAIN SELECT 1", "FORBIDDEN"),
    ]);
}

#[test]
fn size_and_nesting_have_caps() {
    let target = target(Protocol::Mysql);
    let nested = |depth: usize| format!("SELECT {}1{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(verdict(&target, &nested(MAX_NESTING)), "ok");
    assert_eq!(verdict(&target, &nested(MAX_NESTING + 1)), "LIMIT_EXCEEDED");
    let long = format!("SELECT '{}'", "a".repeat(MAX_STATEMENT_BYTES));
    assert_eq!(verdict(&target, &long), "LIMIT_EXCEEDED");
}

#[test]
fn the_text_that_runs_has_no_comment_at_either_end() {
    let sql = "/* a */ SELECT /* b */ 1; -- c";
    let statement = check_read_only(&target(Protocol::Pgsql), sql).unwrap();
    assert_eq!(statement.text, "SELECT /* b */ 1");
}

#[test]
fn a_condition_stays_in_its_parentheses() {
    for dialect in [Dialect::Mysql, Dialect::Pgsql] {
        assert!(check_condition(dialect, "a IN (1, 2) AND b = ')' -- why").is_ok());
        for condition in [
            "1) UNION (SELECT 1",
            "a = 'open",
            "a /* open",
            "1; SELECT 1",
        ] {
            assert!(check_condition(dialect, condition).is_err(), "{condition}");
        }
    }
}
