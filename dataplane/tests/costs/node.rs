//! A data plane with one worker and default variables, in front of one server.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, ProbeAccount, Protocol, ProtocolConfig, Server, Variables};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::depth;
use quorumsql_harness::wait::{Polling, eventually};

use crate::fixtures::{first_state, listen, local_address, plain_user};

pub(crate) struct Node {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
    protocol: Protocol,
}

impl Node {
    /// The password of each of the `users` is `demo`.
    pub(crate) fn start(protocol: Protocol, server: u16, users: &[String]) -> Self {
        let hostgroup = HostgroupId(10);
        let user = |name: &String| (name.clone(), Arc::new(plain_user(name, "demo", hostgroup)));
        let side = ProtocolConfig {
            users: users.iter().map(user).collect(),
            monitor: Some(Arc::new(ProbeAccount {
                user: "monitor".into(),
                password: "monitor".into(),
                database: String::new(),
            })),
            // Whether a read is frequent depends on the machine's speed.
            variables: Arc::new(Variables {
                plan_reuse_threshold: 0,
                ..Variables::default()
            }),
            ..ProtocolConfig::default()
        };
        let servers = vec![Server::new(hostgroup, local_address(server), 1000)];
        let state = first_state(protocol, side, servers);
        let plane = DataPlane::start(DataPlaneOptions::of_environment(1, 1), state).unwrap();
        let port = listen(&plane, protocol);
        Self {
            plane,
            port,
            protocol,
        }
    }

    /// How often a session has been pinned.
    pub(crate) fn pins(&self) -> usize {
        let pins = self.plane.pins(self.protocol);
        usize::try_from(pins.iter().map(|row| row.count).sum::<u64>()).unwrap()
    }

    /// Waits until the connection of a client that has left is back in the pool, or closed.
    pub(crate) async fn await_release(&self) {
        let polling = Polling::every_ms(1, Duration::from_secs(60));
        let is_released = async || self.plane.stats().pool.iter().all(|row| row.used == 0);
        eventually("the release", polling, is_released).await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}

/// Runs `round` five times a second, for as long as several polls of each catalog take.
pub(crate) async fn keep_busy(mut round: impl AsyncFnMut()) {
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    for _ in 0..5 * depth(6, 25) {
        pace.tick().await;
        round().await;
    }
}
