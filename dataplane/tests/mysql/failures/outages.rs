//! Real servers that are paused, killed or taken out of service.

use quorumsql_harness::own_file;

use super::*;

/// A real server that is stopped and goes on, and one that is killed in a transaction.
#[test]
fn a_real_server_that_is_paused_or_killed() {
    let mut server = MariaDb::start(1, &[]);
    let mut setup = setup(server.port);
    setup.variables.default_query_timeout = Duration::from_secs(2);
    setup.variables.connect_timeout_server_max = Duration::from_secs(2);
    setup.variables.connect_retries_on_failure = 1000;
    let proxy = setup.start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        let mut writer = client_of(&proxy).await;
        run(&mut client, &["CREATE TABLE t (a INT)"]).await;
        server.process.signal(Signal::STOP);
        while !is_stopped(server.process.pid()) {}
        assert_eq!(
            error(&mut writer, "INSERT INTO t VALUES (1)").await,
            2013,
            "it may still be committed"
        );
        assert_eq!(
            error(&mut client, "SELECT 1").await,
            9001,
            "no connection can be opened"
        );
        server.process.signal(Signal::CONT);
        let mut retry = client.query_first::<u32, _>("SELECT COUNT(*) FROM t").await;
        while retry.is_err() {
            retry = client.query_first("SELECT COUNT(*) FROM t").await;
        }
        assert!(retry.unwrap().unwrap() <= 1, "never run twice");
        run(&mut client, &["BEGIN", "INSERT INTO t VALUES (2)"]).await;
        server.process.kill();
        assert_eq!(error(&mut client, "COMMIT").await, 1213);
        assert!(
            matches!(error(&mut client, "SELECT 1").await, 9001 | 9002),
            "the session goes on"
        );
    });
}

/// The server of an open transaction is taken out of service: nothing is committed, and the client hears it.
#[test]
fn a_transaction_ends_with_the_service_of_its_server() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 2);
    block_on(async {
        let mut commits = client_of(&proxy).await;
        let mut rolls_back = client_of(&proxy).await;
        let mut pinned = client_of(&proxy).await;
        run(&mut commits, &["BEGIN", "INSERT INTO t VALUES (1)"]).await;
        run(&mut rolls_back, &["BEGIN"]).await;
        switch(&proxy, ServerStatus::OfflineHard);
        eventually("two closed connections", POLLING, async || {
            equal(fake.closed(), 2)
        })
        .await;
        switch(&proxy, ServerStatus::Online);
        assert_eq!(error(&mut commits, "COMMIT").await, 1213);
        run(&mut rolls_back, &["ROLLBACK"]).await;
        run(&mut commits, &["SELECT 1", "COMMIT"]).await;
        run(&mut rolls_back, &["SELECT 1"]).await;
        assert_eq!(fake.count("Q:COMMIT"), 0);
        // A statement right after the change does not run on that server either.
        run(&mut commits, &["BEGIN"]).await;
        switch(&proxy, ServerStatus::OfflineHard);
        assert_eq!(error(&mut commits, "COMMIT").await, 1213);
        switch(&proxy, ServerStatus::Online);
        run(&mut pinned, &["SET rand_seed1 = 1", "BEGIN"]).await;
        let closed = fake.closed();
        switch(&proxy, ServerStatus::OfflineHard);
        eventually("a closed connection", POLLING, async || {
            fake.closed() > closed
        })
        .await;
        assert!(
            pinned.query_drop("COMMIT").await.is_err(),
            "it has lost more than its transaction"
        );
        assert_eq!(fake.count("Q:COMMIT"), 0);
    });
}

/// Whether all threads of a process have stopped.
fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    threads.flatten().all(|thread| {
        own_file::read_to_string(thread.path().join("status"))
            .is_ok_and(|status| status.contains("(stopped)"))
    })
}
