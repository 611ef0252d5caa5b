//! The costs and gains of rules: the query cache, long lists, and mirroring to a server that never
//! answers. Each case has a separate node, which takes turns with a node that has only the demo's
//! rules.

use std::net::TcpListener;

use anyhow::{Context as _, ensure};
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;

use super::compare;
use super::load::{Load, Query};
use super::rig::{DIRECT, Duty, Field, NODE, Protocol, Rig, Role, Way};
use super::rounds::Limits;

const CLIENTS: usize = 16;
/// The way through the node that has only the demo's rules.
const PLAIN: &str = "plain node";
/// Rows of one INSERT.
const BATCH: usize = 20_000;

/// How one node is configured. `{p}` stands for the protocol.
struct Case {
    name: String,
    query: Query,
    setup: Vec<String>,
    /// Selects a number that stays 0 unless the load has met what was set up.
    proof: &'static str,
}

/// `routes` is the number of fast routes; there are a hundredth as many rules.
pub(crate) async fn run(protocol: Protocol, limits: Limits, routes: usize) -> anyhow::Result<()> {
    let rig = Rig::start(protocol, &Field::without_peers(), Duty::default())?;
    let plain = rig.nodes().last().context("the rig has no node")?;
    let plain = Way {
        name: PLAIN,
        role: Role::Baseline(None),
        ..plain.clone()
    };
    // The listener takes connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let cases = [
        cache(),
        mirror(silent.local_addr()?.port()),
        lists(protocol, routes),
    ];
    let mut outcome = Ok(());
    for case in &cases {
        let measured = measure(&rig, &plain, case, limits).await;
        outcome = outcome.and(measured.with_context(|| case.name.clone()));
    }
    outcome
}

fn cache() -> Case {
    Case {
        name: "cache hits".into(),
        query: Query::FewRows,
        setup: vec!["UPDATE {p}_query_rules SET cache_ttl = 3600000".into()],
        proof: "SELECT Variable_Value FROM stats_{p}_global \
                WHERE Variable_Name = 'Query_Cache_count_GET_OK'",
    }
}

/// Logins there wait for longer than the runs take, and the queue is full after the warm-up.
fn mirror(port: u16) -> Case {
    let server = "INSERT INTO {p}_servers (hostgroup_id, hostname, port)";
    Case {
        name: "mirror never answers".into(),
        query: Query::PointSelect,
        setup: vec![
            // The monitor would take the server out of service, and no copy would wait for it.
            "SET {p}-monitor_enabled = false".into(),
            "SET {p}-connect_timeout_server = 120000".into(),
            "SET {p}-mirror_max_queue_length = 1000".into(),
            "LOAD {p} VARIABLES TO RUNTIME".into(),
            format!("{server} VALUES (99, '127.0.0.1', {port})"),
            "LOAD {p} SERVERS TO RUNTIME".into(),
            "UPDATE {p}_query_rules SET mirror_hostgroup = 99".into(),
        ],
        proof: "SELECT Variable_Value FROM stats_{p}_global WHERE Variable_Name = 'Mirror_dropped'",
    }
}

/// No rule applies, so that each statement is looked up among the fast routes, too.
fn lists(protocol: Protocol, routes: usize) -> Case {
    let rules = routes / 100;
    let schema = match protocol {
        Protocol::Mysql => "schemaname",
        Protocol::Pgsql => "database",
    };
    let insert = |into: &str, values: &str, first: usize, count: usize| {
        format!(
            "INSERT INTO {{p}}_{into} WITH RECURSIVE n(i) AS \
             (SELECT {first} UNION ALL SELECT i + 1 FROM n LIMIT {count}) SELECT {values} FROM n"
        )
    };
    let mut setup = vec![
        // The time limit of a change grows with the length of the text, and these texts are short.
        "SET admin-write_timeout_ms = 60000".into(),
        "LOAD ADMIN VARIABLES TO RUNTIME".into(),
        "UPDATE {p}_query_rules SET rule_id = rule_id + 1000000, apply = 0".into(),
        insert(
            "query_rules (rule_id, active, match_digest, destination_hostgroup, apply)",
            "i, 1, '^SELECT nothing_' || i || ' FROM table_' || i, 10, 1",
            1,
            rules,
        ),
    ];
    let into =
        format!("query_rules_fast_routing (username, {schema}, destination_hostgroup, comment)");
    setup.extend((0..routes).step_by(BATCH).map(|first| {
        let count = BATCH.min(routes - first);
        insert(&into, "'demo', 't' || i, 10, ''", first, count)
    }));
    Case {
        name: format!("{rules} rules, {routes} fast routes"),
        query: Query::PointSelect,
        setup,
        proof: "SELECT SUM(hits) FROM stats_{p}_query_rules",
    }
}

async fn measure(rig: &Rig, plain: &Way, case: &Case, limits: Limits) -> anyhow::Result<()> {
    let protocol = rig.protocol;
    let direct = &rig.ways[0];
    let prefix = protocol.name();
    let server = format!("{}:{}", direct.host, direct.port);
    let demo = Demo::start(1, &[&format!("--{prefix}"), &server]);
    let node = Way {
        name: NODE,
        role: Role::Subject(None),
        host: demo.host(1),
        pid: Some(demo.pid(1)),
        ..plain.clone()
    };
    let setup = case.setup.iter().map(String::as_str);
    let setup = setup.chain(["LOAD {p} QUERY RULES TO RUNTIME WAIT ALL 60000"]);
    let setup: Vec<_> = setup.map(|sql| sql.replace("{p}", prefix)).collect();
    let mut admin = admin::connect(&node.host).await?;
    execute(&mut admin, &setup).await?;
    // Only the cache is meant to be faster than a direct connection.
    let direct = Way {
        role: Role::Baseline(None),
        ..direct.clone()
    };
    let ways = [&direct, plain, &node].into_iter();
    let ways = ways.filter(|way| way.name != DIRECT || case.query == Query::FewRows);
    let ways: Vec<_> = ways.collect();
    for prepared in [false, true] {
        let load = Load {
            protocol,
            query: case.query,
            prepared,
            clients: CLIENTS,
            seconds: limits.seconds,
        };
        let name = protocol.title();
        let kind = load.kind();
        let title = format!("{name} {}, {kind}, {CLIENTS} clients", case.name);
        compare::run(&title, &load, &ways, limits)?;
    }
    let proof: Option<u64> = admin.query_first(case.proof.replace("{p}", prefix)).await?;
    ensure!(proof > Some(0), "the load has not met the rules");
    Ok(())
}
