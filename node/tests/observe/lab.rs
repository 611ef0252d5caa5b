//! A demo, and clients of both protocols.

use std::time::{Duration, Instant};

use quorumsql_harness::cluster::Demo;

use crate::client::{Client, Rows};

/// A busy machine is not to cost the cluster its leader.
pub(crate) const PATIENT: [(&str, &str); 4] = [
    ("QUORUMSQL_RAFT__HEARTBEAT", "500ms"),
    ("QUORUMSQL_RAFT__ELECTION_MIN", "1s"),
    ("QUORUMSQL_RAFT__ELECTION_MAX", "2s"),
    ("QUORUMSQL_RAFT__STORAGE_TIMEOUT", "30s"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Mysql,
    Pgsql,
}

impl Protocol {
    pub(crate) const BOTH: [Self; 2] = [Self::Mysql, Self::Pgsql];

    pub(crate) fn pick<T>(self, mysql: T, pgsql: T) -> T {
        if self == Self::Mysql { mysql } else { pgsql }
    }

    /// Puts its name in the place of `{p}`.
    pub(crate) fn expand(self, text: &str) -> String {
        text.replace("{p}", self.pick("mysql", "pgsql"))
    }
}

pub(crate) type Environment = Vec<(&'static str, String)>;

pub(crate) struct Lab {
    pub(crate) demo: Demo,
}

fn patient(environment: &Environment) -> Vec<(&str, &str)> {
    let given = environment.iter().map(|(name, value)| (*name, &**value));
    PATIENT.into_iter().chain(given).collect()
}

impl Lab {
    pub(crate) fn start(nodes: usize, args: &[&str], environment: &Environment) -> Self {
        let demo = Demo::start_with(nodes, args, &patient(environment));
        Self { demo }
    }

    /// Starts a node that was killed, and waits until it takes clients.
    pub(crate) async fn restart(&mut self, node: usize, environment: &Environment) {
        self.demo.restart_with(node, &patient(environment));
        let address = (&*self.demo.host(node), 6033);
        eventually("the node", async || {
            Client::mysql(address, ("demo", "demo"), None).await.is_ok()
        })
        .await;
    }

    pub(crate) async fn client(&self, node: usize, protocol: Protocol) -> Client {
        let (host, account) = (self.demo.host(node), ("demo", "demo"));
        match protocol {
            Protocol::Mysql => Client::mysql((&host, 6033), account, Some("demo")).await,
            Protocol::Pgsql => Client::pgsql((&host, 6133), account, "demo").await,
        }
        .unwrap()
    }

    /// Runs statements that are separated by `; ` on node 1, and returns the rows of the last.
    pub(crate) async fn admin(&self, statements: &str) -> Rows {
        let (mut admin, mut rows) = (Client::admin(&self.demo.host(1)).await, Rows::new());
        for sql in statements.split("; ") {
            rows = admin.query(sql).await.expect(sql);
        }
        rows
    }

    /// Sets a variable, named without its protocol.
    pub(crate) async fn set(&self, protocol: Protocol, name: &str, value: &str) {
        let sql = format!("SET {{p}}-{name} = '{value}'; LOAD {{p}} VARIABLES TO RUNTIME");
        self.admin(&protocol.expand(&sql)).await;
    }

    /// The value of a series on node 1, written with `'` for `"`; 0 if it is absent.
    pub(crate) fn metric(&self, series: &str) -> f64 {
        self.metric_of(1, series)
    }

    pub(crate) fn metric_of(&self, node: usize, series: &str) -> f64 {
        let (_, page) = self.demo.http(node, "/metrics").unwrap_or_default();
        let start = series.replace('\'', "\"") + " ";
        let value = page.lines().find_map(|line| line.strip_prefix(&start));
        value.map_or(0.0, |value| value.parse().unwrap())
    }
}

/// Polls `test` until it holds.
pub(crate) async fn eventually(what: &str, mut test: impl AsyncFnMut() -> bool) {
    until(async || test().await.then_some(()).ok_or_else(|| what.to_owned())).await;
}

/// Polls `test` until it has an answer. Its error says what is missing.
pub(crate) async fn until<T>(mut test: impl AsyncFnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + Duration::from_secs(90);
    loop {
        match test().await {
            Ok(answer) => return answer,
            Err(missing) => assert!(Instant::now() < end, "waited in vain: {missing}"),
        }
        // The pause between two looks at the condition.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
