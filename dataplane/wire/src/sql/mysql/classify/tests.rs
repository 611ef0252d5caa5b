use crate::sql::{Effects, ScanOptions, StatementClass, StatementFacts, Transaction, scan_mysql};

fn scan(sql: &str) -> StatementFacts {
    let mut scan = StatementFacts::new();
    scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut scan);
    scan
}

const BEGIN: StatementClass = StatementClass::Transaction(Transaction::Begin { read_only: false });
const BEGIN_READ_ONLY: StatementClass =
    StatementClass::Transaction(Transaction::Begin { read_only: true });
const COMMIT: StatementClass = StatementClass::Transaction(Transaction::Commit);
const ROLLBACK: StatementClass = StatementClass::Transaction(Transaction::Rollback);
const SAVEPOINT: StatementClass = StatementClass::Transaction(Transaction::Savepoint);
const TWO_PHASE: StatementClass = StatementClass::Transaction(Transaction::TwoPhase);

#[test]
fn statements_without_effects() {
    let table = [
        ("", StatementClass::Empty),
        (" ;; /* x */ -- y", StatementClass::Empty),
        ("SELECT 1", StatementClass::Read),
        ("select c from sbtest1 where id=5", StatementClass::Read),
        ("(SELECT 1) UNION (SELECT 2)", StatementClass::Read),
        ("VALUES ROW(1)", StatementClass::Read),
        ("TABLE t", StatementClass::Read),
        ("WITH x AS (SELECT 1) SELECT * FROM x", StatementClass::Read),
        (
            "(WITH x AS (SELECT 1) SELECT * FROM x)",
            StatementClass::Read,
        ),
        (
            "SELECT `update` FROM `for` WHERE a='for update'",
            StatementClass::Read,
        ),
        ("SELECT a FROM t -- FOR UPDATE", StatementClass::Read),
        ("SELECT a FROM t # FOR UPDATE", StatementClass::Read),
        ("SELECT a FROM t /* FOR UPDATE */", StatementClass::Read),
        ("SELECT `a'b` FROM t", StatementClass::Read),
        ("EXPLAIN SELECT 1", StatementClass::Read),
        ("EXPLAIN FORMAT=JSON UPDATE t SET a=1", StatementClass::Read),
        ("DESC t", StatementClass::Read),
        ("DESCRIBE t a", StatementClass::Read),
        ("SELECT /*! STRAIGHT_JOIN */ a FROM t", StatementClass::Read),
        (
            "SELECT /*!40001 SQL_NO_CACHE */ * FROM t",
            StatementClass::Read,
        ),
        ("SELECT a FROM t FOR UPDATE", StatementClass::LockingRead),
        ("select a from t\tfor\nupdate", StatementClass::LockingRead),
        ("SELECT a FROM t FOR/**/UPDATE", StatementClass::LockingRead),
        (
            "SELECT a FROM t FOR SHARE SKIP LOCKED",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t LOCK IN SHARE MODE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT `a'b` FROM t FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 'a\\'b' FROM t FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM (SELECT b FROM u FOR UPDATE) x",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=1.0FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=1.FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=.5FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=1e0FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=1.5E-3FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b=1.0INTO OUTFILE '/tmp/f'",
            StatementClass::Write,
        ),
        (
            "SELECT a AS 1FOR, 0x1FOR, 1e, 1eFOR FROM t",
            StatementClass::Read,
        ),
        (
            "SELECT a FROM t /*!50000 FOR */ UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "WITH x AS (SELECT 1 FROM t FOR UPDATE) SELECT * FROM x",
            StatementClass::LockingRead,
        ),
        (
            "EXPLAIN ANALYZE SELECT 1 FROM t FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT * INTO OUTFILE '/tmp/x' FROM t",
            StatementClass::Write,
        ),
        ("INSERT INTO t SELECT * FROM u", StatementClass::Write),
        (
            "WITH x AS (SELECT 1) UPDATE t SET a=1",
            StatementClass::Write,
        ),
        ("WITH x AS (SELECT 1) DELETE FROM t", StatementClass::Write),
        ("REPLACE INTO t VALUES (1)", StatementClass::Write),
        ("UPDATE t SET a=1", StatementClass::Write),
        ("delete from t", StatementClass::Write),
        ("EXPLAIN ANALYZE DELETE FROM t", StatementClass::Write),
        ("ANALYZE UPDATE t SET a=1", StatementClass::Write),
        ("ANALYZE FORMAT=JSON SELECT 1", StatementClass::Read),
        ("CREATE TABLE t (a INT)", StatementClass::Ddl),
        ("ANALYZE TABLE t", StatementClass::Ddl),
        ("TRUNCATE t", StatementClass::Ddl),
        ("FLUSH TABLES", StatementClass::Ddl),
        (
            "CREATE PROCEDURE p() BEGIN SELECT 1; DELETE FROM t; END",
            StatementClass::Ddl,
        ),
        ("BEGIN", BEGIN),
        ("begin work;", BEGIN),
        ("START TRANSACTION", BEGIN),
        ("START TRANSACTION WITH CONSISTENT SNAPSHOT", BEGIN),
        (
            "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
            BEGIN_READ_ONLY,
        ),
        ("START TRANSACTION READ WRITE", BEGIN),
        ("START SLAVE", StatementClass::Other),
        ("COMMIT", COMMIT),
        ("COMMIT AND CHAIN", COMMIT),
        ("ROLLBACK", ROLLBACK),
        ("ROLLBACK WORK TO SAVEPOINT a", SAVEPOINT),
        ("SAVEPOINT a", SAVEPOINT),
        ("RELEASE SAVEPOINT a", SAVEPOINT),
        ("SET autocommit=0", StatementClass::Set),
        ("/*!40101 SET NAMES utf8 */", StatementClass::Set),
        ("SHOW TABLES", StatementClass::Neutral),
        ("HELP 'x'", StatementClass::Neutral),
        ("USE db", StatementClass::Use),
        ("DO SLEEP(1)", StatementClass::Other),
        ("?", StatementClass::Other),
        ("1", StatementClass::Other),
        ("nonsense", StatementClass::Other),
        ("(", StatementClass::Other),
        ("SELECT 1; SELECT 2", StatementClass::Read),
        ("SELECT 1; DELETE FROM t", StatementClass::Other),
        ("SELECT ';'; ", StatementClass::Read),
    ];
    for (sql, want) in table {
        let scan = scan(sql);
        assert_eq!(scan.class, want, "{sql}");
        let multi = if scan.statements > 1 {
            Effects::MULTI
        } else {
            Effects::NONE
        };
        assert_eq!(scan.effects, multi, "{sql}");
    }
}

#[test]
fn statements_with_effects() {
    let table = [
        ("SELECT @a", StatementClass::Read, Effects::USER_VARIABLE),
        (
            "SET STATEMENT max_statement_time=1 FOR SELECT 1",
            StatementClass::Read,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SET STATEMENT max_statement_time=1 FOR DELETE FROM t",
            StatementClass::Write,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SELECT /*+ MAX_EXECUTION_TIME(5) set_var (a=1)*/ 1",
            StatementClass::Read,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SELECT /*+ MAX_EXECUTION_TIME(5) */ /* SET_VAR */ 1",
            StatementClass::Read,
            Effects::NONE,
        ),
        ("KILL 5", StatementClass::Kill, Effects::KILLS),
        (
            "SELECT 1; KILL 5",
            StatementClass::Other,
            Effects::KILLS | Effects::MULTI,
        ),
        ("SELECT@a", StatementClass::Read, Effects::USER_VARIABLE),
        (
            "SELECT @`a b` := 1",
            StatementClass::Read,
            Effects::USER_VARIABLE,
        ),
        (
            "SELECT '@a', \"@b\", a@`c`",
            StatementClass::Read,
            Effects::USER_VARIABLE,
        ),
        ("SELECT '@a', \"@b\"", StatementClass::Read, Effects::NONE),
        (
            "SELECT @@version, @@session.sql_mode",
            StatementClass::Read,
            Effects::NONE,
        ),
        ("SET @a=1", StatementClass::Set, Effects::USER_VARIABLE),
        (
            "GRANT ALL ON x.* TO 'u'@'%'",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "GRANT ALL ON x.* TO u@localhost",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "REVOKE ALL ON x.* FROM u@a.b, `v`@localhost",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "DROP USER u@localhost, v@localhost",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "SHOW GRANTS FOR u@localhost",
            StatementClass::Neutral,
            Effects::NONE,
        ),
        (
            "SET PASSWORD FOR u@localhost = 'p'",
            StatementClass::Set,
            Effects::NONE,
        ),
        (
            "CREATE OR REPLACE DEFINER=u@'%' VIEW v AS SELECT 1",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "CREATE DEFINER = u@'%' PROCEDURE p() SET @a = 1",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "CREATE TABLE t AS SELECT @user AS user",
            StatementClass::Ddl,
            Effects::USER_VARIABLE,
        ),
        (
            "CREATE TEMPORARY TABLE t (a INT)",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE OR REPLACE TEMPORARY TABLE t (a INT)",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "SELECT GET_LOCK('a',1)",
            StatementClass::Read,
            Effects::LOCK,
        ),
        (
            "SELECT `get_lock` ('a',1)",
            StatementClass::Read,
            Effects::LOCK | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT `get_lock`, `row_count` FROM t",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "SELECT `Last_Insert_Id`(), `found_rows`()",
            StatementClass::Read,
            Effects::LAST_INSERT_ID | Effects::FOUND_ROWS | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT `last_insert_id`(5)",
            StatementClass::Read,
            Effects::LAST_INSERT_ID | Effects::HIDDEN | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT NEXT VALUE FOR s",
            StatementClass::Write,
            Effects::NEXTVAL,
        ),
        ("SELECT NEXTVAL(s)", StatementClass::Write, Effects::NEXTVAL),
        (
            "SELECT `nextval`(s)",
            StatementClass::Write,
            Effects::NEXTVAL | Effects::CALLS_UNKNOWN,
        ),
        (
            "INSERT INTO t VALUES (NEXT VALUE FOR s)",
            StatementClass::Write,
            Effects::NEXTVAL,
        ),
        (
            "SELECT PREVIOUS VALUE FOR s",
            StatementClass::Read,
            Effects::NEXTVAL,
        ),
        ("SELECT LASTVAL(s)", StatementClass::Write, Effects::NEXTVAL),
        (
            "DO RELEASE_ALL_LOCKS()",
            StatementClass::Other,
            Effects::RELEASE_LOCKS,
        ),
        (
            "select release_all_locks ( );",
            StatementClass::Read,
            Effects::RELEASE_LOCKS | Effects::ASKS_STATE,
        ),
        (
            "SELECT RELEASE_ALL_LOCKS() FROM DUAL WHERE 1=0",
            StatementClass::Read,
            Effects::ASKS_STATE,
        ),
        (
            "SELECT IF(0, RELEASE_ALL_LOCKS(), 5)",
            StatementClass::Read,
            Effects::ASKS_STATE,
        ),
        (
            "LOCK TABLES t READ",
            StatementClass::Ddl,
            Effects::LOCK_TABLES,
        ),
        (
            "FLUSH TABLES WITH READ LOCK",
            StatementClass::Ddl,
            Effects::LOCK_TABLES,
        ),
        (
            "LOCK INSTANCE FOR BACKUP",
            StatementClass::Ddl,
            Effects::INSTANCE_LOCK,
        ),
        (
            "BACKUP STAGE START",
            StatementClass::Other,
            Effects::INSTANCE_LOCK,
        ),
        ("UNLOCK INSTANCE", StatementClass::Neutral, Effects::NONE),
        (
            "SELECT CONNECTION_ID()",
            StatementClass::Read,
            Effects::CONNECTION_ID,
        ),
        (
            "DELETE FROM t WHERE a = connection_id ( )",
            StatementClass::Write,
            Effects::CONNECTION_ID,
        ),
        (
            "SELECT `connection_id`()",
            StatementClass::Read,
            Effects::CONNECTION_ID | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT connection_id FROM t WHERE a IN (1)",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "SELECT @@pseudo_thread_id",
            StatementClass::Read,
            Effects::CONNECTION_ID,
        ),
        (
            "SET NAMES utf8; SET autocommit=1",
            StatementClass::Set,
            Effects::MULTI | Effects::SESSION_SETTING,
        ),
        (
            "SELECT @@session_track_gtids",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "FLUSH LOCAL TABLES t FOR EXPORT",
            StatementClass::Ddl,
            Effects::LOCK_TABLES,
        ),
        ("COMMIT WORK RELEASE", COMMIT, Effects::HIDDEN),
        ("ROLLBACK AND NO CHAIN RELEASE", ROLLBACK, Effects::HIDDEN),
        ("COMMIT NO RELEASE", COMMIT, Effects::NONE),
        ("RELEASE SAVEPOINT a", SAVEPOINT, Effects::NONE),
        (
            "UNLOCK TABLES",
            StatementClass::Neutral,
            Effects::UNLOCK_TABLES,
        ),
        (
            "SELECT LAST_INSERT_ID()",
            StatementClass::Read,
            Effects::LAST_INSERT_ID,
        ),
        (
            "INSERT INTO t VALUES (last_insert_id())",
            StatementClass::Write,
            Effects::LAST_INSERT_ID,
        ),
        (
            "SELECT @@IDENTITY",
            StatementClass::Read,
            Effects::LAST_INSERT_ID,
        ),
        (
            "SELECT SQL_CALC_FOUND_ROWS a FROM t LIMIT 1",
            StatementClass::Read,
            Effects::CALC_FOUND_ROWS,
        ),
        (
            "SELECT FOUND_ROWS()",
            StatementClass::Read,
            Effects::FOUND_ROWS,
        ),
        (
            "PREPARE s FROM 'SELECT 1'",
            StatementClass::Other,
            Effects::PREPARE_TEXT,
        ),
        ("EXECUTE s", StatementClass::Other, Effects::EXECUTE_TEXT),
        (
            "SHOW WARNINGS LIMIT 1",
            StatementClass::Neutral,
            Effects::SHOW_WARNINGS,
        ),
        (
            "SHOW COUNT(*) WARNINGS",
            StatementClass::Neutral,
            Effects::SHOW_WARNINGS,
        ),
        (
            "SHOW ERRORS",
            StatementClass::Neutral,
            Effects::SHOW_WARNINGS,
        ),
        (
            "GET CURRENT DIAGNOSTICS @a = NUMBER",
            StatementClass::Other,
            Effects::SHOW_WARNINGS | Effects::USER_VARIABLE,
        ),
        (
            "SELECT @@warning_count",
            StatementClass::Read,
            Effects::SHOW_WARNINGS,
        ),
        ("SET ROLE admin", StatementClass::Set, Effects::ROLE),
        (
            "SET TRANSACTION READ ONLY",
            StatementClass::Set,
            Effects::TRANSACTION_SETTING,
        ),
        ("HANDLER t OPEN", StatementClass::Other, Effects::HANDLER),
        ("XA START 'a'", TWO_PHASE, Effects::XA),
        (
            "LOAD DATA INFILE 'x' INTO TABLE t",
            StatementClass::Write,
            Effects::LAST_INSERT_ID,
        ),
        (
            "LOAD DATA LOCAL INFILE 'x' INTO TABLE t",
            StatementClass::Write,
            Effects::READS_CLIENT | Effects::LAST_INSERT_ID,
        ),
        (
            "LOAD DATA LOW_PRIORITY LOCAL INFILE 'x' INTO TABLE t",
            StatementClass::Write,
            Effects::READS_CLIENT | Effects::LAST_INSERT_ID,
        ),
    ];
    for (sql, class, effects) in table {
        let scan = scan(sql);
        assert_eq!((scan.class, scan.effects), (class, effects), "{sql}");
    }
}

/// Texts that servers of different versions read differently are never plain.
#[test]
fn ambiguous_texts_are_no_reads() {
    for sql in [
        "/*!99999 SELECT 1 -- */ DELETE FROM t",
        "/*!99999 EXPLAIN */ DELETE FROM t",
        "EXPLAIN /*!99999 SELECT 1; */ DELETE FROM t",
        "WITH x AS (SELECT 1) /*!99999 SELECT 1 # */ DELETE FROM t",
        "SELECT 1 /*!99999 , ' */ FOR UPDATE -- '",
        "SELECT 1 /*!99999 /* */ FOR UPDATE",
        "SELECT 1 /*!99999 + 1",
        "START TRANSACTION /*!99999 READ ONLY */",
        "SELECT 1 -- \0 FOR UPDATE",
        "SELECT a FROM t /*!80000 FOR UPDATE */",
        "SELECT a FROM t FOR /*!99999 x */ UPDATE",
        "SELECT a FROM t LOCK IN /*M!999999 x */ SHARE MODE",
        "WITH x AS (SELECT 1 FROM t FOR /*!99999 x */ UPDATE) SELECT * FROM x",
        "SELECT a INTO /*!99999 x */ OUTFILE '/tmp/f' FROM t",
        "SELECT NEXT /*!99999 x */ VALUE FOR s",
        "SELECT NEXTVAL /*!99999 x */ (s)",
        "/*!99999 UNLOCK TABLES */",
        "LOCK /*!99999 x */ TABLES t READ",
        "FLUSH TABLES t WITH READ /*!99999 x */ LOCK",
        "/*!99999 GRANT */ SELECT @x := 1",
        "/*!99999 SELECT */ CREATE TEMPORARY TABLE t (a INT)",
        "/*!99999 START TRANSACTION */ INSERT INTO t VALUES (1)",
        "/*!99999 SET a = */ DELETE FROM t",
        "SELECT f /*!50700 + */ ()",
        "SELECT f /*M! + */ ()",
        "SELECT f /*!100100 + */ ()",
    ] {
        let scan = scan(sql);
        assert!(
            scan.class == StatementClass::Other && scan.effects.contains(Effects::AMBIGUOUS),
            "{sql}: {scan:?}"
        );
        assert!(!scan.effects.contains(Effects::UNLOCK_TABLES), "{sql}");
    }
    assert_eq!(
        scan(&format!("SELECT {}1{}", "(".repeat(2000), ")".repeat(2000))).class,
        StatementClass::Other
    );
}

#[test]
fn the_first_statement_and_their_number_are_known() {
    let scan = scan("START TRANSACTION; SELECT 1;; COMMIT;");
    assert_eq!(
        (scan.first, scan.class, scan.statements),
        (BEGIN, StatementClass::Other, 3)
    );
    assert!(scan.effects.contains(Effects::MULTI));
}

#[test]
fn backslashes_can_be_plain() {
    let mut scan = StatementFacts::new();
    let options = ScanOptions {
        backslash_escapes: false,
        ..ScanOptions::MYSQL
    };
    scan_mysql(b"SELECT 'a\\' FROM t FOR UPDATE -- '", &options, &mut scan);
    assert_eq!(scan.class, StatementClass::LockingRead);
}

#[test]
fn double_quotes_can_hold_names() {
    let mut scan = StatementFacts::new();
    let options = ScanOptions {
        ansi_quotes: true,
        ..ScanOptions::MYSQL
    };
    scan_mysql(
        b"SELECT \"a\\\" FROM t FOR UPDATE -- \"",
        &options,
        &mut scan,
    );
    assert_eq!(scan.class, StatementClass::LockingRead);
}

/// A stored function may do what its caller's text does not show; tables, columns and types before a parenthesis are none.
#[test]
fn functions_of_somebody_s_own_are_found() {
    for sql in [
        "CALL p()",
        "call shop.p",
        "BEGIN NOT ATOMIC SELECT 1; END",
        "IF 1 THEN SELECT 1; END IF",
        "SELECT mine()",
        "SELECT `mine` (1), \"x\"",
        "SELECT demo.count(1)",
        "SELECT demo . `count` (1)",
        "SELECT \u{fc}ber(1)",
        "SELECT xcount(1)",
        "SELECT a_name_that_is_longer_than_any_function_of_the_server_itself(1)",
        "SELECT a FROM t WHERE b = next_no()",
        "INSERT INTO t (a) VALUES (mine())",
        "INSERT INTO t (a) SELECT mine()",
        "INSERT INTO t SET a = mine()",
        "UPDATE t SET a = mine()",
        "CREATE TABLE t (a INT) AS SELECT mine()",
        "SET @a = mine()",
        "SET STATEMENT max_statement_time=5 FOR SELECT mine()",
        "DO mine()",
    ] {
        assert!(scan(sql).effects.contains(Effects::CALLS_UNKNOWN), "{sql}");
    }
    for sql in [
        "SELECT COUNT (*), (a) FROM t WHERE b IN (1, -(2)) AND (c)",
        "SELECT Max(a) FROM (SELECT 1 AS a) AS t (a)",
        "SELECT /*+ INDEX(t i) mine(1) */ 1, 'mine()' -- mine()",
        "WITH x (a) AS (SELECT 1), y (b) AS (SELECT 2) SELECT a FROM x JOIN y USING (a)",
        "INSERT INTO t (a, b) VALUES (1, NOW())",
        "INSERT IGNORE t (a) VALUES (1) AS new (n) ON DUPLICATE KEY UPDATE a = VALUES(a)",
        "REPLACE INTO demo.t (a) SELECT REPLACE(a, 1, 2) FROM u",
        "LOAD DATA INFILE 'x' INTO TABLE t (a, b)",
        "CREATE TABLE t (a INT, b VARCHAR(5), KEY mine (a), CONSTRAINT c CHECK (a > 0))",
        "ALTER TABLE t ADD INDEX mine (a)",
        "CREATE PROCEDURE p() SELECT mine()",
        "SELECT CAST(a AS DECIMAL(5, 2)), CONVERT(b, CHAR(5)) FROM t USE INDEX (i) LIMIT 5",
        "SELECT RANK() OVER (PARTITION BY a), JSON_EXTRACT(b, '$') FROM t PARTITION (p)",
        "UPDATE t SET a = IF(b, COALESCE(c, 1), 2) WHERE (a, b) IN ((1, 2))",
    ] {
        assert!(!scan(sql).effects.contains(Effects::CALLS_UNKNOWN), "{sql}");
    }
}

/// With an argument the function sets the value; only the answer to a write tells it.
#[test]
fn last_insert_id_can_be_set() {
    for (sql, sets) in [
        ("SELECT LAST_INSERT_ID()", false),
        ("SELECT LAST_INSERT_ID ( )", false),
        ("SELECT LAST_INSERT_ID(5)", true),
        ("SELECT LAST_INSERT_ID((a)) FROM t", true),
        ("DO LAST_INSERT_ID(5)", true),
        ("UPDATE t SET a = LAST_INSERT_ID(a + 1)", false),
        ("INSERT INTO t VALUES (LAST_INSERT_ID())", false),
    ] {
        let scan = scan(sql);
        assert!(scan.effects.contains(Effects::LAST_INSERT_ID), "{sql}");
        assert_eq!(scan.effects.contains(Effects::HIDDEN), sets, "{sql}");
    }
}

#[test]
fn a_table_is_named_by_a_keyword_however_long_the_text_is() {
    let long = format!(
        "SELECT {}a FROM t",
        "a, ".repeat(ScanOptions::MYSQL.max_query_length)
    );
    for sql in [
        "select a from t",
        "TABLE t",
        "SELECT 1; SELECT @a IN (TABLE t)",
        &long,
    ] {
        assert!(scan(sql).names_table, "{sql:.40}");
    }
    for sql in [
        "SELECT FROM_UNIXTIME(@from)",
        "SELECT LAST_INSERT_ID() `from`",
        "SELECT 'from' /* from */",
    ] {
        assert!(!scan(sql).names_table, "{sql}");
    }
}
