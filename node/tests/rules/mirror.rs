//! Mirroring: what is copied and where, the comparison of answers, and copies that never end.

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::servers::{MariaDb, Server};
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

use crate::lab::{HOME, Lab, OTHER, await_hit};
use crate::relay::SlowRelay;

/// A hostgroup without servers.
const EMPTY: u32 = 77;
/// A hostgroup for one server after another.
const TARGET: u32 = 78;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    let mut client = lab.client(1).await;
    for sql in [
        "CREATE TABLE copied (a bigint)",
        "CREATE TABLE shadow (a bigint)",
        "CREATE TABLE before_t (a int, b text)",
        "CREATE TABLE after_t (a int, b text)",
        "INSERT INTO before_t VALUES (1, 'x'), (1, 'y'), (2, 'x'), (3, 'x')",
        "INSERT INTO after_t VALUES (1, 'y'), (1, 'x'), (2, 'z'), (3, 'x'), (3, 'x')",
    ] {
        client.query(sql).await.unwrap();
    }
    await_new_code(lab).await;
    stage!(statements_are_copied_with_their_values(lab).await);
    step!(what_needs_its_session_or_would_write_twice_is_skipped(lab).await);
    step!(a_write_is_copied_only_to_a_server_with_data_of_its_own(lab).await);
    lab.set("mirror_compare", "true").await;
    step!(a_copy_has_every_setting_or_is_skipped(lab).await);
    step!(answers_are_compared(lab).await);
    step!(copies_have_the_settings_and_connections_of_their_own(lab).await);
    lab.set("mirror_compare", "false").await;
    step!(copies_that_hang_are_dropped_and_harm_nobody(lab).await);
    lab.rules(&[]).await;
}

/// A read that has no verdict counts as a write, and so is not copied. The cache shows the verdict.
async fn await_new_code(lab: &Lab) {
    let read = "/* cache_ttl=60000 */ SELECT a FROM before_t";
    await_hit(lab, 1, &mut lab.client(1).await, read).await;
}

async fn counter(lab: &Lab, name: &str) -> u64 {
    lab.counter(1, &format!("Mirror_{name}")).await
}

/// Waits until the copies of what `client` has sent are over, and takes columns of their report.
async fn report(lab: &Lab, client: &mut Client, columns: &str) -> Vec<String> {
    // A copy is queued behind its original's answer, but before the session's next statement.
    client.query("SELECT 0").await.unwrap();
    eventually("the copies", PATIENCE, async || {
        equal(counter(lab, "concurrency").await, 0)
    })
    .await;
    let sql = format!("SELECT {columns} FROM stats_{{p}}_mirror_reset ORDER BY digest_text");
    let rows = lab.admin(1, &sql).await;
    rows.iter().map(|row| row.join(" ")).collect()
}

async fn statements_are_copied_with_their_values(lab: &Lab) {
    lab.rules(&[
        "match_digest = '^INSERT INTO copied', mirror_flagOUT = 9, apply = 1",
        "flagIN = 9, match_pattern = '[(]13[)]', OK_msg = 'no copy', apply = 1",
        &format!(
            "flagIN = 9, match_pattern = 'copied', replace_pattern = 'shadow', \
             destination_hostgroup = {OTHER}, apply = 1"
        ),
    ])
    .await;
    let mut client = lab.client(1).await;
    let insert = client
        .prepare("INSERT INTO copied VALUES (?)")
        .await
        .unwrap();
    for value in [1, 2] {
        client.execute(&insert, &[value]).await.unwrap();
    }
    for (form, value) in [(Form::Text, 3), (Form::Prepared, 4), (Form::Text, 13)] {
        let sql = format!("INSERT INTO copied VALUES ({value})");
        client.values(form, &sql).await;
    }
    let sums = "min(hostgroup), sum(answered), sum(errors), sum(failed), sum(compared)";
    assert_eq!(report(lab, &mut client, sums).await, ["30 4 0 0 0"]);
    assert_eq!(lab.root("SELECT sum(a) FROM copied"), "23");
    assert_eq!(lab.root("SELECT sum(a) FROM shadow"), "10");
    assert_eq!(lab.hostgroups_of(1, "INTO shadow").await, [OTHER]);
    let explained = lab.explain("INSERT INTO copied VALUES (5)").await;
    let step = "a copy for hostgroup 30: INSERT INTO shadow VALUES (5)|its answer is discarded";
    assert!(explained.contains(step), "{explained}");
}

async fn what_needs_its_session_or_would_write_twice_is_skipped(lab: &Lab) {
    lab.rules(&[
        &format!("match_digest = '^UPDATE', mirror_hostgroup = {HOME}, apply = 1"),
        &format!("match_digest = '^(BEGIN|COMMIT|CREATE|DELETE)', mirror_hostgroup = {OTHER}"),
    ])
    .await;
    let mut client = lab.client(1).await;
    let skipped = counter(lab, "skipped").await;
    for form in FORMS {
        client.values(form, "UPDATE shadow SET a = a + 1").await;
    }
    assert!(
        lab.explain("UPDATE shadow SET a = 0")
            .await
            .contains("would run twice")
    );
    client.query("DELETE FROM no_such_table").await.unwrap_err();
    let dropped = lab.pick("", " ON COMMIT DROP");
    for end in [dropped, ""] {
        let create = format!("CREATE TEMPORARY TABLE shadow (a int){end}");
        for sql in ["BEGIN", &create, "DELETE FROM shadow", "COMMIT"] {
            client.query(sql).await.unwrap();
        }
        client = lab.client(1).await;
    }
    assert_eq!(
        report(lab, &mut client, "coalesce(sum(answered), 0)").await,
        ["0"]
    );
    assert_eq!(counter(lab, "skipped").await - skipped, 11);
    assert_eq!(lab.root("SELECT sum(a) FROM shadow"), "18");
}

/// Sends a write in both forms with copies for the server at `port`. Returns how many of those
/// were answered, and the last problem.
async fn copy_writes_to(lab: &Lab, port: u16) -> String {
    let delete = format!("DELETE FROM {{p}}_servers WHERE hostgroup_id = {TARGET}");
    lab.add_server(TARGET, port).await;
    let mut client = lab.client(1).await;
    client.query("DELETE FROM copied").await.unwrap();
    for form in FORMS {
        client.values(form, "INSERT INTO copied VALUES (100)").await;
    }
    let outcome = report(lab, &mut client, "answered, last_problem").await;
    assert_eq!(
        client
            .values(Form::Text, "SELECT count(*) FROM copied")
            .await,
        "2"
    );
    lab.load("SERVERS", &[&delete]).await;
    outcome.concat()
}

async fn a_write_is_copied_only_to_a_server_with_data_of_its_own(lab: &Lab) {
    lab.rules(&[&format!(
        "match_digest = '^INSERT', mirror_hostgroup = {TARGET}"
    )])
    .await;
    let is_skipped = async |port, reason: &str| {
        let expected = format!("0 a write is not copied, because 127.0.0.1:{port} {reason}");
        assert_eq!(copy_writes_to(lab, port).await, expected);
    };
    let alias = SlowRelay::start(lab.server.port()).await;
    for port in [lab.server.port(), alias.port] {
        is_skipped(port, "has the data of the original's server").await;
    }
    match &lab.server {
        Server::Postgres(primary) => {
            let clone = primary.standby();
            is_skipped(clone.port, "is a replica").await;
            clone.promote();
            let _quiet = clone.root("demo", "DELETE FROM copied");
            copy_writes_to(lab, clone.port).await;
            assert_eq!(
                clone.root("demo", "SELECT sum(a) FROM copied").trim(),
                "200"
            );
            let subscribe = format!(
                "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={}' PUBLICATION p \
                 WITH (connect = false)",
                primary.port
            );
            let _quiet = clone.root("demo", &subscribe);
            is_skipped(clone.port, "is a replica").await;
        }
        Server::MariaDb(primary) => {
            // A restored backup has the `server_id` of the original.
            let clone = MariaDb::start(1, &[]);
            let _quiet = clone.root("CREATE TABLE demo.copied (a bigint)");
            copy_writes_to(lab, clone.port).await;
            assert_eq!(clone.root("SELECT sum(a) FROM demo.copied").trim(), "200");
            let follow = format!(
                "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}",
                primary.port
            );
            let _quiet = clone.root(&follow);
            is_skipped(clone.port, "is a replica").await;
        }
        // A second one takes too long to start.
        Server::Mysql9(_) => {}
    }
}

async fn a_copy_has_every_setting_or_is_skipped(lab: &Lab) {
    lab.rules(&[&format!(
        "match_digest = 'AS tenant', mirror_hostgroup = {OTHER}"
    )])
    .await;
    let routines = lab.pick(
        "CREATE PROCEDURE enter() SET time_zone = '+03:00'",
        "CREATE FUNCTION enter() RETURNS text RETURN set_config('app.tenant', 'c', false); \
         CREATE FUNCTION visit() RETURNS text LANGUAGE sql \
         AS $$SELECT set_config('timezone', 'Asia/Tokyo', true)$$",
    );
    lab.client(1).await.query(routines).await.unwrap();
    await_new_code(lab).await;
    let read = lab.pick(
        "SELECT FROM_UNIXTIME(86400) AS tenant",
        "SELECT current_setting('app.tenant', true) AS tenant, to_timestamp(0)::text",
    );
    // The statements before the read, and whether that is copied.
    let cases: &[(&str, bool)] = lab.pick(
        &[
            ("BEGIN; SET time_zone = '+01:00'", true),
            (
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN",
                false,
            ),
            ("CALL enter()", true),
        ],
        &[
            ("BEGIN; SET app.tenant = 'a'", true),
            ("BEGIN ISOLATION LEVEL READ COMMITTED", true),
            ("BEGIN; SET LOCAL app.tenant = 'b'; COMMIT", true),
            ("BEGIN; SET LOCAL app.tenant = 'b'", false),
            ("BEGIN; SELECT set_config('app.tenant', 'b', true)", false),
            ("BEGIN; SELECT visit()", false),
            ("BEGIN ISOLATION LEVEL REPEATABLE READ", false),
            ("SELECT enter()", false),
        ],
    );
    for (before, is_copied) in cases {
        for form in FORMS {
            let mut client = lab.client(1).await;
            for sql in before.split("; ") {
                // MySQL cannot prepare BEGIN.
                client.values(lab.pick(Form::Text, form), sql).await;
            }
            client.values(form, read).await;
            let found = report(lab, &mut client, "compared, errors + checksum_mismatches").await;
            assert_eq!(
                found,
                Vec::from_iter(is_copied.then_some("1 0")),
                "{form:?} {before}"
            );
        }
    }
    let drop = lab.pick("DROP PROCEDURE enter", "DROP FUNCTION enter, visit");
    lab.client(1).await.query(drop).await.unwrap();
    await_new_code(lab).await;
}

async fn answers_are_compared(lab: &Lab) {
    lab.rules(&[
        &format!("match_digest = 'before_t', mirror_flagOUT = 9, mirror_hostgroup = {OTHER}"),
        "flagIN = 9, match_pattern = 'before_t AS gone', replace_pattern = 'gone', apply = 1",
        "flagIN = 9, match_pattern = 'before_t', replace_pattern = 'after_t', apply = 1",
    ])
    .await;
    let mut client = lab.client(1).await;
    let before = counter(lab, "mismatches").await;
    for form in FORMS {
        for sql in [
            "SELECT b AS a_same, repeat(b, 300000) FROM before_t WHERE a = 1",
            "SELECT b AS b_value FROM before_t WHERE a = 2",
            "SELECT b AS c_count FROM before_t WHERE a = 3",
            "SELECT b AS d_error FROM before_t AS gone",
        ] {
            client.values(form, sql).await;
        }
        let fails = "SELECT e.a, (SELECT b FROM before_t) FROM shadow e";
        client.run(form, fails).await.unwrap_err();
    }
    let problem = "SELECT last_problem FROM stats_{p}_mirror WHERE digest_text LIKE '%c_count%'";
    eventually("the difference in words", PATIENCE, async || {
        let text = lab.admin(1, problem).await.concat().concat();
        text.starts_with("original: 1 rows") && text.contains("copy: 2 rows")
    })
    .await;
    let columns = "compared, error_mismatches, row_mismatches, checksum_mismatches, errors, \
                   sum_time_original > 0 AND sum_time_copy > 0";
    assert_eq!(
        report(lab, &mut client, columns).await,
        [
            "2 0 0 0 0 1",
            "2 0 0 2 0 1",
            "2 0 2 0 0 1",
            "2 2 0 0 2 1",
            "2 0 0 0 2 1"
        ]
    );
    assert_eq!(counter(lab, "mismatches").await - before, 6);
}

async fn copies_have_the_settings_and_connections_of_their_own(lab: &Lab) {
    let rule = format!("match_digest = 'AS (zone|id)', mirror_hostgroup = {HOME}");
    lab.rules(&[&rule]).await;
    let mut east = lab.client(1).await;
    let mut plain = lab.client(1).await;
    let set = lab.pick("SET time_zone = '+09:00'", "SET TIME ZONE 'Asia/Tokyo'");
    east.query(set).await.unwrap();
    let zone = lab.pick(
        "SELECT FROM_UNIXTIME(86400) AS zone",
        "SELECT to_timestamp(86400)::text AS zone",
    );
    for form in FORMS {
        assert_ne!(
            east.values(form, zone).await,
            plain.values(form, zone).await
        );
    }
    let columns = "compared, row_mismatches + checksum_mismatches";
    assert_eq!(report(lab, &mut plain, columns).await, ["4 0"]);
    // Were a connection of the pool used, it would be the one that the original has just left.
    let id = lab.pick(
        "SELECT id AS id FROM information_schema.processlist WHERE info LIKE 'SELECT id AS%'",
        "SELECT pid AS id FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pid%'",
    );
    for _ in 0..3 {
        plain.values(Form::Text, id).await;
        assert_eq!(report(lab, &mut plain, columns).await, ["1 1"]);
    }
}

async fn copies_that_hang_are_dropped_and_harm_nobody(lab: &Lab) {
    let sleep = lab.pick("SLEEP(1000)", "pg_sleep(1000)");
    let rules = |timeout: u32| {
        [
            format!("match_digest = 'AS nowhere', mirror_hostgroup = {EMPTY}, apply = 1"),
            "match_digest = 'AS hangs', mirror_flagOUT = 9, apply = 1".into(),
            format!(
                "flagIN = 9, match_pattern = '1', replace_pattern = '{sleep}', timeout = {timeout}"
            ),
        ]
    };
    let mut client = lab.client(1).await;
    lab.rules(&rules(200).each_ref().map(String::as_str)).await;
    for sql in ["SELECT 1 AS hangs", "SELECT 1 AS nowhere"] {
        assert_eq!(client.values(Form::Text, sql).await, "1");
    }
    assert_eq!(
        report(lab, &mut client, "failed, last_problem").await,
        [
            "1 no answer within 200 ms",
            "1 no server of hostgroup 77 is ONLINE"
        ]
    );
    let sleepers = lab.pick(
        "SELECT id FROM information_schema.processlist WHERE info LIKE 'SELECT SLEEP(1000)%'",
        "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep(1000)%'",
    );
    eventually("the end of the copy", PATIENCE, async || {
        lab.root(sleepers).is_empty()
    })
    .await;

    lab.rules(&rules(0).each_ref().map(String::as_str)).await;
    let limits = |running: u32, waiting: u32| {
        [
            format!("SET {{p}}-mirror_max_concurrency = {running}"),
            format!("SET {{p}}-mirror_max_queue_length = {waiting}"),
        ]
    };
    lab.load("VARIABLES", &limits(1, 0).each_ref().map(String::as_str))
        .await;
    for form in FORMS.repeat(10) {
        assert_eq!(client.values(form, "SELECT 1 AS hangs").await, "1");
    }
    client.query("SELECT 0").await.unwrap();
    assert_eq!(counter(lab, "concurrency").await, 1);
    assert_eq!(counter(lab, "dropped").await, 19);
    lab.load(
        "VARIABLES",
        &limits(1, 32_000).each_ref().map(String::as_str),
    )
    .await;
    client.query("SELECT 1 AS nowhere").await.unwrap();
    client.query("SELECT 0").await.unwrap();
    assert_eq!(counter(lab, "queue_length").await, 1);

    eventually("the copy to run", PATIENCE, async || {
        !lab.root(sleepers).is_empty()
    })
    .await;
    let id = lab.root(sleepers);
    lab.root(&lab.pick(
        format!("KILL {id}"),
        format!("SELECT pg_terminate_backend({id})"),
    ));
    assert_eq!(
        report(lab, &mut client, "answered + failed").await,
        ["1", "1"]
    );
    assert_eq!(counter(lab, "queue_length").await, 0);
    lab.load(
        "VARIABLES",
        &limits(16, 32_000).each_ref().map(String::as_str),
    )
    .await;
}
