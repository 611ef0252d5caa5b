use crate::sql::StatementClass::{
    Call, Ddl, Empty, Kill, LockingRead, Neutral, Other, Read, Set, Use, Write,
};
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
    let table: &[(StatementClass, &[&str])] = &[
        (Empty, &["", " ;; /* x */ -- y"]),
        (
            Read,
            &[
                "SELECT 1",
                "select c from sbtest1 where id=5",
                "(SELECT 1) UNION (SELECT 2)",
                "VALUES ROW(1)",
                "TABLE t",
                "WITH x AS (SELECT 1) SELECT * FROM x",
                "(WITH x AS (SELECT 1) SELECT * FROM x)",
                "SELECT `update` FROM `for` WHERE a='for update'",
                "SELECT a FROM t -- FOR UPDATE",
                "SELECT a FROM t # FOR UPDATE",
                "SELECT a FROM t /* FOR UPDATE */",
                "SELECT `a'b` FROM t",
                "EXPLAIN SELECT 1",
                "EXPLAIN FORMAT=JSON UPDATE t SET a=1",
                "DESC t",
                "DESCRIBE t a",
                "SELECT /*! STRAIGHT_JOIN */ a FROM t",
                "SELECT /*!40001 SQL_NO_CACHE */ * FROM t",
                "SELECT a AS 1FOR, 0x1FOR, 1e, 1eFOR FROM t",
                "ANALYZE FORMAT=JSON SELECT 1",
                "SELECT 1; SELECT 2",
                "SELECT ';'; ",
            ],
        ),
        (
            LockingRead,
            &[
                "SELECT a FROM t FOR UPDATE",
                "select a from t\tfor\nupdate",
                "SELECT a FROM t FOR/**/UPDATE",
                "SELECT a FROM t FOR SHARE SKIP LOCKED",
                "SELECT a FROM t LOCK IN SHARE MODE",
                "SELECT `a'b` FROM t FOR UPDATE",
                "SELECT 'a\\'b' FROM t FOR UPDATE",
                "SELECT a FROM (SELECT b FROM u FOR UPDATE) x",
                "SELECT a FROM t WHERE b=1.0FOR UPDATE",
                "SELECT a FROM t WHERE b=1.FOR UPDATE",
                "SELECT a FROM t WHERE b=.5FOR UPDATE",
                "SELECT a FROM t WHERE b=1e0FOR UPDATE",
                "SELECT a FROM t WHERE b=1.5E-3FOR SHARE",
                "SELECT a FROM t /*!50000 FOR */ UPDATE",
                "WITH x AS (SELECT 1 FROM t FOR UPDATE) SELECT * FROM x",
                "EXPLAIN ANALYZE SELECT 1 FROM t FOR UPDATE",
            ],
        ),
        (
            Write,
            &[
                "SELECT a FROM t WHERE b=1.0INTO OUTFILE '/tmp/f'",
                "SELECT * INTO OUTFILE '/tmp/x' FROM t",
                "INSERT INTO t SELECT * FROM u",
                "WITH x AS (SELECT 1) UPDATE t SET a=1",
                "WITH x AS (SELECT 1) DELETE FROM t",
                "REPLACE INTO t VALUES (1)",
                "UPDATE t SET a=1",
                "delete from t",
                "EXPLAIN ANALYZE DELETE FROM t",
                "ANALYZE UPDATE t SET a=1",
            ],
        ),
        (
            Ddl,
            &[
                "CREATE TABLE t (a INT)",
                "ANALYZE TABLE t",
                "TRUNCATE t",
                "FLUSH TABLES",
                "CREATE PROCEDURE p() BEGIN SELECT 1; DELETE FROM t; END",
            ],
        ),
        (
            BEGIN,
            &[
                "BEGIN",
                "begin work;",
                "START TRANSACTION",
                "START TRANSACTION WITH CONSISTENT SNAPSHOT",
                "START TRANSACTION READ WRITE",
            ],
        ),
        (
            BEGIN_READ_ONLY,
            &["START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY"],
        ),
        (
            Other,
            &[
                "START SLAVE",
                "DO SLEEP(1)",
                "?",
                "1",
                "nonsense",
                "(",
                "SELECT 1; DELETE FROM t",
            ],
        ),
        (COMMIT, &["COMMIT", "COMMIT AND CHAIN"]),
        (ROLLBACK, &["ROLLBACK"]),
        (
            SAVEPOINT,
            &[
                "ROLLBACK WORK TO SAVEPOINT a",
                "SAVEPOINT a",
                "RELEASE SAVEPOINT a",
            ],
        ),
        (Set, &["SET autocommit=0", "/*!40101 SET NAMES utf8 */"]),
        (Neutral, &["SHOW TABLES", "HELP 'x'"]),
        (Use, &["USE db"]),
    ];
    for &(want, texts) in table {
        for sql in texts {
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
}

#[test]
fn statements_with_effects() {
    let reads = Effects::NAMES_USER_VARIABLE;
    let writes = reads | Effects::USER_VARIABLE;
    let table = [
        ("SELECT @a", Read, reads),
        ("UPDATE t SET a = @a, b = @b WHERE @c = 1", Write, reads),
        ("UPDATE t SET a = 1, b = @b := 2", Write, writes),
        ("SELECT 1, 2 INTO @a, @b", Read, writes),
        ("SET @a := 1, @b := 2", Set, reads),
        ("SET time_zone = @a := 'UTC'", Set, writes),
        ("SET @a = @b", Set, writes),
        (
            "SET time_zone = f(@a)",
            Set,
            writes | Effects::CALLS_UNKNOWN,
        ),
        ("DO 1; SET @a = 1", Other, reads | Effects::MULTI),
        ("CALL p(@a)", Call, writes | Effects::CALLS_UNKNOWN),
        (
            "LOAD DATA INFILE 'f' INTO TABLE t (@a)",
            Write,
            writes | Effects::LAST_INSERT_ID,
        ),
        (
            "SET STATEMENT max_statement_time=1 FOR SELECT 1",
            Read,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SET STATEMENT optimizer_trace='enabled=on' FOR SELECT 1",
            Read,
            Effects::SETS_FOR_ITSELF | Effects::CONNECTION_ID,
        ),
        (
            "SET STATEMENT max_statement_time=1 FOR DELETE FROM t",
            Write,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SELECT /*+ MAX_EXECUTION_TIME(5) set_var (a=1)*/ 1",
            Read,
            Effects::SETS_FOR_ITSELF,
        ),
        (
            "SELECT /*+ MAX_EXECUTION_TIME(5) */ /* SET_VAR */ 1",
            Read,
            Effects::NONE,
        ),
        ("KILL 5", Kill, Effects::KILLS),
        ("SELECT 1; KILL 5", Other, Effects::KILLS | Effects::MULTI),
        ("SELECT@a", Read, reads),
        ("SELECT @`a b` := 1", Read, writes),
        ("SELECT '@a', \"@b\", a@`c`", Read, reads),
        ("SELECT '@a', \"@b\"", Read, Effects::NONE),
        ("SELECT @@version, @@session.sql_mode", Read, Effects::NONE),
        ("SET @a=1", Set, reads),
        (
            "GRANT ALL ON x.* TO 'u'@'%'",
            Ddl,
            Effects::CHANGES_ACCOUNTS,
        ),
        (
            "GRANT ALL ON x.* TO u@localhost",
            Ddl,
            Effects::CHANGES_ACCOUNTS,
        ),
        (
            "REVOKE ALL ON x.* FROM u@a.b, `v`@localhost",
            Ddl,
            Effects::CHANGES_ACCOUNTS,
        ),
        (
            "DROP USER u@localhost, v@localhost",
            Ddl,
            Effects::CHANGES_ACCOUNTS,
        ),
        ("CREATE TABLE found_rows (a INT)", Ddl, Effects::NONE),
        (
            "INSERT INTO `row_count`(a) VALUES (1)",
            Write,
            Effects::NONE,
        ),
        ("CREATE INDEX i ON connection_id (a)", Ddl, Effects::NONE),
        ("FLUSH PRIVILEGES", Ddl, Effects::CHANGES_ACCOUNTS),
        ("ALTER USER u ACCOUNT LOCK", Ddl, Effects::CHANGES_ACCOUNTS),
        ("ALTER USER u IDENTIFIED BY 'p'", Ddl, Effects::NONE),
        ("ALTER TABLE t DROP user", Ddl, Effects::NONE),
        ("SHOW GRANTS FOR u@localhost", Neutral, Effects::NONE),
        ("SET PASSWORD FOR u@localhost = 'p'", Set, Effects::NONE),
        (
            "CREATE OR REPLACE DEFINER=u@'%' VIEW v AS SELECT 1",
            Ddl,
            Effects::NONE,
        ),
        (
            "CREATE DEFINER = u@'%' PROCEDURE p() SET @a = 1",
            Ddl,
            Effects::NONE,
        ),
        ("CREATE TABLE t AS SELECT @user AS user", Ddl, writes),
        ("CREATE TEMPORARY TABLE t (a INT)", Ddl, Effects::TEMP_TABLE),
        (
            "CREATE OR REPLACE TEMPORARY TABLE t (a INT)",
            Ddl,
            Effects::TEMP_TABLE,
        ),
        ("SELECT GET_LOCK('a',1)", Read, Effects::LOCK),
        (
            "SELECT `get_lock` ('a',1)",
            Read,
            Effects::LOCK | Effects::CALLS_UNKNOWN,
        ),
        ("SELECT `get_lock`, `row_count` FROM t", Read, Effects::NONE),
        (
            "SELECT `Last_Insert_Id`(), `found_rows`()",
            Read,
            Effects::LAST_INSERT_ID | Effects::FOUND_ROWS | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT `last_insert_id`(5)",
            Read,
            Effects::LAST_INSERT_ID | Effects::HIDDEN | Effects::CALLS_UNKNOWN,
        ),
        ("SELECT NEXT VALUE FOR s", Write, Effects::NEXTVAL),
        ("SELECT NEXTVAL(s)", Write, Effects::NEXTVAL),
        (
            "SELECT `nextval`(s)",
            Write,
            Effects::NEXTVAL | Effects::CALLS_UNKNOWN,
        ),
        (
            "INSERT INTO t VALUES (NEXT VALUE FOR s)",
            Write,
            Effects::NEXTVAL,
        ),
        ("SELECT PREVIOUS VALUE FOR s", Read, Effects::NEXTVAL),
        ("SELECT LASTVAL(s)", Write, Effects::NEXTVAL),
        ("DO RELEASE_ALL_LOCKS()", Other, Effects::RELEASE_LOCKS),
        (
            "select release_all_locks ( );",
            Read,
            Effects::RELEASE_LOCKS | Effects::ASKS_STATE,
        ),
        (
            "SELECT RELEASE_ALL_LOCKS() FROM DUAL WHERE 1=0",
            Read,
            Effects::ASKS_STATE,
        ),
        (
            "SELECT IF(0, RELEASE_ALL_LOCKS(), 5)",
            Read,
            Effects::ASKS_STATE,
        ),
        ("LOCK TABLES t READ", Ddl, Effects::LOCK_TABLES),
        ("FLUSH TABLES WITH READ LOCK", Ddl, Effects::LOCK_TABLES),
        ("LOCK INSTANCE FOR BACKUP", Ddl, Effects::INSTANCE_LOCK),
        ("BACKUP STAGE START", Other, Effects::INSTANCE_LOCK),
        ("UNLOCK INSTANCE", Neutral, Effects::NONE),
        ("SELECT CONNECTION_ID()", Read, Effects::CONNECTION_ID),
        (
            "DELETE FROM t WHERE a = connection_id ( )",
            Write,
            Effects::CONNECTION_ID,
        ),
        (
            "SELECT `connection_id`()",
            Read,
            Effects::CONNECTION_ID | Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT connection_id FROM t WHERE a IN (1)",
            Read,
            Effects::NONE,
        ),
        ("SELECT @@pseudo_thread_id", Read, Effects::CONNECTION_ID),
        ("SET NAMES utf8; SET autocommit=1", Set, Effects::MULTI),
        ("SELECT @@session_track_gtids", Read, Effects::NONE),
        ("FLUSH LOCAL TABLES t FOR EXPORT", Ddl, Effects::LOCK_TABLES),
        ("COMMIT WORK RELEASE", COMMIT, Effects::HIDDEN),
        ("ROLLBACK AND NO CHAIN RELEASE", ROLLBACK, Effects::HIDDEN),
        ("COMMIT NO RELEASE", COMMIT, Effects::NONE),
        ("RELEASE SAVEPOINT a", SAVEPOINT, Effects::NONE),
        ("UNLOCK TABLES", Neutral, Effects::UNLOCK_TABLES),
        ("SELECT LAST_INSERT_ID()", Read, Effects::LAST_INSERT_ID),
        (
            "INSERT INTO t VALUES (last_insert_id())",
            Write,
            Effects::LAST_INSERT_ID,
        ),
        ("SELECT @@IDENTITY", Read, Effects::LAST_INSERT_ID),
        (
            "SELECT SQL_CALC_FOUND_ROWS a FROM t LIMIT 1",
            Read,
            Effects::CALC_FOUND_ROWS,
        ),
        ("SELECT FOUND_ROWS()", Read, Effects::FOUND_ROWS),
        ("PREPARE s FROM 'SELECT 1'", Other, Effects::PREPARE_TEXT),
        ("EXECUTE s", Other, Effects::EXECUTE_TEXT),
        ("SHOW WARNINGS LIMIT 1", Neutral, Effects::SHOW_WARNINGS),
        ("SHOW COUNT(*) WARNINGS", Neutral, Effects::SHOW_WARNINGS),
        ("SHOW ERRORS", Neutral, Effects::SHOW_WARNINGS),
        (
            "GET CURRENT DIAGNOSTICS @a = NUMBER",
            Other,
            Effects::SHOW_WARNINGS | writes,
        ),
        ("SELECT @@warning_count", Read, Effects::SHOW_WARNINGS),
        ("SET ROLE admin", Set, Effects::ROLE),
        (
            "SET TRANSACTION READ ONLY",
            Set,
            Effects::TRANSACTION_SETTING,
        ),
        ("HANDLER t OPEN", Other, Effects::HANDLER),
        ("XA START 'a'", TWO_PHASE, Effects::XA),
        (
            "LOAD DATA INFILE 'x' INTO TABLE t",
            Write,
            Effects::LAST_INSERT_ID,
        ),
        (
            "LOAD DATA LOCAL INFILE 'x' INTO TABLE t",
            Write,
            Effects::READS_CLIENT | Effects::LAST_INSERT_ID,
        ),
        (
            "LOAD DATA LOW_PRIORITY LOCAL INFILE 'x' INTO TABLE t",
            Write,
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
            scan.class == Other && scan.effects.contains(Effects::AMBIGUOUS),
            "{sql}: {scan:?}"
        );
        assert!(!scan.effects.contains(Effects::UNLOCK_TABLES), "{sql}");
    }
    assert_eq!(
        scan(&format!("SELECT {}1{}", "(".repeat(2000), ")".repeat(2000))).class,
        Other
    );
}

#[test]
fn the_first_statement_and_their_number_are_known() {
    let scan = scan("START TRANSACTION; SELECT 1;; COMMIT;");
    assert_eq!((scan.first, scan.class, scan.statements), (BEGIN, Other, 3));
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
    assert_eq!(scan.class, LockingRead);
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
    assert_eq!(scan.class, LockingRead);
}

/// A stored function may have effects that its caller's text does not show. Tables, columns and
/// types before a parenthesis are not functions.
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

/// With an argument the function sets the value, and only the response to a write reports that.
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
