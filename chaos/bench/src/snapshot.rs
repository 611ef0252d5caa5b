//! A large configuration on three nodes: written, loaded, listed, put into snapshots while writes go on, and handed to a node that joins.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use mysql_async::Row;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::demo_client::execute;
use tokio::task::JoinSet;

use super::consensus::millis;
use super::report::Table;

/// The number of entries after which nodes have written two snapshots and purged the first part of
/// the log (both happen every 6,000 to 10,000 entries). A node that joins must then take the
/// snapshot.
const ENTRIES: u64 = 19_990;
/// Writers at once.
const WRITERS: usize = 8;
const ROWS_PER_INSERT: usize = 1_000;
/// The node that joins.
const LEARNER: usize = 4;
const HANG: Duration = Duration::from_secs(300);

/// Fills a cluster with `users`, half as many rules and a tenth as many servers.
pub(crate) async fn run(users: usize) -> anyhow::Result<()> {
    let mut demo = Demo::start(3, &[]);
    let title = format!(
        "### {users} users, {} servers and {} rules on three nodes",
        users / 10,
        users / 2
    );
    let mut table = Table::new(title, &["what", "seconds"]);
    let mut report = |what: &str, milliseconds: f64| {
        eprintln!("{what}: {milliseconds:.0} ms");
        table.row(vec![what.into(), format!("{:.3}", milliseconds / 1000.0)]);
    };
    let mut conn = admin::connect(&demo.host(2)).await?;
    // The servers do not exist.
    execute(
        &mut conn,
        &[
            "SET mysql-monitor_enabled = false".into(),
            "LOAD MYSQL VARIABLES TO RUNTIME".into(),
            "BEGIN".into(),
        ],
    )
    .await?;
    let load = |module: &str| format!("LOAD {module} TO RUNTIME WAIT ALL {}", HANG.as_millis());
    let one_user = "UPDATE mysql_users SET comment = 'x' WHERE username = 'user1'".to_owned();
    for (what, statements) in [
        ("INSERTs in one transaction", inserts(users)),
        ("COMMIT", vec!["COMMIT".into()]),
        ("LOAD ALL, until it is live on all nodes", vec![load("ALL")]),
        (
            "one user changed and live on all nodes",
            vec![one_user, load("MYSQL USERS")],
        ),
    ] {
        let begin = Instant::now();
        execute(&mut conn, &statements).await?;
        ensure!(
            !conn.info().contains("not confirmed"),
            "{what}: {}",
            conn.info()
        );
        report(what, millis(begin));
    }
    let mut conn = admin::connect(&demo.host(3)).await?;
    for (name, least) in [
        ("runtime_mysql_users", users),
        ("runtime_mysql_servers", users / 10),
        ("runtime_mysql_query_rules", users / 2),
    ] {
        let begin = Instant::now();
        let rows = conn
            .query_fold(format!("SELECT * FROM {name}"), 0, |rows, _: Row| rows + 1)
            .await?;
        ensure!(rows >= least, "{name} has {rows} rows");
        report(
            &format!("{name} listed on another node ({rows} rows)"),
            millis(begin),
        );
    }
    let waits = write_through_snapshots(&demo).await?;
    report(
        &format!(
            "median of {} writes by {WRITERS} writers, while each node makes two snapshots or more",
            waits.len()
        ),
        waits[waits.len() / 2],
    );
    report("the longest of these", waits[waits.len() - 1]);
    let (took, how) = join(&mut demo).await?;
    report(
        &format!("a learner joins, from its start until it has everything ({how})"),
        took,
    );
    println!("{table}");
    Ok(())
}

fn inserts(users: usize) -> Vec<String> {
    let into = |table: &str, count: usize, row: fn(usize) -> String| -> Vec<String> {
        let rows: Vec<String> = (0..count).map(row).collect();
        rows.chunks(ROWS_PER_INSERT)
            .map(|rows| format!("INSERT INTO {table} VALUES {}", rows.join(", ")))
            .collect()
    };
    // A rule for each tenant; every tenth has a regular expression.
    let rule = |n: usize| {
        let pattern = if n.is_multiple_of(10) {
            format!("'^SELECT .* FROM t{n} '")
        } else {
            "NULL".into()
        };
        format!("(1, 'user{n}', {pattern}, 10)")
    };
    [
        into(
            "mysql_users (username, password, default_hostgroup)",
            users,
            |n| format!("('user{n}', 'password{n}', 10)"),
        ),
        into(
            "mysql_servers (hostgroup_id, hostname, port)",
            users / 10,
            |n| format!("({}, '127.0.{}.{}', 9)", 100 + n / 4, n / 250, n % 250 + 1),
        ),
        into(
            "mysql_query_rules (active, username, match_digest, destination_hostgroup)",
            users / 2,
            rule,
        ),
    ]
    .concat()
}

/// Changes single rows until every node has a snapshot beyond [`ENTRIES`]. Returns the milliseconds of each write, sorted.
async fn write_through_snapshots(demo: &Demo) -> anyhow::Result<Vec<f64>> {
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut conn = admin::connect(&demo.host(writer % 3 + 1)).await?;
        let stopped = stopped.clone();
        writers.spawn(async move {
            let mut waits = Vec::new();
            while waits.is_empty() || !*stopped.borrow() {
                let begin = Instant::now();
                conn.query_drop(format!(
                    "UPDATE mysql_users SET comment = '{}' WHERE username = 'user{writer}'",
                    waits.len()
                ))
                .await?;
                waits.push(millis(begin));
            }
            anyhow::Ok(waits)
        });
    }
    let begin = Instant::now();
    while (1..=3).any(|node| newest_snapshot(demo, node) < Some(ENTRIES)) {
        writers.try_join_next().transpose()?.transpose()?;
        ensure!(
            begin.elapsed() < HANG,
            "no second snapshot after {} s",
            HANG.as_secs()
        );
        tokio::time::sleep(Duration::from_millis(500)).await; // the pause between two looks at the condition
    }
    // The log is cut right after the snapshot, and that is measured too.
    tokio::time::sleep(Duration::from_secs(1)).await;
    stop.send_replace(true);
    let mut waits = writers
        .join_all()
        .await
        .into_iter()
        .collect::<anyhow::Result<Vec<_>>>()?
        .concat();
    waits.sort_by(f64::total_cmp);
    Ok(waits)
}

/// The index in the newest `<term>-<index>.head` of a node.
fn newest_snapshot(demo: &Demo, node: usize) -> Option<u64> {
    let files = std::fs::read_dir(demo.node_dir(node).join("data/snapshots")).ok()?;
    files
        .filter_map(|file| {
            file.ok()?
                .file_name()
                .to_str()?
                .strip_suffix(".head")?
                .split('-')
                .nth(1)?
                .parse()
                .ok()
        })
        .max()
}

/// Returns the milliseconds from the start of a learner until the learner has caught up, and how
/// the learner caught up.
async fn join(demo: &mut Demo) -> anyhow::Result<(f64, String)> {
    demo.join_member(LEARNER, "learner", 1);
    let mut conn = admin::connect(&demo.host(1)).await?;
    let applied = "SELECT applied_index FROM stats_cluster_nodes WHERE contact_ms IS NULL";
    let goal: u64 = conn
        .query_first(applied)
        .await?
        .context("a node knows what it has applied")?;
    let begin = Instant::now();
    demo.launch(LEARNER, &[], &[]);
    loop {
        if let Ok(mut conn) = admin::connect(&demo.host(LEARNER)).await
            && conn
                .query_first::<u64, _>(applied)
                .await?
                .is_some_and(|index| index >= goal)
        {
            break;
        }
        ensure!(
            begin.elapsed() < HANG,
            "the learner has not caught up after {} s",
            HANG.as_secs()
        );
        tokio::time::sleep(Duration::from_millis(10)).await; // the pause between two looks at the condition
    }
    let took = millis(begin);
    let how = installed(&demo.logs(LEARNER)).map_or_else(
        || "by the log".to_owned(),
        |bytes| format!("by a snapshot of {:.1} MB", bytes / 1e6),
    );
    Ok((took, how))
}

/// The size in bytes of the installed snapshot, from a node's log.
fn installed(log: &str) -> Option<f64> {
    let line = log
        .lines()
        .find(|line| line.contains("snapshot installed"))?;
    let (_, number) = line.split_once("bytes")?;
    let digits: String = number
        .chars()
        .skip_while(|c| !c.is_ascii_digit())
        .take_while(char::is_ascii_digit)
        .collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::installed;

    #[test]
    fn the_size_of_a_snapshot_is_found_in_text_and_json() {
        for (log, expected) in [
            (
                "a\n2026-11-30 INFO x: snapshot installed term=1 index=20500 bytes=123456\nb",
                Some(123_456.0),
            ),
            (
                r#"{"message":"snapshot installed","index":5,"bytes":42,"x":1}"#,
                Some(42.0),
            ),
            ("nothing of the kind", None),
        ] {
            assert_eq!(installed(log), expected, "{log}");
        }
    }
}
