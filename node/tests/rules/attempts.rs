//! `delay`, `retries` and `reconnect`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};
use tokio::net::TcpListener;

use crate::definitions::create_writing_view;
use crate::lab::Lab;
use crate::relay;

/// The hostgroup behind the [`Cutter`].
const CUT: u32 = 40;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.root("CREATE TABLE attempts (a INT)");
    steps!(lost_connections(lab).await);
    step!(a_delayed_statement_has_not_run_and_can_be_cancelled(lab).await);
}

/// A way to the server on which connections break when an answer contains `cut me`.
#[derive(Default)]
struct Cutter {
    /// How many more break.
    left: AtomicU32,
}

impl Cutter {
    async fn serve(self: Arc<Self>, listener: TcpListener, server: u16) {
        let passes = move |answer: &[u8]| std::future::ready(!self.cuts(answer));
        relay::serve(listener, server, passes).await;
    }

    fn cuts(&self, answer: &[u8]) -> bool {
        let take = |left: u32| left.checked_sub(1);
        answer.windows(6).any(|part| part == b"cut me")
            && self
                .left
                .try_update(Ordering::SeqCst, Ordering::SeqCst, take)
                .is_ok()
    }
}

#[has_steps]
async fn lost_connections(lab: &Lab) {
    let cutter = Arc::new(Cutter::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    lab.add_server(CUT, listener.local_addr().unwrap().port())
        .await;
    let serving = tokio::spawn(Arc::clone(&cutter).serve(listener, lab.server.port()));
    lab.await_verdict(1, CUT).await;
    // The connections that break must not put the server out of service.
    lab.set("shun_on_failures", "1000").await;
    let warnings = lab
        .rules(&[
            &format!("destination_hostgroup = {CUT}"),
            "match_digest = '^SELECT.* AS three', retries = 3",
            "match_digest = 'AS none', retries = 0",
            "match_digest = 'AS stays', retries = 3, reconnect = 0",
            "match_digest = '^INSERT', retries = 3",
            "match_pattern = 'cot', replace_pattern = 'cut'",
        ])
        .await;
    for named in [
        "4, column retries",
        "4, column reconnect",
        "5, column retries",
    ] {
        assert!(warnings.contains(named), "{warnings}");
    }
    assert_eq!(warnings.matches("rule_id").count(), 3, "{warnings}");
    step!(a_read_runs_again(lab, &cutter).await);
    step!(a_write_runs_once(lab, &cutter).await);
    step!(a_read_of_a_view_that_writes_runs_once(lab, &cutter).await);
    lab.set("shun_on_failures", "5").await;
    lab.load(
        "SERVERS",
        &[&format!(
            "DELETE FROM {{p}}_servers WHERE hostgroup_id = {CUT}"
        )],
    )
    .await;
    serving.abort();
}

async fn a_read_runs_again(lab: &Lab, cutter: &Cutter) {
    // The marker is in the rows, not in the text or the description.
    let attempts = async |form, name: &str| {
        cutter.left.store(100, Ordering::SeqCst);
        let sql = format!("SELECT CONCAT('cut', ' me') AS {name}");
        let lost = lab.client(1).await.run(form, &sql).await.unwrap_err();
        assert_eq!(lost.code, lab.pick("2013", "08006"), "{lost:?}");
        100 - cutter.left.swap(0, Ordering::SeqCst)
    };
    for form in FORMS {
        for (name, expected) in [
            ("usual", 2),
            ("three", 4),
            ("none", 1),
            ("stays", 1),
            ("hinted /* query_retries=2 */", 3),
        ] {
            assert_eq!(attempts(form, name).await, expected, "{form:?} {name}");
        }
        cutter.left.store(3, Ordering::SeqCst);
        let sql = "SELECT CONCAT('cot', ' me') AS three";
        assert_eq!(lab.client(1).await.values(form, sql).await, "cut me");
    }
    for (variable, value, expected, default) in [
        ("query_retries_on_failure", "2", 3, "1"),
        ("default_reconnect", "false", 1, "true"),
    ] {
        lab.set(variable, value).await;
        assert_eq!(attempts(Form::Text, "usual").await, expected, "{variable}");
        lab.set(variable, default).await;
    }
}

/// The marker comes back in the error about a value that is no number.
async fn a_write_runs_once(lab: &Lab, cutter: &Cutter) {
    let value = lab.pick("CONCAT('cut', ' me')", "CONCAT('cut', ' me')::int");
    for form in FORMS {
        cutter.left.store(100, Ordering::SeqCst);
        let sql = format!("INSERT INTO attempts VALUES ({value})");
        let lost = lab.client(1).await.run(form, &sql).await.unwrap_err();
        assert_eq!(lost.code, lab.pick("2013", "08007"), "{lost:?}");
        assert_eq!(cutter.left.swap(0, Ordering::SeqCst), 99, "{form:?}");
    }
}

async fn a_read_of_a_view_that_writes_runs_once(lab: &Lab, cutter: &Cutter) {
    cutter.left.store(0, Ordering::SeqCst);
    create_writing_view(lab, &mut lab.client(1).await, "drawn").await;
    for form in FORMS {
        cutter.left.store(100, Ordering::SeqCst);
        let mut client = lab.client(1).await;
        let lost = client.run(form, "SELECT a FROM drawn").await.unwrap_err();
        assert_eq!(lost.code, lab.pick("2013", "08007"), "{lost:?}");
        assert_eq!(cutter.left.swap(0, Ordering::SeqCst), 99, "{form:?}");
    }
    assert_eq!(lab.root("SELECT count(*) FROM drawn_log"), "2");
}

async fn a_delayed_statement_has_not_run_and_can_be_cancelled(lab: &Lab) {
    lab.set("default_query_delay", "3600000").await;
    lab.rules(&[
        "match_digest = '^(SELECT|KILL)', delay = 0",
        "match_digest = 'AS briefly', delay = 2",
    ])
    .await;
    let mut other = lab.client(1).await;
    for form in FORMS {
        let mut client = lab.client(1).await;
        assert_eq!(client.values(form, "SELECT 1 AS briefly").await, "1");
        let (id, token) = match &client {
            Client::Mysql(conn) => (conn.id(), None),
            Client::Pgsql(client) => (0, Some(client.cancel_token())),
        };
        let insert = "INSERT INTO attempts VALUES (1)";
        let statement = client.prepare(insert).await.unwrap();
        let delayed = tokio::spawn(async move {
            match form {
                Form::Text => client.query(insert).await,
                Form::Prepared => client.execute(&statement, &[]).await,
            }
        });
        eventually("the cancel to meet the statement", PATIENCE, async || {
            match &token {
                Some(token) => token.cancel_query(tokio_postgres::NoTls).await.unwrap(),
                None => drop(other.query(&format!("KILL QUERY {id}")).await),
            }
            delayed.is_finished()
        })
        .await;
        let cancelled = delayed.await.unwrap().unwrap_err();
        assert_eq!(cancelled.code, lab.pick("1317", "57014"), "{cancelled:?}");
    }
    assert_eq!(lab.root("SELECT COUNT(*) FROM attempts"), "0");
    lab.set("default_query_delay", "0").await;
}
