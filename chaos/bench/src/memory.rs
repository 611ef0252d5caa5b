//! The memory of idle clients, and the costs of large results and of rules that do not match.

use std::time::{Duration, Instant};

use quorumsql_harness::admin;
use quorumsql_harness::demo_client::execute;

use super::clients::{connect_over, idle};
use super::compare;
use super::generator::Done;
use super::load::{Load, Query};
use super::pass::{self, Pass, Reading};
use super::report::{Table, figure, fine};
use super::rig::{Protocol, Rig, Role, Way};
use super::rounds::{Limits, Rounds};
use super::usage::{anonymous_rss, settled_rss};

/// Idle connections through each proxy.
const IDLE: usize = 1_000;
/// Clients that work behind the rules.
const ACTIVE: usize = 16;
/// Rules that match nothing.
const RULES: usize = 1_000;

/// Everything of this kind for one protocol.
pub(crate) async fn run(rig: &Rig, limits: Limits) -> anyhow::Result<()> {
    idle_memory(rig).await?;
    big_results(rig, limits).await?;
    if rig.protocol == Protocol::Mysql {
        for node in rig.nodes() {
            rules(node, limits).await?;
        }
    }
    Ok(())
}

/// Resident memory of each proxy with and without idle connections.
pub(crate) async fn idle_memory(rig: &Rig) -> anyhow::Result<()> {
    let tls = rig.ways[0].tls.as_ref().map_or("", |_| " TLS");
    let name = format!("{}{tls}", rig.protocol.title());
    let columns = [
        "way",
        "KiB a client",
        "MiB for 1000",
        "MiB before",
        "of it anonymous",
    ];
    let mut table = Table::new(
        format!("### Memory of {IDLE} idle {name} clients that have run one query"),
        &columns,
    );
    for (way, pid) in rig.proxies() {
        eprintln!("{name}, {IDLE} idle clients through {}", way.name);
        drop(idle(rig.protocol, way, 1).await?);
        let before = settled_rss(pid).await?;
        let anonymous = anonymous_rss(pid)?;
        let clients = idle(rig.protocol, way, IDLE).await?;
        let grown = settled_rss(pid).await? - before;
        drop(clients);
        table.row(vec![
            way.name.into(),
            fine(grown / IDLE as f64),
            figure(grown / IDLE as f64 * 1000.0 / 1024.0),
            figure(before / 1024.0),
            figure(anonymous / 1024.0),
        ]);
    }
    println!("{table}");
    Ok(())
}

/// A result of 10 MB, again and again, by one client.
async fn big_results(rig: &Rig, limits: Limits) -> anyhow::Result<()> {
    let name = rig.protocol.title();
    let sql = match rig.protocol {
        // seq_… is MariaDB's sequence engine.
        Protocol::Mysql => "SELECT REPEAT('x', 1000) FROM seq_1_to_10000",
        Protocol::Pgsql => "SELECT repeat('x', 1000) FROM generate_series(1, 10000)",
    };
    let ways: Vec<&Way> = rig.proxies().map(|(way, _)| way).collect();
    let mut rounds = compare::rounds(limits, &ways);
    while let Some(turn) = rounds.next_turn() {
        let pass = stream(rig.protocol, ways[turn.way], sql, limits.seconds).await?;
        rounds.record(turn, pass);
    }
    compare::print(&format!("{name} results of 10 MB, one client"), &rounds);
    Ok(())
}

async fn stream(protocol: Protocol, way: &Way, sql: &str, seconds: f64) -> anyhow::Result<Pass> {
    let mut client = connect_over(protocol, way).await?;
    client.read(sql).await?;
    let before = Reading::of(way)?;
    let begin = Instant::now();
    let mut latencies = Vec::new();
    while begin.elapsed() < Duration::from_secs_f64(seconds) {
        let sent = Instant::now();
        client.read(sql).await?;
        latencies.push(sent.elapsed().as_secs_f64() * 1000.0);
    }
    let done = Done::of(&latencies, begin.elapsed().as_secs_f64());
    Ok(Pass::between(&before, &Reading::of(way)?, done))
}

/// Point selects with and without [`RULES`] rules before the one that matches.
async fn rules(node: &Way, limits: Limits) -> anyhow::Result<()> {
    let mut conn = admin::connect(&node.host).await?;
    let rule = |id: usize, pattern: &str, hostgroup: usize| {
        format!(
            "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES ({id}, 1, '{pattern}', {hostgroup}, 1)"
        )
    };
    let mut setup = vec!["DELETE FROM mysql_query_rules".to_owned()];
    setup.extend(
        (1..=RULES).map(|id| rule(id, &format!("^SELECT nothing_{id} FROM table_{id}"), 10)),
    );
    setup.extend([
        rule(RULES + 1, "^SELECT.*FOR UPDATE", 10),
        rule(RULES + 2, "^SELECT", 20),
    ]);
    execute(&mut conn, &setup).await?;

    let load = Load {
        protocol: Protocol::Mysql,
        query: Query::PointSelect,
        prepared: false,
        clients: ACTIVE,
        seconds: limits.seconds,
    };
    let cases = [
        ("rules off", Role::Baseline(None)),
        ("rules on", Role::Subject(None)),
    ];
    let mut rounds = Rounds::new(limits, cases);
    while let Some(turn) = rounds.next_turn() {
        let active = turn.way;
        let switch = [
            format!("UPDATE mysql_query_rules SET active = {active} WHERE rule_id <= {RULES}"),
            "LOAD MYSQL QUERY RULES TO RUNTIME".into(),
        ];
        execute(&mut conn, &switch).await?;
        rounds.record(turn, pass::measure(&load, node, turn.is_first)?);
    }
    let name = node.name;
    let title = format!("{RULES} MySQL rules that do not match, {ACTIVE} clients, {name}");
    compare::print(&title, &rounds);
    Ok(())
}
