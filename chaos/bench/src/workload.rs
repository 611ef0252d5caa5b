//! Workload control in front of PostgreSQL: a noisy tenant, and adaptive concurrency. Each is
//! measured with and without its rows, in turns.

use std::iter::{once, repeat_n};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use mysql_async::Conn;
use quorumsql_harness::admin;
use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::servers::{HaProxy, Postgres};
use tokio::task::JoinSet;
use tokio_postgres::Client;

use super::compare;
use super::generator::Done;
use super::pass::Pass;
use super::report::{Table, figure, median};
use super::rig::{HAPROXY, Role, wanted};
use super::rounds::{Limits, Rounds};

const SCHEMA: &str = "CREATE ROLE noisy LOGIN PASSWORD 'noisy' IN ROLE demo; SET ROLE demo; \
    CREATE TABLE accounts AS SELECT id, id % 100 AS balance FROM generate_series(1, 10000) id; \
    ALTER TABLE accounts ADD PRIMARY KEY (id); ANALYZE";
const RANGE: &str = "SELECT sum(balance) FROM accounts WHERE id < 4000";

/// Clients that send one statement over and over.
#[derive(Clone, Copy)]
struct Crowd {
    user: &'static str,
    clients: usize,
    sql: &'static str,
}

/// A row of a table. The measured crowd comes first.
struct Case<'a> {
    name: &'static str,
    address: &'a str,
    crowds: &'a [Crowd],
    /// The text after `INSERT INTO workload_`, for each row.
    rows: &'a [&'a str],
}

pub(crate) async fn run(limits: Limits) -> anyhow::Result<()> {
    let postgres = Postgres::start(&["max_connections=900"]);
    let _quiet = postgres.root("demo", SCHEMA);
    let demo = Demo::start(1, &["--pgsql", &postgres.address()]);
    let node = format!("{}:6133", demo.host(1));
    let mut admin = admin::connect(&demo.host(1)).await?;
    let user = "INSERT INTO pgsql_users (username, password, default_hostgroup) VALUES ('noisy', 'noisy', 10)";
    let rules = "DELETE FROM pgsql_query_rules";
    execute(
        &mut admin,
        &[user, rules, "LOAD ALL TO RUNTIME FORCE"].map(String::from),
    )
    .await?;
    let crowd = |user, clients, sql| Crowd { user, clients, sql };
    let case = |name, crowds, rows| Case {
        name,
        address: &node,
        crowds,
        rows,
    };

    let quiet = crowd("demo", 4, RANGE);
    let fair = [quiet, crowd("noisy", 4, RANGE)];
    let noisy = [quiet, crowd("noisy", 40, RANGE)];
    let tenants = [
        "tenants (protocol, username, tenant) VALUES ('pgsql', 'demo', 'a'), ('pgsql', 'noisy', 'b')",
        "limits (protocol, max_concurrency) VALUES ('pgsql', 4)",
    ];
    let cases = [
        case("beside 4, tenants", &fair, &tenants),
        case("beside 4", &fair, &[]),
        case("beside 40", &noisy, &[]),
        case("beside 40, tenants", &noisy, &tenants),
    ];
    compare(
        "A tenant of 4 clients beside another",
        &mut admin,
        &cases,
        limits,
    )
    .await?;

    let haproxy = wanted("haproxy", HAPROXY).then(|| HaProxy::start(&postgres.address()));
    let peer = haproxy
        .as_ref()
        .map(|peer| format!("127.0.0.1:{}", peer.port));
    let many = [crowd("demo", 256, RANGE)];
    let peer = peer.as_deref().map(|address| Case {
        address,
        ..case(HAPROXY, &many, &[])
    });
    let own = [
        case("node", &many, &[]),
        case(
            "node, adaptive",
            &many,
            &["limits (protocol, hostgroup, adaptive) VALUES ('pgsql', 10, 1)"],
        ),
    ];
    compare(
        "256 clients",
        &mut admin,
        &Vec::from_iter(peer.into_iter().chain(own)),
        limits,
    )
    .await
}

/// Prints the cases in relation to the first.
async fn compare(
    title: &str,
    admin: &mut Conn,
    cases: &[Case<'_>],
    limits: Limits,
) -> anyhow::Result<()> {
    let names: Vec<_> = cases.iter().map(|case| case.name).collect();
    let turn = async |way: usize| measure(admin, &cases[way], limits.seconds).await;
    compare_turns(title, &names, limits, turn).await
}

/// Prints the ways in relation to the first. `measure` returns the results of the measured clients
/// and of the others.
pub(super) async fn compare_turns(
    title: &str,
    names: &[&'static str],
    limits: Limits,
    mut measure: impl AsyncFnMut(usize) -> anyhow::Result<[Done; 2]>,
) -> anyhow::Result<()> {
    let roles = once(Role::Baseline(None)).chain(repeat_n(Role::Subject(None), names.len()));
    let mut rounds = Rounds::new(limits, names.iter().copied().zip(roles));
    let mut others_rates = vec![Vec::new(); names.len()];
    while let Some(turn) = rounds.next_turn() {
        let [own, others] = measure(turn.way).await.context(names[turn.way])?;
        rounds.record(turn, Pass::unmetered(own));
        others_rates[turn.way].push(others.per_second);
    }
    compare::print(title, &rounds);
    if others_rates.iter().flatten().any(|rate| *rate > 0.0) {
        let mut table = Table::new("Medians of the other clients.", &["way", "q/s"]);
        for (&name, rates) in names.iter().zip(others_rates) {
            table.row(vec![name.into(), figure(median(rates))]);
        }
        println!("{table}");
    }
    Ok(())
}

/// Replaces the workload rows. Each of `rows` is the text after `INSERT INTO workload_`.
pub(super) async fn load_rows(admin: &mut Conn, rows: &[&str]) -> anyhow::Result<()> {
    let empty =
        ["limits", "tenants", "breakers"].map(|table| format!("DELETE FROM workload_{table}"));
    let rows = rows.iter().map(|row| format!("INSERT INTO workload_{row}"));
    let load = ["LOAD WORKLOAD TO RUNTIME FORCE".to_owned()];
    execute(
        admin,
        &Vec::from_iter(empty.into_iter().chain(rows).chain(load)),
    )
    .await?;
    Ok(())
}

/// Returns the results of the first crowd, and the results of the other crowds.
async fn measure(admin: &mut Conn, case: &Case<'_>, seconds: f64) -> anyhow::Result<[Done; 2]> {
    load_rows(admin, case.rows).await?;
    let mut clients = Vec::new();
    for (position, crowd) in case.crowds.iter().enumerate() {
        for _ in 0..crowd.clients {
            let url = format!("postgres://{0}:{0}@{1}/demo", crowd.user, case.address);
            let client = pgsql_login(&url).await?;
            clients.push((position, client, crowd.sql));
        }
    }
    // Pools fill and limits adapt before the time counts.
    let start = Instant::now() + Duration::from_secs(2);
    let end = start + Duration::from_secs_f64(seconds);
    let mut running = JoinSet::new();
    for (position, client, sql) in clients {
        running.spawn(async move { (position, repeat(&client, sql, start, end).await) });
    }
    let mut own = Vec::new();
    let mut others = Vec::new();
    for (position, times) in running.join_all().await {
        if position == 0 { &mut own } else { &mut others }.extend(times?);
    }
    Ok([own, others].map(|times| Done::of(&times, seconds)))
}

/// The milliseconds of the statements that succeed between `start` and `end`.
async fn repeat(
    client: &Client,
    sql: &str,
    start: Instant,
    end: Instant,
) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let sent = Instant::now();
        match client.simple_query(sql).await {
            Ok(_) if (start..end).contains(&Instant::now()) => {
                times.push(sent.elapsed().as_secs_f64() * 1000.0)
            }
            Ok(_) => {}
            Err(error) if error.code().is_some_and(|code| code.code() == "57014") => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(times)
}
