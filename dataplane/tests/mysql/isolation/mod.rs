//! Every kind of session state, in both orders: what a client sets it reads back as from a direct connection, and another
//! client of the same server connection reads what a fresh direct connection reads.

mod counts;
mod prepared;
mod remains;
mod routines;
mod settings;
mod states;
mod turns;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Row};
use quorumsql_harness::servers::{MariaDb, Mysql9};
use states::Kept::{self, Pinned, Shared};
use states::STATES;

use crate::fixtures::{block_on, mysql_login};
use crate::support::{Proxy, Setup, run, text};

#[test]
fn no_client_of_mariadb_sees_the_state_of_another() {
    let server = MariaDb::start(1, &["--lock-wait-timeout=50"]);
    steps!(any_product(server.port, true));
}

#[test]
fn no_client_of_mysql_9_sees_the_state_of_another() {
    // A reset brings the server's character set, and some builds have another than the clients.
    let server = Mysql9::start(1, &["--character-set-server=utf8mb4"]);
    steps!(any_product(server.port, false));
}

#[has_steps]
fn any_product(server: u16, has_sequences: bool) {
    let mut setup = Setup {
        users: users(),
        ..Setup::sharing(server)
    };
    // A wait for the connection is a failure here.
    setup.variables.connect_timeout_server_max = std::time::Duration::from_millis(700);
    setup.variables.auto_increment_delay_multiplex_timeout = std::time::Duration::from_millis(300);
    let proxy = setup.start();
    block_on(async { steps!(turns::check(server).await) });
    block_on(async { steps!(routines::check(server).await) });
    block_on(async {
        create_objects(server).await;
        step!(states_are_ones_own(&proxy, server).await);
        step!(remains::diagnostics_are_ones_own(&proxy, server).await);
        step!(remains::a_reset_has_ended_what_was_open(&proxy, server).await);
        if has_sequences {
            step!(remains::sequences_are_ones_own(&proxy).await);
        }
        create_ten_rows(server).await;
        step!(counts::check(&proxy).await);
        step!(counts::an_id_beside_a_count_is_right_or_refused(&proxy).await);
    });
    block_on(async {
        step!(prepared::definitions_are_fresh(&proxy, server).await);
        step!(prepared::types_are_ones_own(&proxy, server).await);
    });
    block_on(async { step!(prepared::settings_are_ones_own(&proxy, server).await) });
    block_on(async { steps!(settings::check(&proxy, server).await) });
}

/// The users of these tests. Each password is the user's name.
fn users() -> Vec<(String, String)> {
    ["other"]
        .iter()
        .chain(&settings::USERS)
        .map(|user| ((*user).to_owned(), (*user).to_owned()))
        .collect()
}

async fn create_objects(server: u16) {
    let mut admin = direct(server).await;
    run(
        &mut admin,
        &[
            "CREATE USER other@'%' IDENTIFIED BY 'other'",
            "GRANT SELECT ON demo.* TO other@'%'",
            "CREATE TABLE ids (id INT PRIMARY KEY AUTO_INCREMENT)",
            "CREATE TABLE children (id INT)",
            "CREATE DATABASE other CHARACTER SET latin1",
            "CREATE PROCEDURE counts() BEGIN DECLARE n INT; GET DIAGNOSTICS n = NUMBER; SELECT n; END",
            "CREATE PROCEDURE modes() SET SESSION sql_mode = 'ANSI'",
            "CREATE FUNCTION sets_variable() RETURNS INT NO SQL BEGIN SET @inside = 2; RETURN 1; END",
            "CREATE PROCEDURE changes() BEGIN SET @inside = 1; SET SESSION lock_wait_timeout = 77; END",
        ],
    )
    .await;
}

async fn create_ten_rows(server: u16) {
    let mut admin = direct(server).await;
    let rows = "INSERT INTO ten VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9), (10)";
    run(&mut admin, &["CREATE TABLE ten (a INT)", rows]).await;
    close(admin).await;
}

async fn states_are_ones_own(proxy: &Proxy, server: u16) {
    let mut wrong = Vec::new();
    for (kept, set, read) in STATES {
        for how in [Read::InText, Read::Prepared] {
            let case = format!("{}: {read} {how:?}", set.join("; "));
            if let Err(error) = one(proxy, server, *kept, set, (read, how)).await {
                wrong.push(format!("{case}\n    {error}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} kinds of state:\n{}",
        wrong.len(),
        2 * STATES.len(),
        wrong.join("\n")
    );
}

/// How a statement comes that shows a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Read {
    InText,
    Prepared,
}

async fn read_state(client: &mut Conn, (sql, how): (&str, Read)) -> String {
    let rows = match how {
        Read::InText => client.query::<Row, _>(sql).await,
        Read::Prepared => client.exec::<Row, _, _>(sql, ()).await,
    };
    shown(client, rows)
}

/// Checks one kind of state. A direct connection sees `mine` with the state, and `others` without.
async fn one(
    proxy: &Proxy,
    server: u16,
    kept: Kept,
    set: &[&str],
    read: (&str, Read),
) -> Result<(), String> {
    let mut with = direct(server).await;
    let mut without = direct(server).await;
    let others = read_state(&mut without, read).await;
    let said = outcomes(&mut with, set).await;
    let mine = read_state(&mut with, read).await;
    with.reset().await.map_err(|error| error.to_string())?;
    let anew = read_state(&mut with, read).await;
    close(with).await;
    close(without).await;
    let expect = |who: &str, got: String, want: &str| {
        (got == want)
            .then_some(())
            .ok_or(format!("{who}: {got}\n    direct: {want}"))
    };

    // First the one with the state, then the other.
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    expect("said", outcomes(&mut a, set).await, &said)?;
    expect("own", read_state(&mut a, read).await, &mine)?;
    if kept == Pinned {
        leave(proxy, a, server).await;
        expect(
            "other, after the end",
            read_state(&mut b, read).await,
            &others,
        )?;
    } else {
        expect("other", read_state(&mut b, read).await, &others)?;
        close(a).await;
        expect(
            "other, after the end",
            read_state(&mut b, read).await,
            &others,
        )?;
    }
    close(b).await;

    // First the other, then the one with the state, then both again.
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    expect("other, before", read_state(&mut b, read).await, &others)?;
    // The check's own query may have pinned the other client.
    b.reset().await.map_err(|error| error.to_string())?;
    expect("said, second", outcomes(&mut a, set).await, &said)?;
    if kept == Shared {
        // State that the last statement has left may change when the owner reads the state.
        expect("own, second", read_state(&mut a, read).await, &mine)?;
        expect("other, second", read_state(&mut b, read).await, &others)?;
        close(a).await;
    } else {
        expect("own, second", read_state(&mut a, read).await, &mine)?;
        a.reset().await.map_err(|error| error.to_string())?;
        expect("own, after a reset", read_state(&mut a, read).await, &anew)?;
        leave(proxy, a, server).await;
        expect("other, second", read_state(&mut b, read).await, &others)?;
    }
    close(b).await;
    Ok(())
}

pub(crate) async fn direct(port: u16) -> Conn {
    Conn::new(direct_options(port)).await.unwrap()
}

fn direct_options(port: u16) -> OptsBuilder {
    mysql_login(port, "demo", "demo").db_name(Some("demo"))
}

pub(crate) async fn close(client: Conn) {
    client.disconnect().await.unwrap();
}

/// Waits until the server connection is clean, too: what it had is seen from others until then (`IS_USED_LOCK`).
async fn leave(proxy: &Proxy, client: Conn, server: u16) {
    close(client).await;
    while proxy.plane.stats().pool.iter().any(|row| row.used > 0) {
        tokio::task::yield_now().await;
    }
    let mut watcher = direct(server).await;
    until_free(&mut watcher, "mine").await;
    close(watcher).await;
}

/// A connection that was closed, not reset, has its locks until the server has noticed.
async fn until_free(watcher: &mut Conn, lock: &str) {
    let is_free = format!("SELECT IS_FREE_LOCK('{lock}')");
    while watcher.query_first(&is_free).await.unwrap() != Some(true) {}
}

/// Kills a server connection, and waits until the connection is gone.
pub(crate) async fn kill(admin: &mut Conn, id: &str) {
    run(admin, &[&format!("KILL {id}")]).await;
    let count = format!("SELECT COUNT(*) FROM information_schema.processlist WHERE id = {id}");
    while text(admin, &count).await != "0" {}
}

/// All rows or the error, with the counters of the answer.
pub(crate) async fn outcome(client: &mut Conn, sql: &str) -> String {
    read_state(client, (sql, Read::InText)).await
}

fn shown(client: &Conn, rows: Result<Vec<Row>, mysql_async::Error>) -> String {
    match rows {
        Ok(rows) => {
            let rows: Vec<_> = rows.into_iter().map(Row::unwrap).collect();
            format!(
                "{rows:?} affected {} warnings {}",
                client.affected_rows(),
                client.get_warnings()
            )
        }
        Err(mysql_async::Error::Server(error)) => {
            format!("{} {} {}", error.code, error.state, error.message)
        }
        Err(error) => format!("broken: {error}"),
    }
}

pub(crate) async fn outcomes(client: &mut Conn, statements: &[&str]) -> String {
    let mut all = Vec::new();
    for sql in statements {
        all.push(outcome(client, sql).await);
    }
    all.join("; ")
}
