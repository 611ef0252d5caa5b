//! Tests disks that fail or hang under a leader: the leader's consensus stops or is suspended, the other nodes go
//! on, and no acknowledged write is lost.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use quorumsql_store::command::{Outcome, ReadLevel};

use crate::{
    LogStoreKind,
    tests::cluster::{Node, PATIENCE, cluster},
};

/// A fault of one node's storage.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The log's flush fails with EIO.
    LogError,
    /// The log's flush fails with ENOSPC.
    LogFull,
    /// The log's flush does not end.
    LogHangs,
    /// `state.db` cannot grow.
    StateFull,
    /// A commit to `state.db` does not end.
    CommitHangs,
}

impl Fault {
    /// The text that the node reports for this fault.
    fn reason(self) -> &'static str {
        match self {
            Self::LogError => "raft log: Input/output error",
            Self::LogFull => "raft log: No space left on device",
            Self::LogHangs | Self::CommitHangs => "a flush to the disk takes longer than",
            Self::StateFull => "state.db: database or disk is full",
        }
    }

    /// Injects the fault. A hanging commit lasts as long as `hanging` is set.
    async fn inject(self, node: &Node, hanging: &Arc<AtomicBool>) {
        let core = node.on().core().clone();
        let control =
            |text: &str| fs::write(node.options.data_dir.join("raft/fault"), text).unwrap();
        match self {
            Self::LogError => control("errno 5"),
            Self::LogFull => control("errno 28"),
            Self::LogHangs => control("delay 600000"),
            Self::StateFull => core.state.on_writer(|connection| {
                connection.pragma_update(None, "max_page_count", 1).unwrap()
            }),
            Self::CommitHangs => {
                let hanging = hanging.clone();
                hanging.store(true, Ordering::SeqCst);
                let hook = move || {
                    while hanging.load(Ordering::SeqCst) {
                        thread::sleep(Duration::from_millis(5)); // the commit takes its time
                    }
                    false
                };
                core.state
                    .on_writer(|connection| connection.commit_hook(Some(hook)).unwrap());
            }
        }
    }

    fn heal(node: &Node, hanging: &AtomicBool) {
        hanging.store(false, Ordering::SeqCst);
        let _absent = fs::remove_file(node.options.data_dir.join("raft/fault"));
    }
}

/// Inserts rows until one insert is acknowledged. The earlier inserts may or may not have taken effect.
async fn acknowledged(node: &mut Node, name: &str, size: usize) -> String {
    let begin = Instant::now();
    for attempt in 0.. {
        let host = format!("{name}-{attempt}");
        let comment = "x".repeat(size);
        let sql = format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port, comment) VALUES (10, '{host}', 3306, '{comment}')"
        );
        match node.submit(sql).await {
            Outcome::Committed(_) => return host,
            other => assert!(begin.elapsed() < PATIENCE, "{name}: {other:?}"),
        }
    }
    unreachable!("it returns or panics");
}

/// Injects each fault into the current leader, and repairs the node.
async fn leaders_fail(log_store: LogStoreKind, faults: &[Fault]) {
    let mut nodes = cluster(3, log_store).await;
    let hanging = Arc::new(AtomicBool::new(false));
    let mut all = Vec::new();
    for fault in faults {
        let status = nodes[0]
            .await_status("led", |status| {
                status.leader_id.is_some() && status.read_only_reason.is_none()
            })
            .await;
        let leader = nodes
            .iter()
            .position(|node| Some(node.on().identity().node_id) == status.leader_id)
            .unwrap();
        let other = (leader + 1) % 3;
        all.push(acknowledged(&mut nodes[leader], &format!("before-{fault:?}"), 0).await);
        fault.inject(&nodes[leader], &hanging).await;
        all.push(acknowledged(&mut nodes[other], &format!("during-{fault:?}"), 100_000).await);

        // The node reports the fault, serves reads, and refuses writes.
        let stopped = nodes[leader]
            .await_status("stopped", |status| status.consensus_stopped.is_some())
            .await;
        let reason = stopped.consensus_stopped.unwrap();
        // If openraft meets the error first, openraft's words precede ours.
        assert!(reason.contains(fault.reason()), "{fault:?}: {reason}");
        let Outcome::Rejected(refusal) = nodes[leader]
            .submit("DELETE FROM mysql_servers".into())
            .await
        else {
            panic!("{fault:?}: a stopped node accepted a change")
        };
        assert!(
            refusal.message.contains("consensus stopped on node"),
            "{}",
            refusal.message
        );
        assert!(
            nodes[leader].hosts().contains(&all[all.len() - 2]),
            "{fault:?}: reads go on"
        );
        let mark = nodes[leader]
            .on()
            .barrier(ReadLevel::Auto, Duration::from_millis(250))
            .await
            .unwrap();
        assert!(
            mark.warning
                .is_some_and(|warning| warning.contains("consensus stopped"))
        );

        // The other nodes elect a new leader, and show the old leader as stopped.
        let old = nodes[leader].on().identity().node_id;
        let role = |status: &crate::ClusterStatus| {
            status
                .members
                .iter()
                .find(|member| member.node_id == old)
                .unwrap()
                .role
        };
        nodes[other]
            .await_status("led by another", |status| {
                status.leader_id.is_some_and(|leader| leader != old) && role(status) == "stopped"
            })
            .await;

        // Only an error needs a restart.
        Fault::heal(&nodes[leader], &hanging);
        if matches!(fault, Fault::LogHangs | Fault::CommitHangs) {
            nodes[leader]
                .await_status("going on", |status| status.read_only_reason.is_none())
                .await;
        } else {
            nodes[leader].kill();
            nodes[leader].start().await;
        }
        all.push(acknowledged(&mut nodes[leader], &format!("after-{fault:?}"), 0).await);
        nodes[other]
            .await_status("whole", |status| {
                status.voters_reachable == 3 && role(status) != "stopped"
            })
            .await;
    }
    for node in &nodes {
        node.on()
            .barrier(ReadLevel::Linearizable, Duration::from_secs(20))
            .await
            .unwrap();
        let hosts = node.hosts();
        assert!(
            all.iter().all(|host| hosts.contains(host)),
            "{}: {hosts:?}",
            node.options.name
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_log_in_sled_fails_steps_down() {
    leaders_fail(
        LogStoreKind::Sled,
        &[Fault::LogError, Fault::LogFull, Fault::LogHangs],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_log_in_sqlite_fails_steps_down() {
    leaders_fail(
        LogStoreKind::Sqlite,
        &[Fault::LogError, Fault::LogFull, Fault::LogHangs],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_state_fails_steps_down() {
    leaders_fail(
        LogStoreKind::Sqlite,
        &[Fault::StateFull, Fault::CommitHangs],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_is_gone_acknowledges_nothing() {
    for (log_store, file) in [
        (LogStoreKind::Sled, "raft/log/db"),
        (LogStoreKind::Sqlite, "raft/log.sqlite-wal"),
        (LogStoreKind::Sqlite, "state.db"),
    ] {
        let mut node = cluster(1, log_store).await.remove(0);
        fs::remove_file(node.options.data_dir.join(file)).unwrap();
        // The loss of the tables is noticed without any write.
        if file != "state.db" {
            let sql = "INSERT INTO mysql_servers (hostname) VALUES ('lost')";
            let outcome = node.submit(sql.into()).await;
            assert!(!matches!(outcome, Outcome::Committed(_)), "{file}");
        }
        let status = node
            .await_status("stopped", |status| status.consensus_stopped.is_some())
            .await;
        let reason = status.consensus_stopped.unwrap();
        assert!(reason.contains(&format!("{file} was deleted")), "{reason}");
    }
}
