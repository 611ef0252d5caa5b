//! Limits of connections while servers are silent or busy.

use super::*;

#[test]
fn a_silent_server_does_not_keep_what_is_limited() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    block_on(async {
        // A reset that is never answered, when a session ends: the connection is closed instead.
        let mut pinned = client_of(&proxy).await;
        run(&mut pinned, &["SET rand_seed1 = 1"]).await;
        fake.script(At::Command("R:"), Act::Stall, 1);
        pinned.disconnect().await.unwrap();
        let mut next = client_of(&proxy).await;
        while next.query_drop("SELECT 1").await.is_err() {}
        assert_eq!(fake.count("R:"), 1);
        // There is one more connection if the first attempt timed out just then.
        assert!(fake.connections() > 1, "the silent one is not used again");
        next.disconnect().await.unwrap();
    });
}

/// At a limit: first come, first served, and who waits too long is told why.
#[test]
fn a_queue_at_the_limit_is_fair_and_has_a_deadline() {
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.default_query_timeout = Duration::from_secs(60);
    setup.variables.connect_timeout_server_max = Duration::from_secs(30);
    let proxy = setup.start();
    block_on(async {
        let mut holder = client_of(&proxy).await;
        run(&mut holder, &["BEGIN"]).await;
        let mut waiting = Vec::new();
        for number in 0..6 {
            let mut client = client_of(&proxy).await;
            let asked = || proxy.plane.stats().sessions(Protocol::Mysql).queries;
            let before = asked();
            waiting.push(tokio::spawn(async move {
                client
                    .query_drop(format!("DO {number}"))
                    .await
                    .map_err(|error| error.to_string())
            }));
            while asked() == before {
                tokio::task::yield_now().await;
            }
        }
        run(&mut holder, &["COMMIT"]).await;
        for client in waiting {
            client.await.unwrap().unwrap();
        }
        let order: Vec<_> = fake
            .log()
            .into_iter()
            .filter(|text| text.starts_with("Q:DO "))
            .collect();
        assert_eq!(
            order,
            (0..6)
                .map(|number| format!("Q:DO {number}"))
                .collect::<Vec<_>>()
        );
        holder.disconnect().await.unwrap();
    });
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    block_on(async {
        let mut holder = client_of(&proxy).await;
        let mut other = client_of(&proxy).await;
        run(&mut holder, &["BEGIN"]).await;
        let Err(Error::Server(error)) = other.query_drop("SELECT 1").await else {
            panic!("no error")
        };
        assert_eq!((error.code, error.state.as_str()), (9001, "HY000"));
        assert!(
            error
                .message
                .starts_with("Max connect timeout reached while reaching hostgroup 10 after "),
            "{}",
            error.message
        );
        assert!(
            error.message.ends_with(&format!(
                "ms (1 connections of 127.0.0.1:{} are in use)",
                fake.port
            )),
            "{}",
            error.message
        );
        assert_eq!(fake.count("Q:SELECT 1"), 0);
        // Statements that are pipelined behind one of these must not run if the first fails.
        for first in [
            "USE test",
            "XA START 'x'",
            "ROLLBACK; BEGIN",
            "CREATE TEMPORARY TABLE t (a INT)",
        ] {
            let mut client = client_of(&proxy).await;
            assert!(
                matches!(client.query_drop(first).await, Err(Error::Server(error)) if error.code == 9001),
                "{first}"
            );
            assert!(
                client.ping().await.is_err(),
                "the session ends behind {first}"
            );
        }
        run(&mut holder, &["COMMIT"]).await;
        run(&mut other, &["SELECT 1"]).await;
    });
}
