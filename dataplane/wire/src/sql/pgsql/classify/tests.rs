use crate::sql::StatementClass::{Call, Ddl, Empty, LockingRead, Neutral, Other, Read, Set, Write};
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
    let table: &[(StatementClass, &[&str])] = &[
        (Empty, &["", ";; -- x"]),
        (
            Read,
            &[
                "SELECT 1",
                "(select 1) union select 2",
                "VALUES (1)",
                "TABLE t",
                "WITH x AS (SELECT 1) SELECT * FROM x",
                "SELECT 'for update', $$insert into$$, \"update\" FROM t",
                "SELECT a /* FOR UPDATE /* nested */ */ FROM t",
                "SELECT lower(a), count(*) FROM t",
                "EXPLAIN DELETE FROM t",
                "EXPLAIN (FORMAT JSON) DELETE FROM t",
                "EXPLAIN (ANALYZE off) DELETE FROM t",
                "COPY t TO STDOUT",
                "COPY (SELECT 1) TO STDOUT WITH (FORMAT csv)",
                "COPY (SELECT share FROM t) TO STDOUT (FORMAT csv, FORCE_QUOTE (share))",
                "COPY((SELECT 1) UNION (TABLE t))TO STDOUT(FORMAT binary)",
                "COPY copy (a, b) TO STDOUT",
                "SELECT 1; SHOW x; SELECT 2",
                "EXPLAIN (\"costs\" off) SELECT 1",
                "EXPLAIN (ANALYZE, ANALYZE off) INSERT INTO t VALUES (1)",
                "SELECT 0x1f, 1_000, 1.5e+3, 1_0.5_0 FROM t",
                "DECLARE c CURSOR FOR SELECT 1",
            ],
        ),
        (
            LockingRead,
            &[
                "SELECT a FROM t FOR UPDATE",
                "SELECT a FROM t FOR NO KEY UPDATE",
                "SELECT a FROM t FOR KEY SHARE",
                "SELECT a FROM t FOR SHARE OF t",
                "SELECT E'a\\'' FROM t FOR SHARE",
                "SELECT 'a\\' FROM t FOR SHARE -- '",
                "SELECT E'a'\n'b\\'' FROM t FOR SHARE",
                "SELECT E'a' -- '\n -- ''\n\t'b\\'' FROM t FOR SHARE --'",
                "SELECT 'a'\n'b' FROM t FOR SHARE",
                "SELECT E'a' /* */ 'b\\' FROM t FOR SHARE --'",
                "SELECT a FROM t WHERE b = 1FOR UPDATE",
                "SELECT a FROM t WHERE b = 1.5e-3FOR UPDATE",
                "SELECT a FROM t WHERE b = .5FOR UPDATE",
                "EXPLAIN ANALYZE (SELECT a FROM t FOR UPDATE)",
                "SELECT a FROM t WHERE a=1.FOR SHARE",
                "SELECT a FROM t WHERE a=$1FOR SHARE",
                "SELECT 1E'\\'' FROM t FOR SHARE --'",
                "SELECT 1$$ ' $$ FROM t FOR SHARE",
                "DECLARE c CURSOR FOR SELECT 1 FOR UPDATE",
            ],
        ),
        (
            Write,
            &[
                "EXPLAIN (\"analyze\") INSERT INTO t VALUES (1)",
                "EXPLAIN (ANALYZE off, \"analyze\" true) DELETE FROM t",
                "SELECT a INTO b FROM t",
                "WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x",
                "WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x",
                "SELECT pg_notify('a','b')",
                "SELECT pg_current_wal_lsn()",
                "SELECT pg_walfile_name('0/0')",
                "SELECT lo_create(0)",
                "EXPLAIN ANALYZE DELETE FROM t",
                "EXPLAIN (ANALYZE, BUFFERS) INSERT INTO t VALUES (1)",
                "EXPLAIN ANALYSE DELETE FROM t",
                "EXPLAIN (ANALYSE, VERBOSE) DELETE FROM t",
                "EXPLAIN (FORMAT execute, ANALYZE) DELETE FROM t",
                "COPY t TO '/tmp/x'",
                "COPY (SELECT 1) TO PROGRAM 'cat'",
                "COPY (WITH d AS (DELETE FROM t RETURNING *) TABLE d) TO STDOUT",
                "COPY (DELETE FROM t RETURNING *) TO STDOUT",
                "COPY (SELECT pg_notify('a','b')) TO STDOUT",
                "INSERT INTO t VALUES (1)",
                "MERGE INTO t USING u ON true WHEN MATCHED THEN DO NOTHING",
            ],
        ),
        (
            Ddl,
            &[
                "ANALYSE t",
                "TRUNCATE t",
                "NOTIFY a",
                "VACUUM",
                "CREATE TABLE t (a int, temp int)",
                "CREATE FUNCTION f() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT 1; SELECT 2; END",
                "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END",
                "CREATE RULE r AS ON INSERT TO t DO (SELECT 1; SELECT 2)",
            ],
        ),
        (
            Other,
            &[
                "SELECT e'a' -- c\r \n--'\n\t'b\\''; INSERT INTO t VALUES (1); --'",
                "SELECT E'a'\n'b'\n'c\\''; INSERT INTO t VALUES (1); --'",
                "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END AS end; SELECT 2; END; SELECT 1",
                "BEGIN; SELECT 1; COMMIT",
                "nonsense",
            ],
        ),
        (BEGIN, &["BEGIN"]),
        (
            BEGIN_READ_ONLY,
            &[
                "BEGIN READ ONLY",
                "START TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
            ],
        ),
        (
            StatementClass::Transaction(Transaction::Commit),
            &["COMMIT", "END"],
        ),
        (
            StatementClass::Transaction(Transaction::Rollback),
            &["ABORT"],
        ),
        (
            StatementClass::Transaction(Transaction::Savepoint),
            &["ROLLBACK TO s"],
        ),
        (
            TWO_PHASE,
            &["PREPARE TRANSACTION 'x'", "COMMIT PREPARED 'x'"],
        ),
        (Neutral, &["SHOW work_mem", "FETCH 5 FROM c"]),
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
    let table = [
        (
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; LISTEN c",
            Ddl,
            Effects::LISTEN | Effects::MULTI,
        ),
        ("LISTEN c", Ddl, Effects::LISTEN),
        ("UNLISTEN *", Neutral, Effects::UNLISTEN),
        ("SELECT pg_advisory_lock(1)", Write, Effects::LOCK),
        (
            "SELECT \"pg_try_advisory_lock_shared\" (1)",
            Write,
            Effects::LOCK | Effects::MAY_UNPIN,
        ),
        ("SELECT pg_advisory_xact_lock(1)", Write, Effects::NONE),
        ("SELECT pg_advisory_unlock(1)", Write, Effects::MAY_UNPIN),
        ("SELECT pg_advisory_unlock_all()", Write, Effects::MAY_UNPIN),
        ("CREATE TEMP TABLE t (a int)", Ddl, Effects::TEMP_TABLE),
        (
            "CREATE LOCAL TEMPORARY TABLE t AS SELECT 1",
            Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE TEMP TABLE t (a int) ON COMMIT DROP",
            Ddl,
            Effects::NONE,
        ),
        (
            "CREATE TEMP TABLE t (a int, b int GENERATED ALWAYS AS (a) STORED) ON COMMIT DROP",
            Ddl,
            Effects::NONE,
        ),
        (
            "CREATE TEMP TABLE t AS EXECUTE p(1)",
            Ddl,
            Effects::TEMP_TABLE | Effects::EXECUTE_TEXT,
        ),
        (
            "CREATE TEMP TABLE t ON COMMIT DROP AS EXECUTE p",
            Ddl,
            Effects::EXECUTE_TEXT,
        ),
        (
            "CREATE TEMP TABLE t AS SELECT mine()",
            Ddl,
            Effects::TEMP_TABLE | Effects::CALLS_UNKNOWN,
        ),
        ("CREATE TABLE pg_temp.t (a int)", Ddl, Effects::TEMP_TABLE),
        (
            "SELECT 1 AS a INTO LOCAL TEMP TABLE t",
            Write,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE TABLE U&\"pg_t\\0065mp\".\"tt\" (a int)",
            Other,
            Effects::AMBIGUOUS | Effects::CALLS_UNKNOWN | Effects::TEMP_TABLE,
        ),
        (
            "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "CREATE PROCEDURE \"pg_temp\".p() LANGUAGE sql AS ''",
            Ddl,
            Effects::TEMP_TABLE,
        ),
        (
            "SET search_path = pg_temp, public",
            Set,
            Effects::TEMP_TABLE | Effects::SESSION_SETTING,
        ),
        (
            "SET LOCAL search_path TO 'PG_TEMP'",
            Set,
            Effects::TEMP_TABLE | Effects::TRANSACTION_SETTING,
        ),
        (
            "CREATE OR REPLACE TEMP VIEW v AS SELECT 1",
            Ddl,
            Effects::TEMP_TABLE,
        ),
        ("SELECT 1 AS a INTO TEMP t", Write, Effects::TEMP_TABLE),
        (
            "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
            Read,
            Effects::HOLD_CURSOR,
        ),
        ("CLOSE c", Neutral, Effects::MAY_UNPIN),
        ("PREPARE p (int) AS SELECT $1", Read, Effects::PREPARE_TEXT),
        ("EXECUTE p(1)", Other, Effects::EXECUTE_TEXT),
        ("DEALLOCATE ALL", Neutral, Effects::MAY_UNPIN),
        ("SET a = 1", Set, Effects::SESSION_SETTING),
        ("RESET ALL", Set, Effects::SESSION_SETTING),
        (
            "SET ROLE admin",
            Set,
            Effects::ROLE | Effects::SESSION_SETTING,
        ),
        (
            "SET SESSION AUTHORIZATION bob",
            Set,
            Effects::ROLE | Effects::SESSION_SETTING,
        ),
        ("RESET ROLE", Set, Effects::ROLE | Effects::SESSION_SETTING),
        ("SET LOCAL a = 1", Set, Effects::TRANSACTION_SETTING),
        (
            "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY",
            BEGIN,
            Effects::TRANSACTION_SETTING,
        ),
        ("SELECT nextval('s')", Write, Effects::NEXTVAL),
        ("SELECT \"nextval\"('s')", Write, Effects::NEXTVAL),
        (
            "SELECT pg_catalog.\"set_config\"('a','b',false)",
            Write,
            Effects::SET_CONFIG,
        ),
        ("SELECT \"Nextval\"('s')", Read, Effects::CALLS_UNKNOWN),
        ("SELECT \"Lower\"('s')", Read, Effects::CALLS_UNKNOWN),
        ("SELECT currval('s')", Write, Effects::LAST_INSERT_ID),
        (
            "SELECT pg_catalog.pg_terminate_backend(1)",
            Write,
            Effects::KILLS,
        ),
        ("SELECT pg_backend_pid()", Read, Effects::HIDDEN),
        (
            "SELECT 1 FROM t WHERE pid = pg_backend_pid()",
            Read,
            Effects::NONE,
        ),
        (
            "SELECT 1 FROM t WHERE pid <> pg_catalog.pg_backend_pid()",
            Read,
            Effects::NONE,
        ),
        (
            "SELECT f(pid => pg_backend_pid())",
            Read,
            Effects::CALLS_UNKNOWN | Effects::HIDDEN,
        ),
        (
            "UPDATE t SET pid = pg_backend_pid()",
            Write,
            Effects::HIDDEN,
        ),
        ("SELECT dblink_connect('x')", Write, Effects::HIDDEN),
        (
            "SELECT set_config('a','b',false)",
            Write,
            Effects::SET_CONFIG,
        ),
        ("SELECT setseed(0.5)", Write, Effects::SEED),
        ("DISCARD ALL", Neutral, Effects::DISCARD_ALL),
        ("DISCARD TEMP", Neutral, Effects::DISCARD_TEMP),
        ("LOAD 'x'", Other, Effects::LOAD_LIBRARY),
        (
            "DO $$begin perform set_config(a,'b',false); end$$",
            Other,
            Effects::HIDDEN,
        ),
        ("DO $$begin RESET ALL; end$$", Other, Effects::NONE),
        (
            "DO $$begin execute 'table ' || quote_ident(t); end$$",
            Other,
            Effects::NONE,
        ),
        ("DO $$begin load 'x'; end$$", Other, Effects::HIDDEN),
        ("DO $$begin raise notice 'x'; end$$", Other, Effects::NONE),
        (
            "DO $$begin perform mine(); end$$",
            Other,
            Effects::CALLS_UNKNOWN,
        ),
        ("DO LANGUAGE plperl $$1$$", Other, Effects::CALLS_UNKNOWN),
        ("CALL p()", Call, Effects::CALLS_UNKNOWN),
        ("SELECT mine(1)", Read, Effects::CALLS_UNKNOWN),
        ("SELECT app.lower(1)", Read, Effects::CALLS_UNKNOWN),
        ("SELECT sets(), 1", Read, Effects::CALLS_UNKNOWN),
        ("SELECT filter(a) FROM t", Read, Effects::CALLS_UNKNOWN),
        ("SELECT \"check\"(a) FROM t", Read, Effects::CALLS_UNKNOWN),
        ("SELECT app.check(a) FROM t", Read, Effects::CALLS_UNKNOWN),
        ("SELECT t.a IN (1) FROM t", Read, Effects::NONE),
        (
            "DO $$begin perform app.check(1); end$$",
            Other,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT a IN (1), count(*) FILTER (WHERE a) OVER (PARTITION BY (b) ORDER BY (c)) FROM t GROUP BY GROUPING SETS ((a))",
            Read,
            Effects::NONE,
        ),
        (
            "WITH w (a) AS MATERIALIZED (SELECT 1) INSERT INTO t (a) TABLE w ON CONFLICT (a) DO NOTHING",
            Write,
            Effects::NONE,
        ),
        (
            "DO $$begin perform by(1) where not (true); end$$",
            Other,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "DO $$begin perform 1 where not (true); end$$",
            Other,
            Effects::NONE,
        ),
        (
            "SELECT * FROM mine('x') AS t (a int)",
            Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "COPY t FROM STDIN WHERE mine(a)",
            Write,
            Effects::CALLS_UNKNOWN | Effects::READS_CLIENT,
        ),
        (
            "COPY (SELECT mine()) TO STDOUT",
            Read,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "INSERT INTO t (a) VALUES (mine())",
            Write,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "SELECT pg_catalog.lower('x'), \"count\"(*)",
            Read,
            Effects::NONE,
        ),
        (
            "SELECT 'x'::varchar(3), CAST(a AS mytype(3)) FROM generate_series(1, 3) AS s (i) WHERE i IN (1)",
            Read,
            Effects::NONE,
        ),
        (
            "INSERT INTO app.t (a, b) VALUES (1, now()) ON CONFLICT (a) DO UPDATE SET (b) = (2)",
            Write,
            Effects::NONE,
        ),
        (
            "WITH RECURSIVE x (n) AS (SELECT 1), y AS (SELECT 2) SELECT sum(n) OVER (ORDER BY n) FROM x",
            Read,
            Effects::NONE,
        ),
        (
            "COPY (TABLE t) TO STDOUT (FORMAT csv, FORCE_QUOTE (a))",
            Read,
            Effects::NONE,
        ),
        (
            "COPY (SELECT a FROM t FOR SHARE) TO STDOUT",
            LockingRead,
            Effects::NONE,
        ),
        (
            "COPY t FROM STDIN (FORCE_NULL (a)) WHERE (a > 1)",
            Write,
            Effects::READS_CLIENT,
        ),
        (
            "COPY (SELECT nextval('s')) TO STDOUT",
            Write,
            Effects::NEXTVAL,
        ),
        ("COPY t (a, b) FROM STDIN", Write, Effects::READS_CLIENT),
        (
            "COPY lo_items (a, b) FROM stdout",
            Write,
            Effects::READS_CLIENT,
        ),
        ("COPY (SELECT a FROM t) TO '/tmp/x'", Write, Effects::NONE),
        ("CREATE TABLE t (a int DEFAULT mine())", Ddl, Effects::NONE),
        (
            "SELECT query_to_xml('SELECT 1', true, true, '')",
            Write,
            Effects::CALLS_UNKNOWN,
        ),
        (
            "UPDATE pg_settings SET setting = 'b' WHERE name = 'a'",
            Write,
            Effects::SET_CONFIG,
        ),
        (
            "UPDATE pg_catalog.\"pg_settings\" SET setting = 'b'",
            Write,
            Effects::SET_CONFIG,
        ),
        ("DROP TABLE t", Ddl, Effects::MAY_UNPIN),
        ("ALTER ROLE x SET app.y = 'z'", Ddl, Effects::NONE),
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
            Other,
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
        Other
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
    assert_eq!(scan.class, LockingRead);
    scan_pgsql(b"SELECT N'\\' FROM t FOR SHARE --'", &options, &mut scan);
    assert_eq!(scan.class, Read);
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
        (
            "SELECT (1).a.b, $1.c, v[1].\"D\", (v).lower, (t).*, t.e FROM s.t",
            &["a", "b", "c", "d"],
        ),
        (
            "SELECT g.a, t.b, unnest.c, s.d FROM t, s.x JOIN unnest(v) ON true, abs(1) AS g",
            &["a", "c"],
        ),
        (
            "SELECT g.a, u.b, s.c FROM ROWS FROM (abs(1)) g, current_user u, (TABLE t) s",
            &["a", "b"],
        ),
        (
            "SELECT v.a, s.b FROM (VALUES (1)) v, (SELECT * FROM abs(1)) s",
            &[],
        ),
        ("DELETE FROM t USING abs(1) g WHERE t.a = g.b", &["b"]),
        (
            "SELECT int4.a, text.b, t.c FROM t, CAST(t.v AS int), CAST(1 AS text)",
            &["a", "b"],
        ),
        ("SELECT btrim.a FROM trim('a')", &["a"]),
        ("DO $$begin perform t.v, (1).mine from t; end$$", &["mine"]),
        ("SELECT dblink_exec('x')", &["dblink_exec"]),
        ("DO $$begin perform lower('x'), mine(1); end$$", &["mine"]),
        (
            "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES \"s\".\"u\" (b), ADD CHECK (mine(a))",
            &["mine"],
        ),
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
