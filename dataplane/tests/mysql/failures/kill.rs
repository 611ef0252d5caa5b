//! KILL of sessions that wait for a server or for the client.

use quorumsql_harness::wire::mysql::{ERR, Packet, frame};

use super::*;

#[test]
fn kill_query_ends_what_was_not_sent_yet() {
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.default_query_timeout = Duration::from_secs(60);
    let proxy = Setup {
        connections: 2,
        users: vec![("other".into(), "other".into())],
        ..setup
    }
    .start();
    block_on(async {
        let mut victim = client_of(&proxy).await;
        let id = text(&mut victim, "SELECT CONNECTION_ID()").await;
        run(&mut victim, &["SET unique_checks=0"]).await;
        fake.script(At::Command("Q:SET SESSION unique_checks"), Act::Stall, 1);
        let running = tokio::spawn(async move {
            let code = error(&mut victim, "SELECT 1").await;
            (text(&mut victim, "SELECT 1").await, code)
        });
        eventually("the SET", POLLING, async || {
            equal(fake.count("Q:SET SESSION unique_checks"), 1)
        })
        .await;
        let mut killer = client_of(&proxy).await;
        run(&mut killer, &[&format!("KILL QUERY {id}")]).await;
        assert_eq!(running.await.unwrap(), ("1".to_owned(), 1317));
        let foreign = (2_u32 << 24) + 5;
        proxy.plane.kill_elsewhere_by(Box::new(move |request| {
            Box::pin(async move {
                if request.session == foreign {
                    KillOutcome::Killed
                } else {
                    KillOutcome::NoSession
                }
            })
        }));
        run(&mut killer, &[&format!("KILL {foreign}")]).await;
        for unknown in [u32::MAX, 0, (1 << 24) + 0xff_ffff] {
            let Err(Error::Server(error)) = killer.query_drop(format!("KILL {unknown}")).await
            else {
                panic!("no error")
            };
            assert_eq!(
                (error.code, error.message),
                (1094, format!("Unknown thread id: {unknown}"))
            );
        }
        let options = proxy.quiet_options("other");
        let mut stranger = Conn::new(options).await.unwrap();
        let id = text(&mut stranger, "SELECT CONNECTION_ID()").await;
        for sql in [format!("KILL {id}"), format!("KILL QUERY {id}")] {
            assert_eq!(error(&mut killer, &sql).await, 1095);
        }
        assert_eq!(
            text(&mut stranger, "SELECT CONNECTION_ID()").await,
            id,
            "it lives"
        );
        stranger.disconnect().await.unwrap();
        killer.disconnect().await.unwrap();
    });
}

/// Within a transaction nothing but a KILL of the session ends the wait for what goes before a statement.
#[test]
fn kill_ends_a_session_whose_server_is_silent_before_the_statement() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 2);
    block_on(async {
        let mut victim = client_of(&proxy).await;
        let id = text(&mut victim, "SELECT CONNECTION_ID()").await;
        let prepared = victim.prep("SELECT 1").await.unwrap();
        drop_the_connection(&fake, &mut victim).await;
        run(&mut victim, &["BEGIN"]).await;
        let asked = fake.count("P:SELECT 1");
        fake.script(At::Command("P:SELECT 1"), Act::Stall, 1);
        let running = tokio::spawn(async move { victim.exec_drop(&prepared, ()).await });
        eventually("the prepare", POLLING, async || {
            fake.count("P:SELECT 1") > asked
        })
        .await;
        let mut killer = client_of(&proxy).await;
        run(&mut killer, &[&format!("KILL {id}")]).await;
        assert!(running.await.unwrap().is_err());
    });
}

/// A partly sent row is followed by the rest or by the end of the connection, never by an error.
/// KILL waits for no client.
#[test]
fn kill_does_not_wait_for_a_client_that_does_not_read() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let mut reader = Client::log_in(proxy.port, PLAIN);
    block_on(proxy.await_schema());
    reader.query("SELECT REPEAT('r', 100000) FROM seq_1_to_100000");
    while !is_blocked_writing(&server) {}
    switch(&proxy, ServerStatus::OfflineHard);
    while is_blocked_writing(&server) {}
    reader.columns();
    let end = std::iter::from_fn(|| reader.receive_or_end().unwrap())
        .find(|packet| packet.payload.len() != 100_004);
    match &end {
        Some(Packet { payload, .. }) => assert_eq!(payload[0], ERR, "{} bytes", payload.len()),
        None => assert!(!reader.unread.contains(&ERR)),
    }
    switch(&proxy, ServerStatus::Online);

    // The proxy's own answers fill all buffers, until the proxy stops reading from the client.
    let [mut asker, mut killer] = Client::several(proxy.port);
    asker.query("SELECT CONNECTION_ID()");
    asker.columns();
    let kill = format!("KILL {}", String::from_utf8_lossy(&asker.packet()[1..]));
    asker
        .socket
        .set_write_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    let questions = frame(0, b"\x03SELECT CONNECTION_ID()").repeat(1000);
    while asker.socket.write_all(&questions).is_ok() {}
    killer.run(&kill);
    block_on(eventually("the end of the session", POLLING, async || {
        proxy.plane.stats().sessions(Protocol::Mysql).connected == 2 - u64::from(end.is_none())
    }));
}
