//! Jobs run on the leader only, move with leadership, and come from `programs_dir` only.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorumsql_harness::cluster::{binary, gone};
use quorumsql_harness::own_file;
use quorumsql_harness::wait::PATIENCE;

use super::patient_cluster;
use crate::support::{admin, eventually, execute, leader, one, run, text};

/// `short` records the node, arguments and environment at every run. `endless` records its pid and
/// ignores SIGTERM. `parent` records the pid of a child.
const PROGRAMS: [(&str, &str); 3] = [
    (
        "short",
        "echo \"$PPID $# $1 [$QUORUMSQL_NODE__PROGRAMS_DIR]\" >> runs",
    ),
    (
        "endless",
        "trap '' TERM; echo $$ >> started; exec /bin/sleep 600",
    ),
    ("parent", "/bin/sleep 100 & echo $! >> started; wait"),
];
const ROWS: &str = "INSERT INTO scheduler (id, active, interval_ms, filename, arg1, arg3) VALUES \
    (1, 1, 100, 'short', 'a b', 'after NULL'), (2, 1, 100, 'endless', NULL, NULL), (3, 1, 100, '/bin/touch', 'forbidden', NULL), \
    (4, 0, 100, 'short', 'inactive', NULL)";

#[test]
fn jobs_run_on_the_leader_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    for (name, script) in PROGRAMS {
        fs::write(path(name), format!("#!/bin/sh\n{script}\n")).expect("written");
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o755))
            .expect("made executable");
    }
    let lines = |name| {
        own_file::read_to_string(path(name))
            .unwrap_or_default()
            .lines()
            .map(String::from)
            .collect::<Vec<_>>()
    };
    let running = || {
        lines("started")
            .iter()
            .map(|pid| !gone(pid.parse().expect("a pid")))
            .collect::<Vec<_>>()
    };
    let programs = directory.path().display().to_string();
    let mut demo = patient_cluster(&[("QUORUMSQL_NODE__PROGRAMS_DIR", &programs)]);
    let runs_only_on = async |node| {
        let before = lines("runs").len();
        eventually("ten runs", PATIENCE, async || {
            lines("runs").len() >= before + 10
        })
        .await;
        assert_eq!(
            BTreeSet::from_iter(lines("runs").split_off(before)),
            [format!("{} 1 a b []", demo.pid(node))].into()
        );
    };
    let leading = run(async {
        let first = leader(&demo, &[1]).await.expect("a leader");
        let second = first % 3 + 1;
        let mut conn = admin(&demo.host(second)).await;
        execute(&mut conn, &[ROWS, "LOAD SCHEDULER TO RUNTIME"]).await;
        let warnings = text(&mut conn, "SHOW WARNINGS").await;
        assert!(
            matches!(&warnings[..], [only] if only[2].starts_with("scheduler (3): /bin/touch will not be started")),
            "{warnings:?}"
        );
        runs_only_on(first).await;
        eventually("one endless program", PATIENCE, async || {
            running() == [true]
        })
        .await;

        let id = one(
            &mut conn,
            &format!("SELECT node_id FROM stats_cluster_nodes WHERE slot = {second}"),
        )
        .await;
        let transfer = [
            "ctl",
            "--endpoint",
            &format!("{}:6034", demo.host(second)),
            "transfer-leadership",
            "--to",
            &id,
        ];
        eventually("the transfer", PATIENCE, async || {
            Command::new(binary())
                .args(transfer)
                .output()
                .expect("it runs")
                .status
                .success()
        })
        .await;
        eventually("the program to move", PATIENCE, async || {
            running() == [false, true]
        })
        .await;
        runs_only_on(second).await;

        execute(
            &mut conn,
            &[
                "UPDATE scheduler SET arg1 = 'new' WHERE id = 2",
                "LOAD SCHEDULER TO RUNTIME",
            ],
        )
        .await;
        eventually("a changed job to start anew", PATIENCE, async || {
            running() == [false, false, true]
        })
        .await;
        execute(
            &mut conn,
            &["DELETE FROM scheduler", "LOAD SCHEDULER TO RUNTIME FORCE"],
        )
        .await;
        eventually("a deleted job to end", PATIENCE, async || {
            running() == [false; 3]
        })
        .await;

        execute(
            &mut conn,
            &[
                "INSERT INTO scheduler (interval_ms, filename) VALUES (100, 'parent')",
                "LOAD SCHEDULER TO RUNTIME",
            ],
        )
        .await;
        eventually("the child of a program", PATIENCE, async || {
            running().get(3) == Some(&true)
        })
        .await;
        second
    });
    // Without a quorum, no other node starts the program.
    [leading, leading % 3 + 1]
        .into_iter()
        .for_each(|node| demo.kill(node));
    run(eventually(
        "the program to end with its node",
        PATIENCE,
        async || !running().contains(&true),
    ));
    assert!(!path("forbidden").exists());
}
