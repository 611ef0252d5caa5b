//! A demo, and clients of both protocols.

use std::time::Duration;

use quorumsql_harness::admin;
use quorumsql_harness::client::{Client, Protocol, Rows};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::wait::{Polling, eventually};

/// Timings with which a busy machine causes no election.
pub(crate) const PATIENT: [(&str, &str); 4] = [
    ("QUORUMSQL_RAFT__HEARTBEAT", "500ms"),
    ("QUORUMSQL_RAFT__ELECTION_MIN", "1s"),
    ("QUORUMSQL_RAFT__ELECTION_MAX", "2s"),
    ("QUORUMSQL_RAFT__STORAGE_TIMEOUT", "30s"),
];

pub(crate) const POLLING: Polling = Polling::every_ms(100, Duration::from_secs(90));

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

    /// Starts a killed node, and waits until the node takes clients.
    pub(crate) async fn restart(&mut self, node: usize, environment: &Environment) {
        self.demo.restart_with(node, &patient(environment));
        let address = (&*self.demo.host(node), 6033);
        eventually("the node", POLLING, async || {
            Client::mysql(address, ("demo", "demo"), None).await.is_ok()
        })
        .await;
    }

    pub(crate) async fn client(&self, node: usize, protocol: Protocol) -> Client {
        Nodes::of(&self.demo, protocol).client(node).await
    }

    /// Runs an admin script on node 1.
    pub(crate) async fn sql(&self, script: &str) -> Rows {
        admin::run(&self.demo.host(1), script).await.expect(script)
    }

    /// Sets a variable, named without the protocol prefix.
    pub(crate) async fn set(&self, protocol: Protocol, name: &str, value: &str) {
        let sql = format!("SET {{p}}-{name} = '{value}'; LOAD {{p}} VARIABLES TO RUNTIME");
        self.sql(&protocol.expand(&sql)).await;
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
