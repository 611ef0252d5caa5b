//! Transactions of Connector/J, pgjdbc, psycopg, asyncpg and PyMySQL with default settings.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::lab::{Cluster, Lab, READER, Role, WRITER};
use crate::limits::{LIMIT, SEARCH, limit};
use crate::searches::blocked_search;

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/workload/programs");

fn variable(name: &str) -> String {
    std::env::var(name).expect("deploy/test sets it")
}

/// `Transactions.java`.
struct Java(Child, Lines<BufReader<ChildStdout>>);

impl Java {
    fn start() -> Self {
        let mut child = Command::new("java")
            .args([
                "-XX:TieredStopAtLevel=1",
                "-cp",
                &variable("QUORUMSQL_CORPUS_JAVA"),
            ])
            .arg(format!("{PROGRAMS}/Transactions.java"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self(child, lines)
    }

    fn transaction(&mut self, lab: &Lab<'_>, is_read_only: bool, query: &str) -> String {
        let (scheme, port) = lab.pick(("mysql", 6033), ("postgresql", 6133));
        let url = format!("jdbc:{scheme}://{}:{port}/demo", lab.demo.host(1));
        writeln!(
            self.0.stdin.as_ref().unwrap(),
            "{url}|{is_read_only}|{query}"
        )
        .unwrap();
        self.1.next().expect("the session goes on").unwrap()
    }
}

impl Drop for Java {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test(flavor = "multi_thread")]
async fn transactions_of_drivers_meet_routes_limits_and_timeouts() {
    let mut java = Java::start();
    let cluster = Cluster::start(1).await;
    let labs = cluster.labs();
    for lab in &labs {
        step!(read_only_transactions_reach_the_replica(lab, &mut java).await);
        stage!(first_statements_are_limited(lab, &mut java).await);
        // Under the limit, a BEGIN is deferred.
        step!(
            deferred_transactions_reach_the_replica =
                read_only_transactions_reach_the_replica(lab, &mut java).await
        );
    }
    step!(searches_of_python_wait(&labs[1]).await);
    for lab in &labs {
        step!(later_searches_of_python_need_a_slot(lab).await);
    }
}

async fn read_only_transactions_reach_the_replica(lab: &Lab<'_>, java: &mut Java) {
    let query = format!(
        "SELECT {} FROM accounts",
        lab.pick("@@port", "inet_server_port()")
    );
    let on = |role| format!("{0},{0}", lab.port(role));
    let reads = "match_digest = '^SELECT', destination_hostgroup = 20";
    let vouches = "match_digest = 'READ ONLY', destination_hostgroup = 20, multiplex = 2";
    for (rules, default, role) in [
        (&[][..], READER, Role::Replica),
        (&[reads], WRITER, Role::Primary),
        (&[vouches], WRITER, Role::Replica),
        (&[vouches, reads], WRITER, Role::Replica),
    ] {
        lab.rules(rules).await;
        let user =
            format!("UPDATE {{p}}_users SET default_hostgroup = {default} WHERE username = 'ann'");
        lab.load("USERS", &[&user]).await;
        assert_eq!(java.transaction(lab, true, &query), on(role), "{rules:?}");
        assert_eq!(java.transaction(lab, false, &query), on(Role::Primary));
    }
}

async fn first_statements_are_limited(lab: &Lab<'_>, java: &mut Java) {
    lab.rules(&["match_digest = 'AS slow', timeout = 100"])
        .await;
    let lock = lab.lock("items").await;
    let state = java.transaction(lab, false, "SELECT id AS slow FROM items");
    assert_eq!(state, lab.pick("70100", "57014"));

    limit(lab, "max_concurrency, queue_timeout_ms", "1, 50").await;
    let running = lab.send(1, "demo", lab.nearest()).await;
    lab.await_on_server(SEARCH, 1).await;
    let state = java.transaction(lab, false, lab.nearest());
    assert_eq!(state, lab.pick("HY000", "57014"));
    drop(lock);
    running.await.unwrap().unwrap();
}

async fn searches_of_python_wait(lab: &Lab<'_>) {
    lab.rules(&[]).await;
    limit(lab, "max_concurrency, queue_timeout_ms", "1, 60000").await;
    let lock = lab.lock("items").await;
    let url = format!("postgresql://demo:demo@{}:6133/demo", lab.demo.host(1));
    let python = Command::new(variable("QUORUMSQL_PYTHON"))
        .args([&format!("{PROGRAMS}/searches.py"), &url, lab.nearest()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    lab.await_admin(1, LIMIT, "1,3").await;
    lab.await_on_server(SEARCH, 1).await;
    drop(lock);
    assert_eq!(python.wait_with_output().unwrap().stdout, b"[1, 1, 1, 1]\n");
}

async fn later_searches_of_python_need_a_slot(lab: &Lab<'_>) {
    let outcomes = || {
        let output = Command::new(variable("QUORUMSQL_PYTHON"))
            .arg(format!("{PROGRAMS}/later_searches.py"))
            .args([lab.protocol.name(), &lab.demo.host(1), lab.nearest()])
            .stderr(Stdio::inherit())
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let each = |outcome: &str| format!("{outcome}\n").repeat(lab.pick(1, 3));
    lab.rules(&[]).await;
    limit(lab, "max_concurrency, queue_timeout_ms", "1, 50").await;
    let lock = lab.lock("turns").await;
    let running = lab.send(1, "demo", &blocked_search(lab)).await;
    lab.await_on_server(SEARCH, 1).await;
    assert_eq!(outcomes(), each(lab.limited()));
    drop(lock);
    running.await.unwrap().unwrap();
    limit(lab, "max_concurrency, queue_timeout_ms", "1, 60000").await;
    assert_eq!(outcomes(), each("1"));
}
