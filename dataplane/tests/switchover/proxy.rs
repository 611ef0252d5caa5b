//! A data plane with one domain. All statements go to the writer hostgroup.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::rules::{CompileOptions, RuleActions, RuleRow, RuleSet};
use quorumsql_config::{
    Demotion, HostgroupId, Protocol, ProtocolConfig, ReplicationPair, RuntimeConfig, RuntimeState,
    Server, User, Variables,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::wait::eventually;
use quorumsql_observe::stats::{PoolRow, SessionStats};
use quorumsql_servers::consistency::WriterProof;
use quorumsql_servers::fence::{BootTime, Fence, FenceScope};

use crate::client::{Client, LIMIT, POLLING};
use crate::database::Database;
use crate::fixtures::{await_first_verdicts, listen, local_address, placement};

const WRITER: HostgroupId = HostgroupId(10);
const READER: HostgroupId = HostgroupId(20);

/// `failover-reconnect_burst`.
pub(crate) const BURST: u32 = 8;

pub(crate) struct Proxy {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
    protocol: Protocol,
}

impl Proxy {
    /// Statements that contain the word `hurried` have a `timeout`. So has the copy of
    /// `SELECT n AS mirrored`, which inserts `n`.
    pub(crate) fn start(writer: &Database) -> Self {
        Self::start_with(writer, |_| {})
    }

    /// Like [`Self::start`], with a `change` of the configuration.
    pub(crate) fn start_with(writer: &Database, change: impl FnOnce(&mut ProtocolConfig)) -> Self {
        let user = User::new("demo", "demo", WRITER, 5000);
        let rule = RuleRow {
            rule_id: 1,
            match_pattern: Some("hurried".into()),
            timeout: Some(500),
            ..RuleRow::default()
        };
        let mirror = RuleRow {
            rule_id: 2,
            match_pattern: Some("mirrored".into()),
            actions: RuleActions {
                mirror_flag_out: Some(1),
                ..RuleActions::default()
            },
            ..RuleRow::default()
        };
        let copy = RuleRow {
            rule_id: 3,
            flag_in: 1,
            match_pattern: Some(r"SELECT (\d+) AS mirrored".into()),
            replace_pattern: Some(r"INSERT INTO t VALUES (\1)".into()),
            ..rule.clone()
        };
        let variables = Variables {
            connect_timeout_server: LIMIT,
            connect_timeout_server_max: LIMIT,
            shun_recovery_time: LIMIT,
            reconnect_burst: BURST,
            default_charset: writer.pick("utf8mb4", "UTF8").into(),
            ..Variables::default()
        };
        let mut side = ProtocolConfig {
            users: [("demo".to_owned(), Arc::new(user))].into(),
            rules: Arc::new(
                RuleSet::compile(vec![rule, mirror, copy], CompileOptions::default())
                    .expect("the rules are good")
                    .0,
            ),
            pairs: ReplicationPair {
                writer: WRITER,
                reader: READER,
            }
            .into(),
            variables: Arc::new(variables),
            ..ProtocolConfig::default()
        };
        change(&mut side);
        let side = Arc::new(side);
        let config = Arc::new(RuntimeConfig {
            index: 1,
            revision: 1,
            mysql: Arc::clone(&side),
            pgsql: side,
        });
        let state = RuntimeState {
            config,
            ..RuntimeState::default()
        };
        let plane =
            DataPlane::start(DataPlaneOptions::of_environment(1, 1), state).expect("workers start");
        let port = listen(&plane, writer.protocol());
        let proxy = Self {
            plane,
            port,
            protocol: writer.protocol(),
        };
        proxy.place(&[writer.port()], None);
        proxy
    }

    /// Puts writers in force, and optionally a former writer with a drain time.
    pub(crate) fn place(&self, writers: &[u16], demoted: Option<(u16, Duration)>) {
        self.place_in(WRITER, writers, demoted);
    }

    /// No server is the writer.
    pub(crate) fn close(&self, reader: &Database) {
        self.place_in(READER, &[reader.port()], None);
    }

    fn place_in(&self, hostgroup: HostgroupId, ports: &[u16], demoted: Option<(u16, Duration)>) {
        let servers = ports
            .iter()
            .map(|port| Server::new(hostgroup, local_address(*port), 200))
            .collect();
        let placement = placement(self.protocol, servers);
        let demotion = demoted.map(|(port, drain)| Demotion {
            protocol: self.protocol,
            hostgroup: WRITER,
            address: local_address(port),
            drain,
        });
        self.plane.swap(RuntimeState {
            config: self.plane.config(),
            placement: Arc::new(placement.with_demotions(Vec::from_iter(demotion))),
        });
    }

    pub(crate) fn move_writer(&self, old: &Database, new: &Database, drain: Duration) {
        self.place(&[new.port()], Some((old.port(), drain)));
    }

    /// Pauses or resumes all PostgreSQL databases.
    pub(crate) fn pause(&self, is_paused: bool) {
        let mut config = RuntimeConfig::clone(&self.plane.config());
        let side = Arc::make_mut(&mut config.pgsql);
        Arc::make_mut(&mut side.variables).paused.all = is_paused;
        config.index += 1;
        self.plane.swap(RuntimeState {
            config: Arc::new(config),
            placement: self.plane.placement(),
        });
    }

    /// Grants a lease from now on.
    pub(crate) fn lease(&self, scope: FenceScope, lease: Duration) {
        let hostgroups = vec![WRITER, READER];
        let renewed = Some(BootTime::now());
        self.plane.set_fences(vec![Fence {
            protocol: self.protocol,
            writer: WRITER,
            hostgroups,
            scope,
            renewed,
            lease,
        }]);
    }

    /// Gives a proof of the writer that lasts for `time` from now on.
    pub(crate) fn prove(&self, time: Duration) {
        let proof = WriterProof {
            protocol: self.protocol,
            writer: WRITER,
            until: Some(BootTime(BootTime::now().0 + time)),
        };
        let proofs = [(WRITER, proof), (READER, proof)];
        self.plane.set_writer_proofs(proofs.into_iter().collect());
    }

    /// A client that has run `statements`.
    pub(crate) async fn client(&self, statements: &[&str]) -> Client {
        let mut client = Client::connect(self.protocol, self.port)
            .await
            .expect("demo logs in");
        client.run(statements).await;
        client
    }

    /// Has the catalog read. Until then, any read may be a write through a view, and no connection
    /// passes to another client.
    pub(crate) async fn read_catalog(&self) {
        self.client(&["SELECT 1"]).await;
        await_first_verdicts(&self.plane, self.protocol).await;
        let is_released = async || self.plane.stats().pool.iter().all(|row| row.used == 0);
        eventually("the release", POLLING, is_released).await;
    }

    pub(crate) fn failed_copies(&self) -> u64 {
        self.plane.stats().sessions[self.protocol.index()].mirror_failed
    }

    pub(crate) fn counters(&self) -> SessionStats {
        *self.plane.stats().sessions(self.protocol)
    }

    pub(crate) fn row(&self, port: u16) -> PoolRow {
        self.plane
            .stats()
            .pool
            .into_iter()
            .find(|row| row.address.port == port)
            .expect("the server has a row")
    }

    /// Waits until a switchover from the server at `port` would wait for `count` sessions.
    pub(crate) async fn until_work_on(&self, port: u16, count: usize) {
        let address = local_address(port);
        let counted = async {
            while self.plane.work_on(self.protocol, WRITER, &address).await != count {
                tokio::task::yield_now().await;
            }
        };
        let in_time = tokio::time::timeout(LIMIT, counted).await;
        assert!(in_time.is_ok(), "the work never counts {count} sessions");
    }

    /// Waits until `count` more statements have come from clients.
    pub(crate) fn received(&self, count: u64) -> impl Future<Output = ()> {
        let all = || self.plane.stats().sessions[self.protocol.index()].queries;
        let goal = all() + count;
        eventually("statements of clients", POLLING, async move || {
            all() >= goal
        })
    }

    /// Waits until `count` more requests have sent a ping.
    pub(crate) fn pinged(&self, count: u64) -> impl Future<Output = ()> {
        let goal = self.counters().pinged + count;
        eventually("pings", POLLING, async move || {
            self.counters().pinged >= goal
        })
    }

    /// Waits until `count` more statements have been sent to servers.
    pub(crate) fn sent(&self, count: u64) -> impl Future<Output = ()> {
        let all = || self.plane.stats().sessions[self.protocol.index()].forwarded;
        let goal = all() + count;
        eventually("statements to be sent", POLLING, async move || {
            all() >= goal
        })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}
