use crate::sql::{Effects, ScanOptions, StatementClass, StatementFacts, Transaction, scan_pgsql};

fn scan(sql: &str) -> StatementFacts {
    let mut scan = StatementFacts::new();
    scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut scan);
    scan
}

const BEGIN: StatementClass = StatementClass::Transaction(Transaction::Begin { read_only: false });
const BEGIN_READ_ONLY: StatementClass =
    StatementClass::Transaction(Transaction::Begin { read_only: true });
const TWO_PHASE: StatementClass = StatementClass::Transaction(Transaction::TwoPhase);

#[test]
fn each_kind_of_statement_has_its_class() {
    let table = [
        ("", StatementClass::Empty),
        (";; -- x", StatementClass::Empty),
        ("SELECT 1", StatementClass::Read),
        ("(select 1) union select 2", StatementClass::Read),
        ("VALUES (1)", StatementClass::Read),
        ("TABLE t", StatementClass::Read),
        ("WITH x AS (SELECT 1) SELECT * FROM x", StatementClass::Read),
        (
            "SELECT 'for update', $$insert into$$, \"update\" FROM t",
            StatementClass::Read,
        ),
        (
            "SELECT a /* FOR UPDATE /* nested */ */ FROM t",
            StatementClass::Read,
        ),
        ("SELECT lower(a), count(*) FROM t", StatementClass::Read),
        ("EXPLAIN DELETE FROM t", StatementClass::Read),
        ("EXPLAIN (FORMAT JSON) DELETE FROM t", StatementClass::Read),
        ("EXPLAIN (ANALYZE off) DELETE FROM t", StatementClass::Read),
        ("COPY t TO STDOUT", StatementClass::Read),
        (
            "COPY (SELECT 1) TO STDOUT WITH (FORMAT csv)",
            StatementClass::Read,
        ),
        ("SELECT 1; SHOW x; SELECT 2", StatementClass::Read),
        ("SELECT a FROM t FOR UPDATE", StatementClass::LockingRead),
        (
            "SELECT a FROM t FOR NO KEY UPDATE",
            StatementClass::LockingRead,
        ),
        ("SELECT a FROM t FOR KEY SHARE", StatementClass::LockingRead),
        (
            "SELECT a FROM t FOR SHARE OF t",
            StatementClass::LockingRead,
        ),
        (
            "SELECT E'a\\'' FROM t FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 'a\\' FROM t FOR SHARE -- '",
            StatementClass::LockingRead,
        ),
        (
            "SELECT E'a'\n'b\\'' FROM t FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT E'a' -- '\n -- ''\n\t'b\\'' FROM t FOR SHARE --'",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 'a'\n'b' FROM t FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT E'a' /* */ 'b\\' FROM t FOR SHARE --'",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b = 1FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b = 1.5e-3FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE b = .5FOR UPDATE",
            StatementClass::LockingRead,
        ),
        (
            "EXPLAIN (\"analyze\") INSERT INTO t VALUES (1)",
            StatementClass::Write,
        ),
        (
            "EXPLAIN (ANALYZE off, \"analyze\" true) DELETE FROM t",
            StatementClass::Write,
        ),
        ("EXPLAIN (\"costs\" off) SELECT 1", StatementClass::Read),
        ("SELECT a INTO b FROM t", StatementClass::Write),
        (
            "WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x",
            StatementClass::Write,
        ),
        (
            "WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x",
            StatementClass::Write,
        ),
        ("SELECT pg_notify('a','b')", StatementClass::Write),
        ("SELECT pg_current_wal_lsn()", StatementClass::Write),
        ("SELECT pg_walfile_name('0/0')", StatementClass::Write),
        ("SELECT lo_create(0)", StatementClass::Write),
        ("EXPLAIN ANALYZE DELETE FROM t", StatementClass::Write),
        (
            "EXPLAIN (ANALYZE, BUFFERS) INSERT INTO t VALUES (1)",
            StatementClass::Write,
        ),
        (
            "EXPLAIN ANALYZE (SELECT a FROM t FOR UPDATE)",
            StatementClass::LockingRead,
        ),
        (
            "EXPLAIN (ANALYZE, ANALYZE off) INSERT INTO t VALUES (1)",
            StatementClass::Read,
        ),
        ("EXPLAIN ANALYSE DELETE FROM t", StatementClass::Write),
        (
            "EXPLAIN (ANALYSE, VERBOSE) DELETE FROM t",
            StatementClass::Write,
        ),
        (
            "EXPLAIN (FORMAT execute, ANALYZE) DELETE FROM t",
            StatementClass::Write,
        ),
        ("ANALYSE t", StatementClass::Ddl),
        (
            "SELECT e'a' -- c\r \n--'\n\t'b\\''; INSERT INTO t VALUES (1); --'",
            StatementClass::Other,
        ),
        (
            "SELECT E'a'\n'b'\n'c\\''; INSERT INTO t VALUES (1); --'",
            StatementClass::Other,
        ),
        (
            "SELECT a FROM t WHERE a=1.FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT a FROM t WHERE a=$1FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 1E'\\'' FROM t FOR SHARE --'",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 1$$ ' $$ FROM t FOR SHARE",
            StatementClass::LockingRead,
        ),
        (
            "SELECT 0x1f, 1_000, 1.5e+3, 1_0.5_0 FROM t",
            StatementClass::Read,
        ),
        ("COPY t TO '/tmp/x'", StatementClass::Write),
        (
            "COPY (DELETE FROM t RETURNING *) TO STDOUT",
            StatementClass::Write,
        ),
        (
            "COPY (SELECT pg_notify('a','b')) TO STDOUT",
            StatementClass::Write,
        ),
        ("INSERT INTO t VALUES (1)", StatementClass::Write),
        (
            "MERGE INTO t USING u ON true WHEN MATCHED THEN DO NOTHING",
            StatementClass::Write,
        ),
        ("TRUNCATE t", StatementClass::Ddl),
        ("NOTIFY a", StatementClass::Ddl),
        ("VACUUM", StatementClass::Ddl),
        ("CREATE TABLE t (a int, temp int)", StatementClass::Ddl),
        (
            "CREATE FUNCTION f() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT 1; SELECT 2; END",
            StatementClass::Ddl,
        ),
        (
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END AS end; SELECT 2; END; SELECT 1",
            StatementClass::Other,
        ),
        (
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END",
            StatementClass::Ddl,
        ),
        (
            "CREATE RULE r AS ON INSERT TO t DO (SELECT 1; SELECT 2)",
            StatementClass::Ddl,
        ),
        ("BEGIN", BEGIN),
        ("BEGIN READ ONLY", BEGIN_READ_ONLY),
        (
            "START TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
            BEGIN_READ_ONLY,
        ),
        ("BEGIN; SELECT 1; COMMIT", StatementClass::Other),
        ("COMMIT", StatementClass::Transaction(Transaction::Commit)),
        ("END", StatementClass::Transaction(Transaction::Commit)),
        ("ABORT", StatementClass::Transaction(Transaction::Rollback)),
        (
            "ROLLBACK TO s",
            StatementClass::Transaction(Transaction::Savepoint),
        ),
        ("PREPARE TRANSACTION 'x'", TWO_PHASE),
        ("COMMIT PREPARED 'x'", TWO_PHASE),
        ("SHOW work_mem", StatementClass::Neutral),
        ("FETCH 5 FROM c", StatementClass::Neutral),
        ("DECLARE c CURSOR FOR SELECT 1", StatementClass::Read),
        (
            "DECLARE c CURSOR FOR SELECT 1 FOR UPDATE",
            StatementClass::LockingRead,
        ),
        ("nonsense", StatementClass::Other),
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
        (
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; LISTEN c",
            StatementClass::Ddl,
            Effects::LISTEN | Effects::MULTI,
        ),
        ("LISTEN c", StatementClass::Ddl, Effects::LISTEN),
        ("UNLISTEN *", StatementClass::Neutral, Effects::UNLISTEN),
        (
            "SELECT pg_advisory_lock(1)",
            StatementClass::Write,
            Effects::LOCK,
        ),
        (
            "SELECT \"pg_try_advisory_lock_shared\" (1)",
            StatementClass::Write,
            Effects::LOCK | Effects::MAY_UNPIN,
        ),
        (
            "SELECT pg_advisory_xact_lock(1)",
            StatementClass::Write,
            Effects::NONE,
        ),
        (
            "SELECT pg_advisory_unlock(1)",
            StatementClass::Write,
            Effects::MAY_UNPIN,
        ),
        (
            "SELECT pg_advisory_unlock_all()",
            StatementClass::Write,
            Effects::MAY_UNPIN,
        ),
        (
            "CREATE TEMP TABLE t (a int)",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE LOCAL TEMPORARY TABLE t AS SELECT 1",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE TEMP TABLE t (a int) ON COMMIT DROP",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "CREATE TEMP TABLE t (a int, b int GENERATED ALWAYS AS (a) STORED) ON COMMIT DROP",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "CREATE TEMP TABLE t AS EXECUTE p(1)",
            StatementClass::Ddl,
            Effects::TEMP_TABLE | Effects::EXECUTE_TEXT,
        ),
        (
            "CREATE TEMP TABLE t ON COMMIT DROP AS EXECUTE p",
            StatementClass::Ddl,
            Effects::EXECUTE_TEXT,
        ),
        (
            "CREATE TEMP TABLE t AS SELECT mine()",
            StatementClass::Ddl,
            Effects::TEMP_TABLE | Effects::CALLS_UNKNOWN,
        ),
        (
            "CREATE TABLE pg_temp.t (a int)",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "SELECT 1 AS a INTO LOCAL TEMP TABLE t",
            StatementClass::Write,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE TABLE U&\"pg_t\\0065mp\".\"tt\" (a int)",
            StatementClass::Other,
            Effects::AMBIGUOUS | Effects::CALLS_UNKNOWN | Effects::TEMP_TABLE,
        ),
        (
            "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE PROCEDURE \"pg_temp\".p() LANGUAGE sql AS ''",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "SET search_path = pg_temp, public",
            StatementClass::Set,
            Effects::TEMP_TABLE | Effects::SESSION_SETTING,
        ),
        (
            "SET LOCAL search_path TO 'PG_TEMP'",
            StatementClass::Set,
            Effects::TEMP_TABLE | Effects::TRANSACTION_SETTING,
        ),
        (
            "CREATE OR REPLACE TEMP VIEW v AS SELECT 1",
            StatementClass::Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "SELECT 1 AS a INTO TEMP t",
            StatementClass::Write,
            Effects::TEMP_TABLE,
        ),
        (
            "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
            StatementClass::Read,
            Effects::HOLD_CURSOR,
        ),
        ("CLOSE c", StatementClass::Neutral, Effects::MAY_UNPIN),
        (
            "PREPARE p (int) AS SELECT $1",
            StatementClass::Read,
            Effects::PREPARE_TEXT,
        ),
        ("EXECUTE p(1)", StatementClass::Other, Effects::EXECUTE_TEXT),
        (
            "DEALLOCATE ALL",
            StatementClass::Neutral,
            Effects::MAY_UNPIN,
        ),
        ("SET a = 1", StatementClass::Set, Effects::SESSION_SETTING),
        ("RESET ALL", StatementClass::Set, Effects::SESSION_SETTING),
        (
            "SET ROLE admin",
            StatementClass::Set,
            Effects::ROLE | Effects::SESSION_SETTING,
        ),
        (
            "SET SESSION AUTHORIZATION bob",
            StatementClass::Set,
            Effects::ROLE | Effects::SESSION_SETTING,
        ),
        (
            "RESET ROLE",
            StatementClass::Set,
            Effects::ROLE | Effects::SESSION_SETTING,
        ),
        (
            "SET LOCAL a = 1",
            StatementClass::Set,
            Effects::TRANSACTION_SETTING,
        ),
        (
            "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY",
            BEGIN,
            Effects::TRANSACTION_SETTING,
        ),
        (
            "SELECT nextval('s')",
            StatementClass::Write,
            Effects::NEXTVAL,
        ),
        (
            "SELECT \"nextval\"('s')",
            StatementClass::Write,
            Effects::NEXTVAL,
        ),
        (
            "SELECT pg_catalog.\"set_config\"('a','b',false)",
            StatementClass::Write,
            Effects::SET_CONFIG,
        ),
        (
            "SELECT \"Nextval\"('s')",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT \"Lower\"('s')",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT currval('s')",
            StatementClass::Write,
            Effects::LAST_INSERT_ID,
        ),
        (
            "SELECT pg_catalog.pg_terminate_backend(1)",
            StatementClass::Write,
            Effects::KILLS,
        ),
        (
            "SELECT pg_backend_pid()",
            StatementClass::Read,
            Effects::HIDDEN,
        ),
        (
            "SELECT 1 FROM t WHERE pid = pg_backend_pid()",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "SELECT 1 FROM t WHERE pid <> pg_catalog.pg_backend_pid()",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "SELECT f(pid => pg_backend_pid())",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN | Effects::HIDDEN,
        ),
        (
            "UPDATE t SET pid = pg_backend_pid()",
            StatementClass::Write,
            Effects::HIDDEN,
        ),
        (
            "SELECT dblink_connect('x')",
            StatementClass::Write,
            Effects::HIDDEN,
        ),
        (
            "SELECT set_config('a','b',false)",
            StatementClass::Write,
            Effects::SET_CONFIG,
        ),
        ("SELECT setseed(0.5)", StatementClass::Write, Effects::SEED),
        ("DISCARD ALL", StatementClass::Neutral, Effects::DISCARD_ALL),
        (
            "DISCARD TEMP",
            StatementClass::Neutral,
            Effects::DISCARD_TEMP,
        ),
        ("LOAD 'x'", StatementClass::Other, Effects::LOAD_LIBRARY),
        (
            "DO $$begin perform set_config('a','b',false); end$$",
            StatementClass::Other,
            Effects::HIDDEN,
        ),
        (
            "DO $$begin set work_mem = '1MB'; end$$",
            StatementClass::Other,
            Effects::HIDDEN,
        ),
        (
            "DO $$begin RESET ALL; end$$",
            StatementClass::Other,
            Effects::HIDDEN,
        ),
        (
            "DO $$begin execute 'SE' || 'T a = 1'; end$$",
            StatementClass::Other,
            Effects::HIDDEN,
        ),
        (
            "DO $$begin load 'x'; end$$",
            StatementClass::Other,
            Effects::HIDDEN,
        ),
        (
            "DO $$begin raise notice 'x'; end$$",
            StatementClass::Other,
            Effects::NONE,
        ),
        (
            "DO $$begin perform mine(); end$$",
            StatementClass::Other,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "DO LANGUAGE plperl $$1$$",
            StatementClass::Other,
            Effects::CALLS_UNKNOWN,
        ),
        ("CALL p()", StatementClass::Call, Effects::CALLS_UNKNOWN),
        (
            "SELECT mine(1)",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT app.lower(1)",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT sets(), 1",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT filter(a) FROM t",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT \"check\"(a) FROM t",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT app.check(a) FROM t",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT t.a IN (1) FROM t",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "DO $$begin perform app.check(1); end$$",
            StatementClass::Other,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT a IN (1), count(*) FILTER (WHERE a) OVER (PARTITION BY (b) ORDER BY (c)) FROM t GROUP BY GROUPING SETS ((a))",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "WITH w (a) AS MATERIALIZED (SELECT 1) INSERT INTO t (a) TABLE w ON CONFLICT (a) DO NOTHING",
            StatementClass::Write,
            Effects::NONE,
        ),
        (
            "DO $$begin perform by(1) where not (true); end$$",
            StatementClass::Other,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "DO $$begin perform 1 where not (true); end$$",
            StatementClass::Other,
            Effects::NONE,
        ),
        (
            "SELECT * FROM mine('x') AS t (a int)",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "COPY (SELECT mine()) TO STDOUT",
            StatementClass::Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "INSERT INTO t (a) VALUES (mine())",
            StatementClass::Write,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT pg_catalog.lower('x'), \"count\"(*)",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "SELECT 'x'::varchar(3), CAST(a AS mytype(3)) FROM generate_series(1, 3) AS s (i) WHERE i IN (1)",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "INSERT INTO app.t (a, b) VALUES (1, now()) ON CONFLICT (a) DO UPDATE SET (b) = (2)",
            StatementClass::Write,
            Effects::NONE,
        ),
        (
            "WITH RECURSIVE x (n) AS (SELECT 1), y AS (SELECT 2) SELECT sum(n) OVER (ORDER BY n) FROM x",
            StatementClass::Read,
            Effects::NONE,
        ),
        (
            "COPY t (a, b) FROM STDIN",
            StatementClass::Write,
            Effects::READS_CLIENT,
        ),
        (
            "COPY lo_items (a, b) FROM stdout",
            StatementClass::Write,
            Effects::READS_CLIENT,
        ),
        (
            "COPY (SELECT a FROM t) TO '/tmp/x'",
            StatementClass::Write,
            Effects::NONE,
        ),
        (
            "CREATE TABLE t (a int DEFAULT mine())",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "SELECT query_to_xml('SELECT 1', true, true, '')",
            StatementClass::Write,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "UPDATE pg_settings SET setting = 'b' WHERE name = 'a'",
            StatementClass::Write,
            Effects::SET_CONFIG,
        ),
        (
            "UPDATE pg_catalog.\"pg_settings\" SET setting = 'b'",
            StatementClass::Write,
            Effects::SET_CONFIG,
        ),
        ("DROP TABLE t", StatementClass::Ddl, Effects::MAY_UNPIN),
        (
            "ALTER ROLE x SET app.y = 'z'",
            StatementClass::Ddl,
            Effects::NONE,
        ),
        (
            "COMMIT AND CHAIN",
            StatementClass::Transaction(Transaction::Commit),
            Effects::CHAIN,
        ),
        (
            "ROLLBACK WORK AND NO CHAIN",
            StatementClass::Transaction(Transaction::Rollback),
            Effects::NONE,
        ),
        (
            "EXECUTE __QSQL_1f",
            StatementClass::Other,
            Effects::EXECUTE_TEXT | Effects::RESERVED_NAME,
        ),
    ];
    for (sql, class, effects) in table {
        let scan = scan(sql);
        assert_eq!((scan.class, scan.effects), (class, effects), "{sql}");
    }
}

#[test]
fn deep_nesting_is_no_read() {
    assert_eq!(
        scan(&format!("SELECT {}1{}", "(".repeat(2000), ")".repeat(2000))).class,
        StatementClass::Other
    );
}

#[test]
fn backslashes_of_bit_strings_never_escape() {
    let mut scan = StatementFacts::new();
    let options = ScanOptions {
        backslash_escapes: true,
        ..ScanOptions::PGSQL
    };
    scan_pgsql(b"SELECT B'\\' FROM t FOR SHARE --'", &options, &mut scan);
    assert_eq!(scan.class, StatementClass::LockingRead);
    scan_pgsql(b"SELECT N'\\' FROM t FOR SHARE --'", &options, &mut scan);
    assert_eq!(scan.class, StatementClass::Read);
}

#[test]
fn what_a_continued_constant_holds_is_no_call_and_hides_none() {
    for sql in [
        "SELECT E'a'\n'b\\'', f(1), '' --'",
        "SELECT ARRAY[E'a'\n'b\\''], f(1), '' --'",
    ] {
        assert!(
            scan(sql).digest_text.windows(2).any(|bytes| bytes == b"f("),
            "{sql}"
        );
    }
}

#[test]
fn functions_of_which_nothing_is_known_are_named() {
    for (sql, expected) in [
        (
            "SELECT lower(a), Mine(1), app.\"Own\"(2), mine(3) FROM t",
            &["mine", "own"][..],
        ),
        ("CALL count(1)", &["count"]),
        ("SELECT dblink_exec('x')", &["dblink_exec"]),
        ("DO $$begin perform lower('x'), mine(1); end$$", &["mine"]),
        ("DO LANGUAGE plperl 'mine()'", &["", "mine"]),
        ("PREPARE p AS SELECT mine()", &["mine"]),
    ] {
        assert_eq!(
            scan(sql)
                .calls
                .iter()
                .map(|name| &**name)
                .collect::<Vec<_>>(),
            expected,
            "{sql}"
        );
    }
    let many: Vec<_> = (0..100).map(|number| format!("f{number}()")).collect();
    assert_eq!(&*scan(&format!("SELECT {}", many.join(", "))).calls[0], "");
}

#[test]
fn what_no_read_only_transaction_allows() {
    for (sql, expected) in [
        ("SELECT 1", false),
        ("SELECT set_config('a', 'b', true)", false),
        ("SELECT set_config('a', 'b', true), nextval('s')", true),
        ("SELECT nextval('s'), set_config('a', 'b', true)", true),
        ("SET TRANSACTION READ WRITE; INSERT INTO w VALUES (1)", true),
        ("CREATE TABLE x (i int)", true),
        ("LISTEN x", false),
        ("COPY t TO STDOUT", false),
        ("COPY t FROM STDIN", true),
        (
            "WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x",
            true,
        ),
    ] {
        assert_eq!(scan(sql).writes, expected, "{sql}");
    }
}
