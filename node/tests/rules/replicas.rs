//! The choice between two servers of a hostgroup: one that is near, and one behind a slow relay.

use std::time::Duration;

use quorumsql_harness::client::Form;
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::Lab;
use crate::relay::SlowRelay;

const BOTH: u32 = 50;
const SLOW_START: Duration = Duration::from_secs(2);

struct Servers<'a> {
    lab: &'a Lab,
    /// The fast one's, then the slow one's.
    ports: [u16; 2],
}

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let relay = SlowRelay::start(lab.server.port()).await;
    let ports = [lab.server.port(), relay.port];
    for port in ports {
        lab.add_server(BOTH, port).await;
    }
    lab.rules(&[&format!("destination_hostgroup = {BOTH}")])
        .await;
    lab.await_verdict(1, BOTH).await;
    let servers = Servers { lab, ports };
    step!(wrong_settings_are_refused(&servers).await);
    step!(the_own_zone_comes_first_until_it_is_full(&servers).await);
    step!(a_busy_server_is_left_alone(&servers).await);
    step!(the_fastest_is_chosen(&servers).await);
    step!(one_that_returns_begins_cold(&servers).await);
    let delete = |table| format!("DELETE FROM {{p}}_{table} WHERE hostgroup_id = {BOTH}");
    lab.load(
        "SERVERS",
        &[&delete("servers"), &delete("hostgroup_attributes")],
    )
    .await;
}

fn settings(json: &str) -> String {
    format!(
        "REPLACE INTO {{p}}_hostgroup_attributes (hostgroup_id, hostgroup_settings) \
         VALUES ({BOTH}, '{json}')"
    )
}

impl Servers<'_> {
    fn update(&self, server: usize, assignment: &str) -> String {
        let port = self.ports[server];
        format!(
            "UPDATE {{p}}_servers SET {assignment} WHERE hostgroup_id = {BOTH} AND port = {port}"
        )
    }

    /// A column of the pools of node 2.
    async fn pools(&self, column: &str) -> [u64; 2] {
        let sql = format!(
            "SELECT {column} FROM stats_{{p}}_connection_pool WHERE hostgroup = {BOTH} \
             ORDER BY srv_port = {}",
            self.ports[1]
        );
        let rows = self.lab.admin(1, &sql).await;
        [0, 1].map(|row| rows[row][0].parse().unwrap())
    }

    /// How many of eight statements each server gets.
    async fn shares(&self) -> [u64; 2] {
        let mut client = self.lab.client(1).await;
        let before = self.pools("Queries").await;
        for _ in 0..8 {
            client.values(Form::Text, "SELECT 1").await;
        }
        let after = self.pools("Queries").await;
        [after[0] - before[0], after[1] - before[1]]
    }
}

async fn wrong_settings_are_refused(servers: &Servers<'_>) {
    for (json, reason) in [
        (r#"{"balance": "fastest"}"#, "key balance must be"),
        (r#"{"zones": ["a"]}"#, "key zones must be"),
        (r#"{"zones": {"a": ["db"], "b": ["db"]}}"#, "names db twice"),
        (r#"{"slow_start_ms": -1}"#, "key slow_start_ms must be"),
    ] {
        let refused = servers.lab.try_load("SERVERS", &[&settings(json)]).await;
        assert!(refused.unwrap_err().message.contains(reason), "{json}");
    }
}

/// The nodes' zone is `demo`.
async fn the_own_zone_comes_first_until_it_is_full(servers: &Servers<'_>) {
    let slow = servers.ports[1];
    let zones = format!(r#"{{"zones": {{"demo": ["127.0.0.1:{slow}"], "b": ["127.0.0.1"]}}}}"#);
    let changes = [
        &settings(&zones),
        &*servers.update(1, "max_connections = 1"),
    ];
    assert_eq!(servers.lab.load("SERVERS", &changes).await, "");
    assert_eq!(servers.shares().await, [0, 8]);
    assert!(servers.lab.explain("SELECT 1").await.contains("zone demo"));
    let mut holder = servers.lab.client(1).await;
    holder.values(Form::Text, "BEGIN").await;
    assert_eq!(servers.shares().await, [8, 0]);
    holder.values(Form::Text, "COMMIT").await;
}

async fn a_busy_server_is_left_alone(servers: &Servers<'_>) {
    let least = settings(r#"{"balance": "least_connections"}"#);
    let changes = [&least, &*servers.update(1, "max_connections = 100")];
    servers.lab.load("SERVERS", &changes).await;
    let mut holder = servers.lab.client(1).await;
    holder.values(Form::Text, "BEGIN").await;
    let [fast, slow] = servers.pools("ConnUsed").await;
    assert_eq!(servers.shares().await, [8 * slow, 8 * fast]);
    holder.values(Form::Text, "COMMIT").await;
}

async fn the_fastest_is_chosen(servers: &Servers<'_>) {
    let latency = settings(r#"{"balance": "latency"}"#);
    let changes = [&latency, &*servers.update(1, "weight = 10000")];
    servers.lab.load("SERVERS", &changes).await;
    let is_fast = async || servers.shares().await == [8, 0];
    eventually("the monitor's pings to decide", PATIENCE, is_fast).await;
}

/// Without a slow start, the server's weight would attract nearly all statements at once.
async fn one_that_returns_begins_cold(servers: &Servers<'_>) {
    let slow_start = SLOW_START.as_millis();
    let gradual = settings(&format!(r#"{{"slow_start_ms": {slow_start}}}"#));
    let changes = [&gradual, &*servers.update(1, "weight = 10000")];
    servers.lab.load("SERVERS", &changes).await;
    let status = async |status: &str| {
        let update = servers.update(1, &format!("status = '{status}'"));
        servers.lab.load("SERVERS", &[&update]).await
    };
    // A busy machine may take all of the slow start for one attempt.
    eventually(
        "the other server to get most statements",
        PATIENCE,
        async || {
            status("OFFLINE_SOFT").await;
            status("ONLINE").await;
            servers.shares().await[0] > 4
        },
    )
    .await;
    let is_warm = async || servers.shares().await == [0, 8];
    eventually("the server to have its share back", PATIENCE, is_warm).await;
}
