//! Random admin statements through random nodes, one of which is killed on the way: all nodes have the same tables in the end, and
//! so has a single node that was told the same.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::depth;
use quorumsql_harness::wait::PATIENCE;

use super::support::{SeededRandom, admin, eventually, fingerprint, seed, text};

fn statement(random: &mut SeededRandom) -> String {
    let n = random.below(6);
    let m = random.below(6);
    let layer = ["", "main.", "disk."][random.below(3)];
    let module = [
        "MYSQL SERVERS",
        "MYSQL QUERY RULES",
        "MYSQL VARIABLES",
        "PGSQL QUERY RULES",
    ][random.below(4)];
    match random.below(14) {
        0 | 1 => format!(
            "INSERT INTO {layer}mysql_servers (hostgroup_id, hostname, weight) VALUES ({n}, '127.0.0.1{m}', {m})"
        ),
        2 => format!(
            "REPLACE INTO {layer}mysql_servers (hostgroup_id, hostname, comment) VALUES ({n}, '127.0.0.1{m}', 'c{n}')"
        ),
        3 => format!("DELETE FROM {layer}mysql_servers WHERE hostgroup_id < {n} AND weight > {m}"),
        4 | 5 => format!(
            "INSERT INTO {layer}mysql_query_rules (active, match_digest) VALUES (1, '^SELECT {n}')"
        ),
        6 => format!(
            "INSERT INTO {layer}pgsql_query_rules (active, match_digest, comment) VALUES (0, '^SELECT {n}', '{m}')"
        ),
        7 => format!(
            "DELETE FROM {layer}mysql_query_rules WHERE rule_id % 3 = {}",
            n % 3
        ),
        8 => format!(
            "UPDATE mysql_query_rules SET apply = 1, comment = 'of {n}' WHERE rule_id > {m}"
        ),
        9 => format!("SET mysql-max_connections = {}", 100 * (n + 1)),
        10 => format!("LOAD {module} TO RUNTIME FORCE"),
        11 => format!("SAVE {module} TO DISK"),
        12 => format!("LOAD {module} FROM DISK"),
        _ => [
            "INSERT INTO mysql_servers (hostgroup_id) VALUES (1)",
            "INSERT INTO nothing VALUES (1)",
            "DELETE FROM",
        ][n % 3]
            .to_owned(),
    }
}

/// The cluster and the single node both begin without the rows that name the demo's servers.
const EMPTY: [&str; 6] = [
    "DELETE FROM mysql_servers",
    "DELETE FROM pgsql_servers",
    "DELETE FROM mysql_replication_hostgroups",
    "DELETE FROM pgsql_replication_hostgroups",
    "LOAD MYSQL SERVERS TO RUNTIME FORCE",
    "LOAD PGSQL SERVERS TO RUNTIME FORCE",
];
const EMPTY_DISK: [&str; 2] = ["SAVE MYSQL SERVERS TO DISK", "SAVE PGSQL SERVERS TO DISK"];

/// Repeats one statement while there is no leader, until the statement is accepted or refused.
async fn decide(demo: &Demo, node: usize, sql: &str) -> Result<(), String> {
    let mut answer = Ok(());
    eventually(
        "a statement to be decided",
        Duration::from_secs(30),
        async || {
            answer = admin(&demo.host(node))
                .await
                .query_drop(sql)
                .await
                .map_err(|error| error.to_string());
            answer
                .as_ref()
                .err()
                .is_none_or(|text| !text.contains("read-only"))
        },
    )
    .await;
    answer
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn random_statements_through_random_nodes_leave_equal_tables() {
    let seed = seed();
    let count = depth(40, 120);
    let mut cluster = Demo::start(3, &[]);
    let single = Demo::start(1, &[]);
    let mut dice = SeededRandom(seed);
    let mut nodes = vec![1, 2, 3];
    let mut down = None;
    let mut accepted = 0;
    let statements = EMPTY.into_iter().chain(EMPTY_DISK).map(str::to_owned);
    let statements: Vec<String> = statements
        .chain((0..count).map(|_| statement(&mut dice)))
        .collect();
    for (position, sql) in statements.iter().enumerate() {
        if position == count / 3 {
            let node = nodes.remove(dice.below(3));
            cluster.kill(node);
            down = Some(node);
        }
        if position == 2 * count / 3
            && let Some(node) = down
        {
            cluster.restart(node);
            let ready = async || {
                cluster
                    .http(node, "/readyz")
                    .is_some_and(|(code, _)| code == 200)
            };
            eventually("the killed node to be back", PATIENCE, ready).await;
            nodes.push(node);
        }
        let together = decide(&cluster, nodes[dice.below(nodes.len())], sql).await;
        let alone = decide(&single, 1, sql).await;
        assert_eq!(
            together.is_ok(),
            alone.is_ok(),
            "seed {seed}: {sql}: {together:?}, {alone:?}"
        );
        accepted += usize::from(together.is_ok());
    }
    assert!(
        accepted > count / 2,
        "seed {seed}: only {accepted} statements were accepted"
    );
    assert_equal_tables(&cluster).await;
    let together = fingerprint(&cluster.host(1)).await;
    let alone = fingerprint(&single.host(1)).await;
    // The members are the one thing in which the two differ.
    let [together, alone] = [together, alone].map(|rows| {
        rows.into_iter()
            .filter(|row| row[0] != "proxysql_servers")
            .collect::<Vec<_>>()
    });
    let differing: Vec<_> = together.iter().filter(|row| !alone.contains(row)).collect();
    assert!(
        differing.is_empty() && together.len() == alone.len(),
        "seed {seed}: a single node lacks {differing:#?}"
    );
}

/// All three nodes hold the same tables, hashes and revisions.
async fn assert_equal_tables(demo: &Demo) {
    let mut all = Vec::new();
    for node in 1..=3 {
        let mut conn = admin(&demo.host(node)).await;
        let _linearizable = text(&mut conn, "SELECT COUNT(*) FROM mysql_servers").await;
        all.push(fingerprint(&demo.host(node)).await);
    }
    assert_eq!(all[0], all[1], "nodes 1 and 2 differ");
    assert_eq!(all[0], all[2], "nodes 1 and 3 differ");
}
