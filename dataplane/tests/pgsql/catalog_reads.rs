//! When catalogs are read, on how many connections, and what clients do meanwhile.

use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_config::{Protocol, Server, ServerStatus, Variables};
use quorumsql_harness::depth;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use quorumsql_harness::wire::pgsql::{run_unnamed, sync};
use tokio_postgres::Client;

use crate::stored_code::row;
use crate::support::{
    POLLING, Plane, READER, Setup, config_at, connect, directly, one, quick, run, sqlstate, told,
    try_run,
};

const TABLES: &str = "CREATE TABLE docs (tenant text); CREATE TABLE visits (v int);
    CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM set_config('app.last', new.tenant, false); RETURN new; END $$";
const TRIGGER: &str =
    "CREATE TRIGGER remembers BEFORE INSERT ON docs FOR EACH ROW EXECUTE FUNCTION remember()";
const LAST: &str = "SELECT current_setting('app.last', true)";
const READERS: &str = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'monitor'";

fn start() -> Postgres {
    let server = Postgres::start(&[]);
    directly(&server, "ALTER ROLE demo SUPERUSER");
    directly(&server, TABLES);
    server
}

async fn client_of(port: u16, database: &str) -> Client {
    connect(config_at(port).dbname(database)).await.unwrap()
}

/// Makes the reads of a database's catalog hang, until the returned client is dropped.
async fn block_reads(server: &Postgres, database: &str) -> Client {
    let blocker = client_of(server.port, database).await;
    run(&blocker, "BEGIN; LOCK pg_catalog.pg_policy").await;
    blocker
}

/// A pool of two whose statements outwait a late verdict. A failed read is repeated only after 2 s,
/// and on a slow machine the reads use up their budget.
fn patient_pool(server: &Postgres) -> Plane {
    let variables = Variables {
        connect_timeout_server_max: PATIENCE,
        ..quick()
    };
    Setup::writer(server, 2).variables(variables).start()
}

fn pinned(plane: &Plane) -> u64 {
    let pins = plane.plane.pins(Protocol::Pgsql);
    pins.iter().map(|row| row.sessions).sum()
}

#[test]
async fn after_ddl_a_connection_stays_with_its_client_until_the_verdict() {
    let server = start();
    let rule = RuleRow {
        rule_id: 1,
        match_pattern: Some("harmless".into()),
        multiplex: Some(Multiplex::AssumeStateless),
        apply: true,
        ..RuleRow::default()
    };
    let setup = Setup::writer(&server, 4).reader(&server, 4);
    let plane = setup.rule(rule).start();
    let (author, a, b) = tokio::join!(plane.client(), plane.client(), plane.client());
    let blocker = block_reads(&server, "demo").await;

    for sql in [
        "CREATE TEMP TABLE t (a int); CREATE INDEX ON t (a)",
        "DROP TABLE t",
    ] {
        run(&author, sql).await;
    }
    run(&a, "SELECT 1").await;
    plane.await_used(0, "temporary objects hold nothing").await;

    run(&author, TRIGGER).await;
    run(&a, "INSERT INTO docs VALUES ('a')").await;
    let on_reader = format!("/* hostgroup={} */ {LAST}", READER.0);
    assert_eq!(one(&b, LAST).await, "NULL");
    assert_eq!(one(&a, &on_reader).await, "a");
    assert_eq!(pinned(&plane), 0);

    // All three clients are idle when the verdict comes.
    drop(blocker);
    plane.await_used(0, "the setting follows the writer").await;
    assert_eq!(one(&b, LAST).await, "NULL");
    assert_eq!(one(&a, &on_reader).await, "a");
    drop(a);

    // A harmless verdict returns the connections to the pool, also that of a client that has left.
    plane.await_used(0, "the writer has left").await;
    let blocker = block_reads(&server, "demo").await;
    run(&b, "CREATE DOMAIN age AS int").await;
    run(&author, "SELECT 1").await;
    drop(author);
    let opened = plane.opened();
    assert_eq!(plane.used(), 2);
    drop(blocker);
    plane.await_used(0, "both are released").await;
    let other = plane.client().await;
    for client in [&b, &other] {
        run(client, "BEGIN; SELECT 1").await;
    }
    assert_eq!(plane.opened(), opened);
    for client in [&b, &other] {
        run(client, "COMMIT").await;
    }

    // The node has found the function missing, so callers do not wait for a catalog check.
    let block = "DO $$ BEGIN PERFORM locks(1); END $$";
    assert!(b.simple_query(block).await.is_err());
    let caller = plane.client().await;
    let mut raw = plane.raw_client().await;
    plane.await_used(0, "the block is cleared").await;
    let blocker = block_reads(&server, "demo").await;
    let create = "CREATE FUNCTION locks(n int) RETURNS void LANGUAGE sql
        AS 'SELECT pg_advisory_lock(n)'";
    run(&other, create).await;
    drop(other);
    run(&b, block).await;
    run(&caller, "SELECT locks(2)").await;
    raw.send(&[
        run_unnamed("SELECT 1 AS harmless"),
        run_unnamed("SELECT locks(3)"),
        sync(),
    ])
    .await;
    let _seen = raw.tags().await;
    drop(blocker);
    eventually("the callers are pinned", POLLING, async || {
        equal((plane.used(), pinned(&plane)), (3, 3))
    })
    .await;
    // The block's lock ends with its session.
    drop(b);
    let direct = client_of(server.port, "demo").await;
    run(&direct, "SET lock_timeout = '1min'").await;
    run(&direct, "SELECT pg_advisory_lock(1)").await;

    // A session that was pinned while idle sends nothing to a server that is out of service.
    plane.set_status(ServerStatus::OfflineHard);
    let insert = "INSERT INTO visits VALUES (1)";
    assert!(caller.simple_query(insert).await.is_err());
    assert_eq!(one(&direct, "SELECT count(*) FROM visits").await, "0");
}

#[test]
async fn a_function_that_was_called_before_it_existed_leaves_nothing_to_later_clients() {
    let server = start();
    let plane = Setup::writer(&server, 1).start();
    let (early, later) = tokio::join!(plane.client(), plane.client());
    assert_eq!(sqlstate(&early, "SELECT enter()").await, "42883");
    plane.await_used(0, "the function is found missing").await;
    let create = "CREATE FUNCTION enter() RETURNS text RETURN set_config('app.last', 'a', false)";
    directly(&server, create);
    run(&early, "SELECT enter()").await;
    drop(early);
    eventually("the function is seen", PATIENCE, async || {
        run(&later, "SELECT 1").await;
        row(&plane).routines.concat().contains("enter")
    })
    .await;
    assert_eq!(one(&later, LAST).await, "NULL");
}

#[test]
async fn code_that_is_dropped_before_it_is_read_leaves_its_state_to_its_client_alone() {
    let server = start();
    let plane = Setup::writer(&server, 2).start();
    let author = plane.client().await;
    for removal in ["DROP TRIGGER remembers ON docs", "DROP TABLE docs"] {
        let writer = plane.client().await;
        let blocker = block_reads(&server, "demo").await;
        run(&author, TRIGGER).await;
        run(&writer, "INSERT INTO docs VALUES ('mine')").await;
        run(&author, removal).await;
        drop(blocker);
        plane.await_used(0, "the verdict").await;
        assert_eq!(one(&writer, LAST).await, "mine", "{removal}");
        let others = join_all((0..2).map(|_| plane.client())).await;
        for other in &others {
            run(other, "BEGIN").await;
            assert_eq!(one(other, LAST).await, "NULL", "{removal}");
        }
    }
}

#[test]
async fn without_a_current_verdict_no_state_passes_to_another_client() {
    let server = start();
    directly(&server, TRIGGER);
    directly(&server, "CREATE FUNCTION one() RETURNS int RETURN 1");
    step!(the_first_statement_comes_before_any_server(&server).await);
    step!(nobody_waits_for_the_first_read(&server).await);
    step!(a_client_that_has_left_keeps_no_connection_for_a_late_verdict(&server).await);
    step!(without_a_writer_a_read_outwaits_a_slow_verdict(&server).await);
    step!(the_first_read_fails(&server).await);
    step!(a_client_is_told_of_lost_state(&server).await);
    step!(a_connection_with_visible_state_stays(&server).await);
    step!(dynamic_sql_is_checked_after_the_first_verdict(&server).await);
    step!(a_connection_is_lost_in_a_read(&server).await);
    directly(&server, "DROP TRIGGER remembers ON docs");
    step!(a_poll_hangs(&server).await);
}

/// As just after a setup, when the monitor has not yet placed the servers.
async fn the_first_statement_comes_before_any_server(server: &Postgres) {
    let plane = Setup::writer(server, 4).reader(server, 4).start();
    plane.set_status(ServerStatus::OfflineHard);
    let open = async {
        eventually("the failed read", POLLING, async || {
            let rows = plane.plane.sharing(Protocol::Pgsql);
            (rows.iter()).any(|row| row.verdict == "never read" && row.problem.is_some())
        })
        .await;
        plane.set_status(ServerStatus::Online);
    };
    let (writer, other, ()) = tokio::join!(plane.client(), plane.client(), open);
    run(&writer, "INSERT INTO docs VALUES ('mine')").await;
    assert_eq!(one(&other, LAST).await, "NULL");
    let on_reader = format!("/* hostgroup={} */ {LAST}", READER.0);
    assert_eq!(one(&writer, &on_reader).await, "mine");
}

/// A row names a problem as soon as a reader is so late that nobody would wait for it any more.
async fn nobody_waits_for_the_first_read(server: &Postgres) {
    let _blocker = block_reads(server, "demo").await;
    eventually("clients that are served first", PATIENCE, async || {
        let plane = Setup::writer(server, 2).start();
        let writer = client_of(plane.port, "demo").await;
        run(&writer, "INSERT INTO docs VALUES ('mine')").await;
        let other = client_of(plane.port, "demo").await;
        assert_eq!(one(&other, LAST).await, "NULL");
        assert_eq!(one(&writer, LAST).await, "mine");
        let row = row(&plane);
        equal((row.verdict, row.problem), ("never read", None))
    })
    .await;
}

/// The connection would make a `DROP DATABASE` fail.
async fn a_client_that_has_left_keeps_no_connection_for_a_late_verdict(server: &Postgres) {
    const LEFT: &str = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'INSERT%leaver%'";
    let _blocker = block_reads(server, "demo").await;
    let plane = Setup::writer(server, 2).start();
    let leaver = client_of(plane.port, "demo").await;
    run(&leaver, "INSERT INTO docs VALUES ('leaver')").await;
    assert_eq!(directly(server, LEFT), "1");
    drop(leaver);
    let has_ended = async || equal(directly(server, LEFT), "0");
    eventually("the connection's end", POLLING, has_ended).await;
}

async fn without_a_writer_a_read_outwaits_a_slow_verdict(server: &Postgres) {
    const SLOW: &str = "SELECT count(*) > 0 FROM pg_locks \
        WHERE NOT granted AND waitstart < clock_timestamp() - interval '0.3 s'";
    let read = format!("/* hostgroup={} */ SELECT FROM docs", READER.0);
    // On a busy machine, the verdict may also outlast the longer wait.
    eventually("a read on the replica", PATIENCE, async || {
        let blocker = block_reads(server, "demo").await;
        let plane = Setup::writer(server, 2).reader(server, 2).start();
        let client = client_of(plane.port, "demo").await;
        plane.change_servers(|server| match server.hostgroup {
            READER => server,
            _ => Server {
                status: ServerStatus::OfflineHard,
                ..server
            },
        });
        let unblock = async {
            eventually("a slow read", POLLING, async || {
                equal(directly(server, SLOW), "t")
            })
            .await;
            drop(blocker);
        };
        tokio::join!(try_run(&client, &read), unblock).0
    })
    .await;
}

async fn the_first_read_fails(server: &Postgres) {
    let blocker = block_reads(server, "demo").await;
    directly(server, "ALTER DATABASE demo SET lock_timeout = 10");
    let plane = Setup::writer(server, 3).start();
    let (writer, caller, other) = tokio::join!(plane.client(), plane.client(), plane.client());
    run(&writer, "INSERT INTO docs VALUES ('mine')").await;
    run(&caller, "SELECT one()").await;
    run(&caller, "DO $$ BEGIN EXECUTE 'SELECT ' || 1; END $$").await;
    assert_eq!(one(&other, LAST).await, "NULL");
    assert_eq!(row(&plane).verdict, "never read");
    eventually("all are held, and none is pinned", POLLING, async || {
        equal((plane.used(), pinned(&plane)), (3, 0))
    })
    .await;
    eventually("the cause", POLLING, async || {
        let unread = plane.plane.unread_catalogs();
        unread.iter().any(|it| it.cause.contains("lock timeout"))
    })
    .await;

    drop(blocker);
    plane.await_used(0, "the setting follows the writer").await;
    assert_eq!(one(&other, LAST).await, "NULL");
    assert_eq!(one(&writer, LAST).await, "mine");
    assert!(plane.plane.unread_catalogs().is_empty());
    directly(server, "ALTER DATABASE demo RESET lock_timeout");
}

/// Each client takes the place of the only connection from the previous one.
async fn a_client_is_told_of_lost_state(server: &Postgres) {
    let blocker = block_reads(server, "demo").await;
    let variables = Variables {
        connect_timeout_server_max: Duration::from_secs(4),
        ..Variables::default()
    };
    let plane = Setup::writer(server, 1).variables(variables).start();
    let (loser, harmless, reader) = tokio::join!(plane.client(), plane.client(), plane.client());
    run(&loser, "INSERT INTO docs VALUES ('mine')").await;
    assert_eq!(one(&loser, LAST).await, "mine");
    assert_eq!(one(&reader, LAST).await, "NULL");
    run(&harmless, "INSERT INTO visits VALUES (1)").await;
    assert_eq!(one(&reader, LAST).await, "NULL");
    let refusals = tokio::join!(
        sqlstate(&loser, LAST),
        sqlstate(&harmless, "INSERT INTO visits VALUES (2)")
    );
    assert_eq!(refusals, ("55P03".into(), "55P03".into()));
    assert_eq!(plane.plane.client_errors(Protocol::Pgsql).outages.count, 2);

    drop(blocker);
    plane.await_used(0, "the verdict").await;
    assert_eq!(sqlstate(&loser, LAST).await, "57P01");
    assert_eq!(one(&harmless, "SELECT max(v) FROM visits").await, "1");
}

/// A default takes a lock. The other client gets the place of the connection that has none.
async fn a_connection_with_visible_state_stays(server: &Postgres) {
    directly(
        server,
        "CREATE TABLE jobs (taken bool DEFAULT pg_try_advisory_lock(9))",
    );
    let blocker = block_reads(server, "demo").await;
    let plane = Setup::writer(server, 2).start();
    let (locker, first, second) = tokio::join!(plane.client(), plane.client(), plane.client());
    run(&locker, "INSERT INTO jobs DEFAULT VALUES").await;
    for client in [&first, &second, &first, &second] {
        run(client, "SELECT 1").await;
    }
    drop(blocker);
    assert_eq!(one(&locker, "SELECT pg_advisory_unlock(9)").await, "t");
}

async fn dynamic_sql_is_checked_after_the_first_verdict(server: &Postgres) {
    const FUNCTION: &str = "CREATE FUNCTION runs(n int) RETURNS void LANGUAGE plpgsql
        AS $$ BEGIN EXECUTE 'SELECT ' || reverse('(kcol_yrosivda_gp') || '7) WHERE 0 < ' || n; END $$";
    const LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
    directly(server, FUNCTION);
    let blocker = block_reads(server, "demo").await;
    let plane = Setup::writer(server, 3).start();
    let (locker, clean, writer) = tokio::join!(plane.client(), plane.client(), plane.client());
    run(&locker, "SELECT runs(1)").await;
    run(&clean, "SELECT runs(0)").await;
    run(&writer, "INSERT INTO docs VALUES ('mine')").await;
    run(&writer, "DO $$ BEGIN EXECUTE 'SELECT ' || 1; END $$").await;
    assert_eq!(row(&plane).verdict, "never read");

    drop(blocker);
    eventually("only the lock pins", POLLING, async || {
        equal((plane.used(), pinned(&plane)), (1, 1))
    })
    .await;
    assert_eq!(directly(server, LOCKS), "1");
    assert_eq!(one(&locker, "SELECT pg_advisory_unlock(7)").await, "t");
    assert_eq!(one(&writer, LAST).await, "mine");
    assert_eq!(one(&clean, LAST).await, "NULL");
}

/// The read would run again, on a connection without the trigger's setting. It has no FROM, because
/// before the first verdict any table may be a view that writes.
async fn a_connection_is_lost_in_a_read(server: &Postgres) {
    let blocker = block_reads(server, "demo").await;
    let locker = client_of(server.port, "demo").await;
    run(&locker, "BEGIN; LOCK visits").await;
    let plane = patient_pool(server);
    let client = plane.client().await;
    run(&client, "INSERT INTO docs VALUES ('mine')").await;
    let take_server_away = async {
        let waits =
            "SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = 'visits'::regclass";
        eventually("the read", POLLING, async || {
            one(&locker, waits).await == "1"
        })
        .await;
        plane.set_status(ServerStatus::OfflineHard);
        plane.await_used(0, "the loss").await;
        plane.set_status(ServerStatus::Online);
        run(&locker, "COMMIT").await;
        drop(blocker);
    };
    let read = sqlstate(&client, "SELECT pg_relation_size('visits')");
    assert_eq!(tokio::join!(read, take_server_away).0, "57P01");
}

async fn a_poll_hangs(server: &Postgres) {
    directly(server, "CREATE ROLE leaver LOGIN PASSWORD 'demo'");
    let plane = Setup::writer(server, 4).user("leaver", "demo").start();
    let (writer, other) = tokio::join!(plane.client(), plane.client());
    let mut leaver = plane.config();
    leaver.user("leaver");
    run(&connect(&leaver).await.unwrap(), "SELECT 1").await;
    eventually("the first verdict", PATIENCE, async || {
        run(&writer, "SELECT 1").await;
        row(&plane).verdict != "never read"
    })
    .await;
    let _blocker = block_reads(server, "demo").await;
    directly(server, TRIGGER);
    // Only a verdict that is in use becomes outdated.
    eventually("the verdict to be outdated", PATIENCE, async || {
        run(&writer, "SELECT 1").await;
        row(&plane).verdict == "outdated"
    })
    .await;
    run(&writer, "INSERT INTO docs VALUES ('mine')").await;
    assert_eq!(one(&other, LAST).await, "NULL");

    // A full server admits no login that could stand in for the poll, so the pooled one must do.
    directly(server, "ALTER ROLE leaver CONNECTION LIMIT 0");
    run(&connect(&leaver).await.unwrap(), "SELECT 1").await;

    // No poll shows this change, so a new session's own login must.
    directly(server, "ALTER ROLE leaver NOLOGIN CONNECTION LIMIT -1");
    eventually("the refusal", PATIENCE, async || {
        let refusal = connect(&leaver).await.err();
        equal(refusal.map(|error| told(&error).0), Some("28000".into()))
    })
    .await;
}

#[test]
async fn a_small_pool_serves_all_clients_during_endless_ddl_and_a_hanging_read() {
    let server = start();
    let plane = patient_pool(&server);
    let author = plane.client().await;
    let clients = join_all((0..5).map(|_| plane.client())).await;
    let endless = async {
        loop {
            run(&author, "CREATE DOMAIN brief AS int; DROP DOMAIN brief").await;
        }
    };
    let busy = async {
        loop {
            run(&clients[0], "INSERT INTO visits VALUES (0)").await;
        }
    };
    let visit = async |client| {
        for _ in 0..5 {
            run(client, "INSERT INTO visits VALUES (1)").await;
        }
    };
    tokio::select! {
        _ = join_all(clients[1..].iter().map(visit)) => {}
        () = endless => {}
        () = busy => {}
    }

    run(&author, "SELECT 1").await;
    plane.await_used(0, "all is cleared").await;
    let _blocker = block_reads(&server, "demo").await;
    run(&author, TRIGGER).await;
    for client in &clients[1..] {
        // A reset leaves the name, which no verdict has shown yet.
        assert!(["NULL", ""].contains(&one(client, LAST).await.as_str()));
        run(client, "INSERT INTO docs VALUES ('mine')").await;
    }
}

#[test]
async fn many_databases_share_four_catalog_connections() {
    let server = start();
    let names: Vec<_> = (0..depth(8, 1000)).map(|at| format!("t{at}")).collect();
    let root = client_of(server.port, "postgres").await;
    for name in &names {
        let sql = format!("CREATE DATABASE {name} TEMPLATE demo STRATEGY FILE_COPY");
        run(&root, &sql).await;
    }
    let plane = Setup::writer(&server, 10).reader(&server, 10).start_on(2);
    // Among so many databases, only the catalogs that somebody needs are read at once.
    let needs_verdict = format!("/* hostgroup={} */ SELECT 1", READER.0);
    let (tenant, others) = names.split_first().unwrap();
    let (a, b) = tokio::join!(client_of(plane.port, tenant), client_of(plane.port, tenant));
    run(&a, &needs_verdict).await;
    for name in others {
        run(&client_of(plane.port, name).await, &needs_verdict).await;
        assert!(one(&root, READERS).await.parse::<u32>().unwrap() <= 4);
    }
    eventually("all verdicts", PATIENCE, async || {
        let rows = plane.plane.sharing(Protocol::Pgsql);
        let shared = rows.iter().filter(|row| row.verdict == "shared");
        equal(shared.count(), names.len())
    })
    .await;

    // More databases hang than there are connections.
    let mut blockers = Vec::new();
    for name in &others[..5] {
        blockers.push(block_reads(&server, name).await);
        let author = client_of(plane.port, name).await;
        run(&author, "CREATE DOMAIN age AS int").await;
        run(&author, &needs_verdict).await;
    }

    // The first tenant has lost the catalog connection, and is not polled while idle. State that
    // the tenant's client leaves before the node knows of the trigger must reach no later client.
    let row = || plane.plane.sharing(Protocol::Pgsql).remove(0);
    eventually("a current verdict", PATIENCE, async || {
        run(&a, &needs_verdict).await;
        row().age.unwrap().as_secs() < 2
    })
    .await;
    run(&client_of(server.port, tenant).await, TRIGGER).await;
    run(&a, "INSERT INTO docs VALUES ('a')").await;
    while row().objects.is_empty() && row().age.unwrap().as_secs() < 5 {
        run(&root, "SELECT pg_sleep(0.1)").await;
    }
    let blocker = block_reads(&server, tenant).await;
    assert_eq!(one(&b, LAST).await, "NULL");
    drop(blocker);
    eventually("the trigger is seen", PATIENCE, async || {
        run(&b, &needs_verdict).await;
        !row().objects.is_empty()
    })
    .await;
}
