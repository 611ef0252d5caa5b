//! Triggers, views and routines: two clients take turns, directly and through a data plane, and see
//! the same.

use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_config::{Protocol, Server, ServerStatus};
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{Polling, equal, eventually, wait_for};
use quorumsql_servers::sharing::SharingRow;

use crate::fixtures::{block_on, change_servers};
use crate::isolation::{close, direct, outcome};
use crate::support::{Proxy, Setup, error, own_id, run, text};

const PATIENCE: Duration = Duration::from_secs(20);

const ANEW: [&str; 6] = [
    "DROP DATABASE IF EXISTS other",
    "DROP DATABASE demo",
    "CREATE DATABASE demo",
    "USE demo",
    "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v TEXT)",
    "INSERT INTO t (v) VALUES ('real')",
];

const REMEMBERS: &str = "CREATE TRIGGER demo.remembers BEFORE INSERT ON demo.t FOR EACH ROW BEGIN \
    SELECT CONCAT_WS(',', @all, NEW.v) INTO @all; SET NEW.v = @all; IF NEW.v LIKE '%bad' THEN SIGNAL SQLSTATE '45000'; END IF; END";

/// The objects, the verdict on `demo`, the steps of the clients A and B, and how many pins there are
/// in the end.
const CASES: &[(&[&str], &str, &[&str], u64)] = &[
    (
        &[],
        "shared",
        &[
            "A DO GET_LOCK('a', 0), GET_LOCK('a', 0)",
            "B SELECT GET_LOCK('a', 0), GET_LOCK('b', 0)",
            "A DO RELEASE_LOCK('a')",
            "B DO RELEASE_LOCK('b')",
            "B SELECT IS_FREE_LOCK('a')",
        ],
        1,
    ),
    (
        &[],
        "shared",
        &[
            "A CREATE TEMPORARY TABLE t (v INT)",
            "A CREATE TEMPORARY TABLE demo.u (v INT)",
            "A DROP TABLE u",
            "A SELECT v FROM t",
            "A DROP TEMPORARY TABLE t",
            "A SELECT v FROM t",
        ],
        0,
    ),
    (
        &[],
        "shared",
        &[
            "A CREATE TEMPORARY TABLE u (v INT)",
            "A ALTER TABLE u RENAME TO t",
            "A DROP TEMPORARY TABLE IF EXISTS u",
            "A SELECT v FROM t",
        ],
        1,
    ),
    (
        &["CREATE PROCEDURE p() CREATE TEMPORARY TABLE t AS SELECT 'scratch' AS v"],
        "shared",
        &[
            "A CALL p()",
            "A SELECT v FROM t",
            "A DELETE FROM t",
            "B SELECT v FROM t",
        ],
        1,
    ),
    // Code that cleans up, never takes the path that leaves state, or only looks suspicious.
    (
        &[
            "CREATE TABLE audit (handler TEXT, process BIGINT)",
            "CREATE PROCEDURE tidy(keeps BOOL) BEGIN DECLARE n INT; SET n = GET_LOCK('job', 0); \
             CREATE TEMPORARY TABLE t AS SELECT 1; DROP TEMPORARY TABLE t; DO RELEASE_LOCK('job'); \
             SET foreign_key_checks = 0; SET foreign_key_checks = 1; SET @busy = 1; SET @busy = NULL; \
             IF keeps THEN SET @error = 'it''s'; END IF; END",
            "CREATE TRIGGER audits BEFORE INSERT ON t FOR EACH ROW IF @quiet IS NULL THEN \
             INSERT INTO audit (handler, process) VALUES ('web', CONNECTION_ID()); \
             ELSE SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'can''t'; END IF",
        ],
        "shared",
        &[
            "A CALL tidy(0)",
            "B INSERT INTO t (v) VALUES (@unset)",
            "B CALL tidy(0)",
            "A SELECT v, @@foreign_key_checks FROM t",
        ],
        0,
    ),
    // A setting follows the session. A table and a lock pin it until they are gone.
    (
        &[
            "CREATE PROCEDURE takes() BEGIN CREATE TEMPORARY TABLE t AS SELECT 'scratch' AS v; \
             DO GET_LOCK('job', 0); SET time_zone = '+02:00'; \
             SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; END",
            "CREATE PROCEDURE drops() DROP TEMPORARY TABLE IF EXISTS none, t",
        ],
        "shared",
        &[
            "A CALL takes()",
            "B SELECT v, IS_FREE_LOCK('job'), @@time_zone FROM t",
            "A DO RELEASE_LOCK('job')",
            "A SELECT v FROM t",
            "A CALL drops()",
            "B SELECT v, @@time_zone FROM t",
            "A SELECT v, @@time_zone FROM t",
        ],
        0,
    ),
    // A column of a cursor is named like a setting. A transaction's mode is left by an early return.
    (
        &[
            "CREATE TABLE users AS SELECT 1 AS id, '+09:00' AS time_zone",
            "CREATE PROCEDURE zones() BEGIN DECLARE c CURSOR FOR SELECT id, time_zone FROM users; SET time_zone = '+09:00'; END",
            "CREATE PROCEDURE report() body: BEGIN SET TRANSACTION READ ONLY; LEAVE body; START TRANSACTION; END",
        ],
        "shared",
        &[
            "A CALL zones()",
            "A SELECT @@time_zone FROM t",
            "B SELECT @@time_zone FROM t",
            "A CALL report()",
            "A SELECT 1 + 1",
            "B DELETE FROM t",
        ],
        0,
    ),
    // MySQL's routines keep the type that a variable had at their first call.
    (
        &["CREATE PROCEDURE signs() INSERT INTO t (v) VALUES (IFNULL(@who, 0))"],
        "shared",
        &[
            "A CALL signs()",
            "A SELECT v FROM t",
            "B BEGIN",
            "B SET @who = 'ann'",
            "B CALL signs()",
            "B COMMIT",
            "A SELECT v FROM t",
        ],
        0,
    ),
    // `information_schema` shows this assignment as part of a string.
    (
        &[
            "CREATE TRIGGER hides BEFORE INSERT ON t FOR EACH ROW BEGIN DO ''''; SET @last = NEW.v; DO ''''; END",
        ],
        "kept after a write",
        &[
            "A INSERT INTO t (v) VALUES ('a')",
            "B SELECT @last IS NULL",
            "A SELECT @last",
        ],
        0,
    ),
    (
        &[REMEMBERS],
        "kept after a write",
        &[
            "A INSERT INTO t (v) VALUES ('bad')",
            "B INSERT INTO t (v) VALUES ('b')",
            "A INSERT INTO t (v) VALUES ('a')",
            "B SELECT v FROM t",
        ],
        0,
    ),
    (
        &[
            REMEMBERS,
            "CREATE TABLE visits (v INT)",
            "CREATE VIEW seen AS SELECT v FROM visits",
            "CREATE VIEW through AS SELECT v FROM t",
            "CREATE PROCEDURE visit() INSERT INTO seen VALUES (1)",
        ],
        "kept after a write",
        &[
            "A INSERT INTO through VALUES ('a')",
            "B INSERT INTO visits VALUES (LENGTH('t'))",
            "B CALL visit()",
            "B SELECT v FROM through",
            "A INSERT INTO `through` VALUES ('again')",
            "B SELECT v FROM t",
        ],
        0,
    ),
    (
        &[
            "CREATE TABLE `2nd` (v TEXT)",
            "CREATE TRIGGER counts BEFORE INSERT ON `2nd` FOR EACH ROW SET NEW.v = (@n := IFNULL(@n, 0) + 1)",
        ],
        "kept after a write",
        &[
            "A INSERT INTO demo.2nd VALUES ('')",
            "B INSERT INTO 2nd VALUES ('')",
            "A SELECT v FROM 2nd",
        ],
        0,
    ),
    (
        &[
            "CREATE TABLE notes (parent INT)",
            "CREATE TRIGGER parents BEFORE INSERT ON notes FOR EACH ROW SET NEW.parent = LAST_INSERT_ID()",
        ],
        "kept after a write",
        &[
            "B INSERT INTO t (v) VALUES ('b')",
            "A INSERT INTO t (v) VALUES ('a')",
            "B INSERT INTO notes VALUES (0)",
            "A SELECT * FROM notes",
        ],
        2,
    ),
    (
        &[
            "CREATE DATABASE other",
            "CREATE TABLE other.notes (parent INT)",
            "CREATE TRIGGER other.parents BEFORE INSERT ON other.notes FOR EACH ROW SET NEW.parent = LAST_INSERT_ID()",
        ],
        "shared",
        &[
            "B INSERT INTO other.notes VALUES (0)",
            "B INSERT INTO t (v) VALUES ('b')",
            "A INSERT INTO t (v) VALUES ('a')",
            "B INSERT INTO other.notes VALUES (0)",
            "A SELECT * FROM other.notes",
        ],
        1,
    ),
    (
        &[
            "CREATE FUNCTION visits() RETURNS INT NO SQL RETURN @n := IFNULL(@n, 0) + 1",
            "CREATE VIEW counted AS SELECT visits() AS n",
        ],
        "kept",
        &[
            "A SELECT n FROM counted",
            "B SELECT n FROM counted",
            "A SELECT n FROM counted",
        ],
        0,
    ),
    (
        &[
            "CREATE PROCEDURE adds(what TEXT) BEGIN DECLARE n INT; SET n = 1, what = 'x'; INSERT INTO t (v) VALUES (what); END",
            "CREATE FUNCTION twice(n INT) RETURNS INT NO SQL RETURN 2 * n",
            "CREATE TRIGGER signs BEFORE INSERT ON t FOR EACH ROW SET NEW.v = CONCAT(NEW.v, IFNULL(@who, twice(2)))",
        ],
        "shared",
        &[
            "A CALL adds('a')",
            "A CALL missing()",
            "B SELECT twice(1)",
            "A SELECT v FROM t",
        ],
        0,
    ),
];

#[test]
fn stored_code_of_mariadb_reaches_no_other_client() {
    let server = MariaDb::start(1, &[]);
    block_on(async {
        steps!(
            any_product(
                server.port,
                "ALTER TABLE demo.t ADD n BIGINT DEFAULT (@n := 1)",
            )
            .await
        )
    });
}

#[test]
fn stored_code_of_mysql_9_reaches_no_other_client() {
    let server = Mysql9::start(1, &[]);
    block_on(async { steps!(any_product(server.port, REMEMBERS).await) });
}

#[has_steps]
async fn any_product(server: u16, waiting_ddl: &'static str) {
    let start = || {
        Setup {
            connections: 4,
            users: vec![("app".into(), "app".into())],
            ..Setup::sharing(server)
        }
        .start()
    };
    step!(clients_see_what_they_see_directly(start, server).await);
    step!(the_first_statements_come_before_any_server(&start(), server).await);
    step!(a_guessed_sql_mode_hides_no_code(&start(), server).await);
    step!(
        default_ansi_quotes_hide_no_name =
            crate::statements::default_ansi_quotes_hide_no_name(server).await
    );
    steps!(
        the_whitelist_holds =
            crate::firewall::the_whitelist_holds_under_a_default_that_changes(server).await
    );
    step!(code_that_no_account_sees_reaches_no_other_client(server).await);
    step!(only_a_grant_makes_an_empty_answer_a_proof(&start(), server).await);
    step!(plain_triggers_cost_no_reset(server).await);
    step!(users_share_four_catalog_connections(server).await);
    stage!(ddl_that_waits_is_noticed_at_its_end(&start(), server, waiting_ddl).await);
    step!(temporary_tables_cause_no_read(&start(), server, waiting_ddl).await);
}

async fn clients_see_what_they_see_directly(start: impl Fn() -> Proxy, server: u16) {
    for (objects, verdict, steps, pins) in CASES {
        let (wanted, clients) = play(server, objects, steps).await;
        for client in clients {
            close(client).await;
        }
        let proxy = start();
        let (seen, clients) = play(proxy.port, objects, steps).await;
        assert_eq!(seen, wanted);
        // The author of the objects may have been pinned, and has left by then.
        let rows = || proxy.plane.pins(Protocol::Mysql);
        let limit = Instant::now() + PATIENCE;
        let pinned = || rows().iter().map(|row| row.sessions).sum::<u64>();
        let of_objects = || match row(&proxy).verdict {
            "kept after a call" if *pins > 0 => "shared",
            other => other,
        };
        while (of_objects(), pinned()) != (*verdict, *pins) {
            assert!(Instant::now() < limit, "{steps:?}: {:?}", rows());
            tokio::task::yield_now().await;
        }
        let row = row(&proxy);
        assert_eq!(row.objects.is_empty(), *verdict == "shared", "{row:?}");
        for client in clients {
            close(client).await;
        }
    }
}

#[test]
fn a_full_pool_names_the_cause_its_object_and_the_cure() {
    let server = MariaDb::start(1, &[]);
    let _made = server.root("CREATE USER app IDENTIFIED BY 'app'; GRANT ALL ON demo.* TO app");
    let mut setup = Setup::sharing(server.port);
    setup.users = vec![("app".into(), "app".into())];
    setup.variables.connect_timeout_server_max = Duration::from_secs(2);
    let proxy = setup.start();
    block_on(async {
        let mut owner = direct(server.port).await;
        run(&mut owner, &[ANEW[4], REMEMBERS]).await;
        let log_in = async |user| Conn::new(proxy.quiet_options(user)).await.unwrap();
        let told = async |user| {
            let error = log_in(user).await.query_drop("SELECT * FROM t").await;
            error.unwrap_err().to_string()
        };
        // The values are too large to follow their sessions.
        for (sql, cause, object) in [
            (
                "INSERT INTO t (v) VALUES (REPEAT('secret', 6000))",
                "stored code",
                "remembers",
            ),
            (
                "SET @cart = REPEAT('secret', 6000)",
                "user variable",
                "@cart",
            ),
        ] {
            let mut holder = log_in("demo").await;
            run(&mut holder, &[sql]).await;
            let (own, foreign) = tokio::join!(told("demo"), told("app"));
            for text in [&own, &foreign] {
                assert!(text.contains(&format!("1 pinned by {cause}")), "{text}");
                assert!(
                    text.contains("raise max_connections") && !text.contains("secret"),
                    "{text}"
                );
            }
            assert!(
                own.contains(object) && !foreign.contains(object),
                "{own}\n{foreign}"
            );
            close(holder).await;
        }
    });
}

#[test]
fn clients_go_on_while_the_read_of_the_catalog_hangs() {
    let server = MariaDb::start(1, &[]);
    block_on(async {
        step!(a_trigger_gets_the_id_of_its_own_client(server.port).await);
        step!(a_verdict_that_comes_during_a_call_counts_for_it(server.port).await);
        step!(a_failed_statement_keeps_its_lock(server.port).await);
        step!(the_state_of_a_dropped_trigger_is_not_lost_silently(server.port).await);
        step!(a_locked_account_gets_no_pooled_connection(server.port).await);
    });
    step!(only_the_verdict_ends_a_session_whose_connection_is_gone(
        server.port
    ));
}

/// Makes the reads of MariaDB's catalog hang, until the returned client is closed.
async fn block_reads(server: u16) -> Conn {
    let mut blocker = direct(server).await;
    run(&mut blocker, &["LOCK TABLES mysql.proc WRITE"]).await;
    blocker
}

/// A row names a problem as soon as a reader is so late that nobody would wait for it any more.
async fn a_trigger_gets_the_id_of_its_own_client(server: u16) {
    let objects = [
        "CREATE TABLE orders (id INT PRIMARY KEY AUTO_INCREMENT)",
        "CREATE TABLE notes (parent INT, expected INT)",
        "CREATE TRIGGER parents BEFORE INSERT ON notes FOR EACH ROW SET NEW.parent = LAST_INSERT_ID()",
    ];
    let mut admin = direct(server).await;
    run(&mut admin, &objects).await;
    let blocker = block_reads(server).await;
    eventually("clients that are served first", PATIENCE, async || {
        let proxy = Setup::pool(server, 2).start();
        let mut clients = Vec::new();
        for _ in 0..2 {
            let mut client = Conn::new(proxy.quiet_options("demo")).await.unwrap();
            run(&mut client, &["INSERT INTO orders VALUES ()"]).await;
            clients.push((client.last_insert_id().unwrap(), client));
        }
        for (id, client) in &mut clients {
            let note = format!("INSERT INTO notes VALUES (0, {id})");
            run(client, &["SELECT 1", &note]).await;
        }
        let row = proxy.plane.sharing(Protocol::Mysql).remove(0);
        equal((row.verdict, row.problem), ("never read", None))
    })
    .await;
    let are_right = "SELECT MIN(parent = expected) FROM notes";
    assert_eq!(text(&mut admin, are_right).await, "1");
    close(blocker).await;
    run(&mut admin, &["DROP TABLE notes"]).await;
}

async fn a_verdict_that_comes_during_a_call_counts_for_it(server: u16) {
    const CALLS: &str =
        "SELECT COUNT(*) FROM information_schema.processlist WHERE info = 'CALL passes()'";
    const READ: &str = "SELECT COALESCE(@passed, 'none')";
    let mut admin = direct(server).await;
    let objects = [
        "CREATE TABLE gate SELECT 1 AS n",
        "CREATE PROCEDURE passes() BEGIN UPDATE gate SET n = 2; SET @passed = 'mine'; END",
        "BEGIN",
        "SELECT n FROM gate FOR UPDATE",
    ];
    run(&mut admin, &objects).await;
    let blocker = block_reads(server).await;
    let proxy = Setup::pool(server, 2).start();
    let mut caller = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let mut other = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    tokio::join!(run(&mut caller, &["CALL passes()"]), async {
        let has_begun = async || equal(text(&mut admin, CALLS).await, "1");
        eventually("the call", PATIENCE, has_begun).await;
        close(blocker).await;
        eventually("the verdict", PATIENCE, async || {
            !row(&proxy).routines.is_empty()
        })
        .await;
        run(&mut other, &["SELECT n FROM gate"]).await;
        run(&mut admin, &["COMMIT"]).await;
    });
    assert_eq!(text(&mut other, READ).await, "none");
    assert_eq!(text(&mut caller, READ).await, "mine");
    run(&mut admin, &["DROP PROCEDURE passes"]).await;
}

async fn a_failed_statement_keeps_its_lock(server: u16) {
    const FAILS: &str = "SELECT GET_LOCK('job', 0) + (SELECT seq FROM seq_1_to_2)";
    let blocker = block_reads(server).await;
    let proxy = Setup::pool(server, 2).start();
    let mut owner = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let mut other = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    assert_eq!(error(&mut owner, FAILS).await, 1242);
    close(blocker).await;
    proxy.await_schema().await;
    assert_eq!(text(&mut other, "SELECT IS_FREE_LOCK('job')").await, "0");
    assert_eq!(text(&mut owner, "SELECT RELEASE_LOCK('job')").await, "1");
    eventually("the end of the pin", PATIENCE, async || {
        equal(proxy.plane.pins(Protocol::Mysql)[0].sessions, 0)
    })
    .await;
}

/// The triggers come and go during one read. A variable follows its client, and a lost lock ends the session.
async fn the_state_of_a_dropped_trigger_is_not_lost_silently(server: u16) {
    const HANGS: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
        WHERE STATE LIKE 'Waiting for table%' AND INFO LIKE '%ROUTINES%'";
    const READ: &str = "SELECT IFNULL(@left, 'none')";
    let mut admin = direct(server).await;
    run(&mut admin, &["CREATE TABLE brief (n INT)"]).await;
    let blocker = block_reads(server).await;
    let proxy = Setup::pool(server, 5).start();
    let client = async || Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let (mut author, mut other) = (client().await, client().await);
    let mut writers = [client().await, client().await, client().await];
    run(&mut author, &["DO 1"]).await;
    let hangs = async || equal(text(&mut admin, HANGS).await, "1");
    eventually("the read", PATIENCE, hangs).await;
    let bodies = ["SET @left = 'mine'", "DO GET_LOCK('brief', 0)", "DO 1"];
    for (writer, body) in writers.iter_mut().zip(bodies) {
        let create = format!("CREATE TRIGGER brief BEFORE INSERT ON brief FOR EACH ROW {body}");
        run(&mut author, &[&create]).await;
        run(writer, &["INSERT INTO brief VALUES (1)"]).await;
        run(&mut author, &["DROP TRIGGER brief"]).await;
    }
    close(blocker).await;
    let [with_variable, with_lock, with_nothing] = &mut writers;
    eventually("the end of the lock's session", PATIENCE, async || {
        let is_free = text(&mut admin, "SELECT IS_FREE_LOCK('brief')").await == "1";
        is_free && with_lock.ping().await.is_err()
    })
    .await;
    assert_eq!(text(&mut other, READ).await, "none");
    assert_eq!(text(with_nothing, READ).await, "none");
    assert_eq!(text(with_variable, READ).await, "mine");
}

async fn a_locked_account_gets_no_pooled_connection(server: u16) {
    let mut admin = direct(server).await;
    let account = [
        "CREATE USER leaver IDENTIFIED BY 'leaver'",
        "GRANT ALL ON demo.* TO leaver",
    ];
    run(&mut admin, &account).await;
    let blocker = block_reads(server).await;
    let setup = Setup {
        users: vec![("leaver".into(), "leaver".into())],
        ..Setup::sharing(server)
    };
    let proxy = setup.start();
    let is_served = async || {
        let mut client = Conn::new(proxy.quiet_options("leaver")).await.unwrap();
        match client.query_drop("SELECT 1").await {
            Err(mysql_async::Error::Server(error)) if error.code == 4151 => false,
            outcome => outcome.map(|()| true).unwrap(),
        }
    };
    assert!(is_served().await);
    run(&mut admin, &["ALTER USER leaver ACCOUNT LOCK"]).await;
    eventually("the refusal", PATIENCE, async || !is_served().await).await;
    close(blocker).await;
}

fn only_the_verdict_ends_a_session_whose_connection_is_gone(server: u16) {
    let mut setup = Setup::pool(server, 2);
    setup.variables.connect_timeout_server_max = Duration::from_secs(4);
    let proxy = setup.start();
    block_on(async {
        let mut admin = direct(server).await;
        run(&mut admin, &[ANEW[4], REMEMBERS]).await;
        let mut blocker = block_reads(server).await;
        let mut writer = Conn::new(proxy.quiet_options("demo")).await.unwrap();
        let mut reader = Conn::new(proxy.quiet_options("demo")).await.unwrap();
        run(&mut writer, &["INSERT INTO t (v) VALUES ('mine')"]).await;
        for client in [&mut writer, &mut reader] {
            let id = own_id(client).await;
            run(&mut admin, &[&format!("KILL {id}")]).await;
            let count =
                format!("SELECT COUNT(*) FROM information_schema.processlist WHERE id = {id}");
            eventually("the end", Polling::every_ms(1, PATIENCE), async || {
                equal(text(&mut admin, &count).await, "0")
            })
            .await;
        }
        assert_eq!(
            proxy.plane.sharing(Protocol::Mysql)[0].verdict,
            "never read"
        );
        assert_eq!(error(&mut writer, "SELECT @all").await, 9001);
        assert_eq!(proxy.plane.client_errors(Protocol::Mysql).outages.count, 1);
        assert_eq!(text(&mut reader, "SELECT COUNT(*) FROM t").await, "1");

        // More clients write than there are connections, and each gets a clean one.
        run(&mut admin, &["CREATE TABLE visits (n INT)"]).await;
        let mut visitors = Vec::new();
        for _ in 0..4 {
            let mut visitor = Conn::new(proxy.quiet_options("demo")).await.unwrap();
            run(&mut visitor, &["INSERT INTO visits VALUES (1)"]).await;
            visitors.push(visitor);
        }

        // The connection is lost during a read, which would run again on another. The read has no
        // FROM, because before the first verdict any table may be a view that writes.
        run(&mut reader, &["INSERT INTO t (v) VALUES ('mine')"]).await;
        let id = own_id(&mut reader).await;
        let take_server_away = async {
            let waits = format!(
                "SELECT COUNT(*) FROM information_schema.processlist \
                 WHERE id = {id} AND state = 'User sleep'"
            );
            eventually("the read", Polling::every_ms(1, PATIENCE), async || {
                equal(text(&mut admin, &waits).await, "1")
            })
            .await;
            let set_status = |status| {
                change_servers(&proxy.plane, Protocol::Mysql, |server| Server {
                    status,
                    ..server
                })
            };
            set_status(ServerStatus::OfflineHard);
            eventually("the loss", Polling::every_ms(1, PATIENCE), async || {
                proxy.plane.stats().pool.iter().all(|row| row.used == 0)
            })
            .await;
            set_status(ServerStatus::Online);
            run(&mut blocker, &["UNLOCK TABLES"]).await;
        };
        let read = error(&mut reader, "SELECT SLEEP(60)");
        let mut code = tokio::join!(read, take_server_away).0;
        // The verdict may take longer than a statement waits for it.
        while code == 9001 {
            code = error(&mut reader, "SELECT COUNT(*) FROM t").await;
        }
        assert_eq!(code, 1053);
        assert_eq!(error(&mut writer, "SELECT @all").await, 1053);
        for visitor in &mut visitors {
            assert_eq!(text(visitor, "SELECT COUNT(*) FROM visits").await, "4");
        }
    });
}

/// The first verdict names the variable that a trigger has left, which then follows its client.
async fn the_first_statements_come_before_any_server(proxy: &Proxy, server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &ANEW).await;
    let procedure = "CREATE PROCEDURE clean() BEGIN DECLARE n INT; SET n = 1; END";
    run(&mut admin, &[REMEMBERS, procedure]).await;
    let mut writer = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let mut caller = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let set_status = |status| {
        change_servers(&proxy.plane, Protocol::Mysql, |server| Server {
            status,
            ..server
        });
    };
    set_status(ServerStatus::OfflineHard);
    let polling = Polling::every_ms(1, PATIENCE);
    let open = async {
        eventually("the failed read", polling, async || {
            let rows = proxy.plane.sharing(Protocol::Mysql);
            (rows.iter()).any(|row| row.verdict == "never read" && row.problem.is_some())
        })
        .await;
        set_status(ServerStatus::Online);
    };
    tokio::join!(
        run(&mut writer, &["INSERT INTO t (v) VALUES ('mine')"]),
        run(&mut caller, &["CALL clean()"]),
        open
    );
    eventually("both connections to be free", polling, async || {
        let pins = proxy.plane.pins(Protocol::Mysql);
        let pinned: u64 = pins.iter().map(|row| row.sessions).sum();
        let used: u64 = proxy.plane.stats().pool.iter().map(|row| row.used).sum();
        equal((pinned, used), (0, 0))
    })
    .await;
    assert_eq!(text(&mut caller, "SELECT @all IS NULL").await, "1");
    assert_eq!(text(&mut writer, "SELECT @all").await, "mine");
    for client in [writer, caller, admin] {
        close(client).await;
    }
}

/// The client is greeted before the node has reached a server.
async fn a_guessed_sql_mode_hides_no_code(proxy: &Proxy, server: u16) {
    let mut admin = direct(server).await;
    let mut client = Conn::new(proxy.quiet_options("demo")).await.unwrap();
    run(&mut admin, &["SET GLOBAL sql_mode = NO_BACKSLASH_ESCAPES"]).await;
    assert_eq!(
        error(&mut client, r"SELECT 'a\', @secret := 1 -- '").await,
        1105
    );
    run(&mut client, &["SELECT 1"]).await;
    assert_eq!(text(&mut client, r"SELECT 'a\'").await, r"a\");
    run(&mut admin, &["SET GLOBAL sql_mode = DEFAULT"]).await;
    close(client).await;
    close(admin).await;
}

/// The catalog is not read again and again meanwhile.
async fn ddl_that_waits_is_noticed_at_its_end(proxy: &Proxy, server: u16, ddl: &'static str) {
    let mut admin = direct(server).await;
    let mut author = direct(server).await;
    run(&mut admin, &ANEW).await;
    run(&mut admin, &["BEGIN", "SELECT * FROM t"]).await;
    let author = tokio::spawn(async move {
        run(&mut author, &[ddl]).await;
        close(author).await;
    });
    let waiting =
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE LIKE '%metadata lock'";
    while text(&mut admin, waiting).await == "0" {}
    let mut client = proxy.client().await;
    client.query_drop("SELECT 1").await.unwrap();
    // Each read of the catalog begins with SHOW GRANTS.
    let mut reads_after_next_question = async || {
        let asked = Instant::now();
        while row(proxy).age.is_none_or(|age| age >= asked.elapsed()) {
            admin.query_drop("DO SLEEP(0.05)").await.unwrap();
        }
        let sql = "SHOW GLOBAL STATUS LIKE 'Com_show_grants'";
        admin.query_first::<(String, u64), _>(sql).await.unwrap()
    };
    let reads = reads_after_next_question().await;
    assert_eq!(reads_after_next_question().await, reads);
    assert_eq!(row(proxy).verdict, "shared");
    run(&mut admin, &["COMMIT"]).await;
    author.await.unwrap();
    let limit = Instant::now() + PATIENCE;
    while row(proxy).verdict != "kept after a write" {
        assert!(Instant::now() < limit, "{:?}", row(proxy));
        client.query_drop("DO SLEEP(0.05)").await.unwrap();
    }
    close(client).await;
    close(admin).await;
}

/// Continues with the pinning code that `ddl` has added to the table `t`.
async fn temporary_tables_cause_no_read(proxy: &Proxy, server: u16, ddl: &'static str) {
    let mut admin = direct(server).await;
    let mut client = proxy.client().await;
    let log = [
        "SET GLOBAL log_output = 'TABLE'",
        "SET GLOBAL general_log = ON",
    ];
    run(&mut admin, &log).await;
    run(&mut admin, &["CREATE TABLE spare (v TEXT)"]).await;
    run(&mut client, &["SELECT 1"]).await;
    let mut reads_after_next_poll = async || {
        let asked = Instant::now();
        while row(proxy).age.is_none_or(|age| age >= asked.elapsed()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let sql =
            "SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE 'SELECT LOWER(ROUTINE%'";
        text(&mut admin, sql).await
    };
    // The end of a statement that ran during the first read causes another.
    let reads = reads_after_next_poll().await;
    let statements = [
        "DROP TEMPORARY TABLE IF EXISTS u; CREATE TEMPORARY TABLE u (a INT)",
        "ALTER TABLE u ADD b INT",
        "CREATE INDEX i ON u (a)",
        "ALTER TABLE u RENAME TO v",
        "DROP TABLE v",
    ];
    run(&mut client, &statements).await;
    assert_eq!(reads_after_next_poll().await, reads);
    // A real table moves the same counters.
    let mut until_verdict = async |sql: &[&str], verdict| {
        run(&mut admin, sql).await;
        let check = async || equal(row(proxy).verdict, verdict);
        eventually("the verdict", Polling::every_ms(20, PATIENCE), check).await;
    };
    until_verdict(&["DROP TABLE t"], "shared").await;
    until_verdict(
        &["ALTER TABLE spare RENAME TO t", ddl],
        "kept after a write",
    )
    .await;
    close(client).await;
    close(admin).await;
}

fn resets(proxy: &Proxy) -> u64 {
    proxy.plane.stats().sessions(Protocol::Mysql).resets
}

async fn plain_triggers_cost_no_reset(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &ANEW).await;
    let trigger = "CREATE TRIGGER pads BEFORE INSERT ON t FOR EACH ROW \
        BEGIN DECLARE padded TEXT; SET padded = LPAD(NEW.v, 3, '0'); SET NEW.v = padded; END";
    run(&mut admin, &[trigger]).await;
    let proxy = Setup::sharing(server).start();
    let mut clients = [proxy.client().await, proxy.client().await];
    let mut resets_after_round = async || {
        for client in &mut clients {
            run(client, &["INSERT INTO t (v) VALUES ('7')"]).await;
        }
        resets(&proxy)
    };
    // A statement that comes before the first verdict is followed by a reset.
    let is_free = async || resets_after_round().await == resets_after_round().await;
    eventually(
        "a round without a reset",
        Polling::every_ms(20, PATIENCE),
        is_free,
    )
    .await;
    for client in clients.into_iter().chain([admin]) {
        close(client).await;
    }
}

/// MySQL lists no trigger to this account, and MariaDB only their names.
async fn code_that_no_account_sees_reaches_no_other_client(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &ANEW).await;
    let objects = [
        "CREATE USER plain@'%' IDENTIFIED BY 'plain'",
        "GRANT SELECT, INSERT ON demo.* TO plain@'%'",
        "CREATE FUNCTION takes() RETURNS INT NO SQL RETURN GET_LOCK('job', 0)",
        "CREATE VIEW job AS SELECT takes()",
        "CREATE TRIGGER claims BEFORE INSERT ON t FOR EACH ROW DO takes()",
    ];
    run(&mut admin, &objects).await;
    let setup = Setup {
        users: vec![("plain".into(), "plain".into())],
        ..Setup::sharing(server)
    };
    let proxy = setup.start();
    let log_in = async || Conn::new(proxy.quiet_options("plain")).await.unwrap();
    let polling = Polling::every_ms(20, PATIENCE);
    let is_free = "SELECT IS_FREE_LOCK('job')";
    let mut a = log_in().await;
    let mut b = log_in().await;
    eventually("the verdict", polling, async || {
        run(&mut a, &["SELECT v FROM t"]).await;
        !proxy.plane.ungranted_catalogs().is_empty()
    })
    .await;
    let cause = proxy.plane.ungranted_catalogs().remove(0).cause;
    assert!(cause.contains("GRANT TRIGGER, SHOW VIEW"), "{cause}");
    for takes in ["INSERT INTO t (v) VALUES ('a')", "SELECT * FROM job"] {
        run(&mut a, &[takes]).await;
        assert_eq!(text(&mut a, is_free).await, "0", "{takes}");
        assert_eq!(text(&mut b, is_free).await, "1", "{takes}");
    }
    let before = resets(&proxy);
    for client in [&mut a, &mut b] {
        run(client, &["SELECT v FROM t"]).await;
    }
    assert_eq!(resets(&proxy), before, "a read of a table runs no code");
    run(&mut a, &["SELECT * FROM job"]).await;
    a.reset().await.unwrap();
    assert_eq!(text(&mut admin, is_free).await, "1");
    run(&mut a, &["SELECT * FROM job"]).await;
    close(a).await;
    eventually("the end of the lock", polling, async || {
        equal(text(&mut admin, is_free).await, "1")
    })
    .await;
    close(b).await;
    close(admin).await;
}

/// The monitor does not see everything, so each user has a separate catalog.
async fn users_share_four_catalog_connections(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &ANEW).await;
    let names = ["u0", "u1", "u2", "u3", "u4", "u5", "u6"];
    for name in names {
        let create = format!("CREATE USER {name}@'%' IDENTIFIED BY 'secret'");
        let grant = format!("GRANT ALL ON demo.* TO {name}@'%'");
        run(&mut admin, &[&create, &grant]).await;
    }
    let setup = Setup {
        connections: 8,
        users: names.map(|name| (name.into(), "secret".into())).into(),
        ..Setup::sharing(server)
    };
    let proxy = setup.start();
    let mut clients = Vec::new();
    for name in names {
        let login = proxy.login_options(name, "secret");
        let mut client = Conn::new(login).await.unwrap();
        run(&mut client, &["BEGIN", "SELECT * FROM t"]).await;
        clients.push(client);
    }
    let sql = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER LIKE 'u_' OR USER = 'monitor'";
    // The connections of earlier data planes may still be closing.
    let limit = Instant::now() + PATIENCE;
    while text(&mut admin, sql).await.parse::<usize>().unwrap() > names.len() + 4 {
        assert!(Instant::now() < limit, "too many connections");
        admin.query_drop("DO SLEEP(0.05)").await.unwrap();
    }
    for client in clients {
        close(client).await;
    }
    close(admin).await;
}

fn row(proxy: &Proxy) -> SharingRow {
    wait_for("the schema's row", Polling::every_ms(1, PATIENCE), || {
        let mut rows = proxy.plane.sharing(Protocol::Mysql).into_iter();
        rows.find(|row| row.database == "demo")
    })
}

async fn play(port: u16, objects: &[&str], steps: &[&str]) -> (Vec<String>, [Conn; 2]) {
    let mut owner = direct(port).await;
    run(&mut owner, &[&ANEW, objects].concat()).await;
    close(owner).await;
    let mut clients = [direct(port).await, direct(port).await];
    let mut seen = Vec::new();
    for step in steps {
        let client = &mut clients[usize::from(step.starts_with('B'))];
        seen.push(format!("{step}: {}", outcome(client, &step[2..]).await));
    }
    (seen, clients)
}

async fn only_a_grant_makes_an_empty_answer_a_proof(proxy: &Proxy, server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &ANEW).await;
    run(
        &mut admin,
        &[
            "CREATE USER app@'%' IDENTIFIED BY 'app'",
            "GRANT SELECT, INSERT ON demo.* TO app@'%'",
        ],
    )
    .await;
    let login: OptsBuilder = proxy.login_options("app", "app");
    let mut client = Conn::new(login).await.unwrap();
    let mut until_verdict = async |verdict: &str| {
        let limit = Instant::now() + PATIENCE;
        while row(proxy).verdict != verdict {
            assert!(Instant::now() < limit, "not {verdict}: {:?}", row(proxy));
            client.query_drop("SELECT 1").await.unwrap();
        }
    };
    until_verdict("not verified").await;
    let problem = row(proxy).problem.unwrap();
    let (_, grant) = problem.split_once(": ").unwrap();
    run(&mut admin, &[grant]).await;
    until_verdict("shared").await;
    run(&mut admin, &[REMEMBERS]).await;
    until_verdict("kept after a write").await;
    assert_eq!(
        row(proxy).objects,
        ["trigger demo.remembers: sets a user variable"]
    );
    assert_eq!(text(&mut client, "SELECT v FROM t").await, "real");
    close(client).await;
    close(admin).await;
}
