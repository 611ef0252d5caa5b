//! The workers of a node, and the I/O driver.

use std::fs;
use std::time::Duration;

use quorumsql_dataplane::DriverKind;
use quorumsql_harness::cluster::Demo;

use crate::support::{eventually, mysql, one};

const PATIENCE: Duration = Duration::from_secs(90);
const SANDBOX: [&str; 3] = ["python3", "-c", include_str!("without_io_uring.py")];
const THREADS: (&str, &str) = ("QUORUMSQL_NODE__THREADS", "3");

fn io(value: &str) -> [(&str, &str); 2] {
    [("QUORUMSQL_NODE__IO", value), THREADS]
}

/// Waits until the node serves. Returns the log line of the last start, and the number of rings in
/// the process.
async fn started(demo: &Demo, starts: usize) -> (String, usize) {
    eventually("the node", PATIENCE, async || {
        demo.logs(1).matches("workers start").count() == starts
            && demo.http(1, "/readyz").is_some_and(|(code, _)| code == 200)
    })
    .await;
    assert_eq!(one(&mut mysql(&demo.host(1)).await, "SELECT 1").await, "1");
    let logs = demo.logs(1);
    let line = logs.lines().rfind(|line| line.contains("workers start"));
    let descriptors = fs::read_dir(format!("/proc/{}/fd", demo.pid(1))).expect("it runs");
    let rings = (descriptors.flatten())
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .filter(|target| target.as_os_str() == "anon_inode:[io_uring]");
    (line.expect("it was counted").to_owned(), rings.count())
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_takes_the_driver_that_is_named_or_allowed_and_says_why() {
    let mut demo = Demo::start_with(1, &[], &io("auto"));
    let (line, rings) = started(&demo, 1).await;
    match DriverKind::try_io_uring() {
        Ok(()) => assert!(
            line.contains("io=io_uring") && rings == 3,
            "{line}: {rings}"
        ),
        Err(obstacle) => assert!(line.contains(&obstacle.to_string()), "{line}"),
    }

    demo.kill(1);
    demo.restart_with(1, &io("epoll"));
    let (line, rings) = started(&demo, 2).await;
    assert!(line.contains("io=epoll") && rings == 0, "{line}: {rings}");

    demo.kill(1);
    demo.restart_under(1, &SANDBOX, &io("auto"));
    let (line, _) = started(&demo, 3).await;
    assert!(
        line.contains("io=epoll") && line.contains("refuses io_uring: Operation not permitted"),
        "{line}"
    );

    demo.kill(1);
    demo.launch(1, &SANDBOX, &io("io_uring"));
    assert_eq!(demo.exit_code(1, PATIENCE), Some(1));
    let logs = demo.logs(1);
    assert!(
        logs.contains("cannot start the workers on io_uring"),
        "{logs}"
    );
}
