//! A decision costs the same among few and among many domains.

use quorumsql_store::failover::Bookmark;

use super::*;

/// Counts the steps of SQLite's virtual machine on `connection` from now on.
fn count_steps(connection: &mut Connection) -> Arc<AtomicU64> {
    let steps = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&steps);
    let count = move || counter.fetch_add(1, Ordering::Relaxed) == u64::MAX;
    connection.progress_handler(1, Some(count)).unwrap();
    steps
}

impl Lab {
    /// Adds `count` domains, locks them, and decides about the first domain.
    async fn add_domains(&self, count: u32) {
        let pairs = Vec::from_iter((0..count).map(|at| format!("({}, {})", 1000 + at, 2000 + at)));
        self.ok(&format!(
            "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES {}",
            pairs.join(", ")
        ))
        .await;
        self.copy(load("mysql servers")).await;
        self.acquire(1, u64::MAX);
        self.command(writer(Some("a"))).await;
    }

    fn bookmark(&self) -> Bookmark {
        let reader = self.reader();
        let records = failover::read(&reader).unwrap().unwrap();
        Bookmark::of(&reader, &records).unwrap().unwrap()
    }
}

#[tokio::test]
async fn a_decision_is_applied_and_read_without_work_for_other_domains() {
    let mut work = Vec::new();
    for count in [5, 500] {
        let lab = Lab::with_domains().await;
        lab.add_domains(count).await;
        let bookmark = lab.bookmark();
        let mut reader = lab.reader();
        let applying = lab.state.on_writer(count_steps);
        assert_eq!(lab.decide(writer(Some("b"))).await, Committed);
        let reading = count_steps(&mut reader);
        let changes = bookmark.read_changes(&reader).unwrap().unwrap();
        work.push([applying, reading].map(|steps| steps.load(Ordering::Relaxed)));

        assert_eq!(changes.index, lab.state.applied().index);
        assert_eq!(
            Vec::from_iter(changes.domains.into_values()),
            [lab.domain()]
        );
        assert!(lab.state.hashes_match_rows());
    }
    for (few, many) in work[0].into_iter().zip(work[1]) {
        assert!(few > 0 && many < few + 100, "{work:?}");
    }
}

#[tokio::test]
async fn all_domains_are_read_after_any_change_but_a_decision() {
    let lab = Lab::with_domains().await;
    lab.command(freeze()).await;
    let needs_all = |bookmark: Bookmark| bookmark.read_changes(&lab.reader()).unwrap().is_none();

    let before_load = lab.bookmark();
    lab.add_domains(1).await;
    assert!(needs_all(before_load));

    let before_locks = lab.bookmark();
    lab.acquire(2, u64::MAX);
    assert!(needs_all(before_locks));
    lab.command(freeze()).await;
    assert!(needs_all(before_locks));

    lab.ok("UPDATE global_variables SET variable_value = '100' WHERE variable_name = 'failover-history_max_rows'").await;
    lab.copy(load("failover variables")).await;
    let before_trimming = lab.bookmark();
    for _ in 0..100 {
        lab.command(freeze()).await;
    }
    assert!(needs_all(before_trimming));
}
