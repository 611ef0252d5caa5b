//! Keeps the MCP port, the worker and the worker's configuration in line with the committed
//! configuration.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_admin::AdminServer;
use quorumsql_failover::operator::Operator;
use quorumsql_host::channel::LentSockets;
use quorumsql_host::secrets::SecretReader;
use quorumsql_proto::ai;
use quorumsql_runtime::mcp::{Mcp, McpSettings, McpTarget};
use quorumsql_runtime::tls::Certificates;
use quorumsql_stats::Statistics;
use quorumsql_store::command::{ReadLevel, now_ms};
use quorumsql_tasks::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::process::{Launch, Process, back_off};
use super::service::{self, PrivateSockets, Shared};
use super::targets::{Resolved, Versions};
use super::{Link, config_of, port, rag};

const STARTING: &str = "starting";
pub(super) const RUNNING: &str = "running";

/// The time between two questions to the leader, and between two retries of a failed step.
const TICK: Duration = Duration::from_secs(1);
/// How long a LOAD or MCP TOKEN waits for the worker.
const CONFIRM_TIME: Duration = Duration::from_secs(2);
/// A worker that does not confirm a configuration within this time counts as hung, and is replaced.
const HANG_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq)]
enum WorkerState {
    Off,
    Starting,
    Running,
    Failed(String),
}

impl WorkerState {
    /// The state as the statistics show it.
    fn text(&self) -> &str {
        match self {
            Self::Off => "",
            Self::Starting => STARTING,
            Self::Running => RUNNING,
            Self::Failed(why) => why,
        }
    }
}

/// Returns the addresses on which this node is to serve MCP, for a value of `mcp-port`.
pub type Addresses = Box<dyn Fn(Option<u16>) -> Vec<String> + Send + Sync>;

/// The parts of the node that the supervisor uses.
pub struct Parts {
    /// Consensus, the runtime and the data plane.
    pub node: Operator,
    /// Answers the worker's reads of admin tables.
    pub admin: AdminServer,
    /// Takes the worker's reports.
    pub statistics: Arc<Statistics>,
    /// The certificate of the MCP port.
    pub certificates: Arc<Certificates>,
    /// The addresses of the MCP port.
    pub addresses: Addresses,
    /// The data that the workers of all nodes share.
    pub feeds: Arc<super::Feeds>,
    /// Carries the workers' questions to each other.
    pub link: Arc<Link>,
    /// The node's data directory, as an absolute path.
    pub data_dir: PathBuf,
    /// `[log] level`.
    pub log_level: String,
    /// The version and commit of the program.
    pub build: &'static str,
}

/// Supervises the worker. Dropping the supervisor kills the worker, but the port stays open for the
/// next process of a restart.
pub struct Supervisor {
    parts: Parts,
    shared: Arc<Shared>,
    listeners: LentSockets,
    process: Option<Process>,
    sockets: Option<PrivateSockets>,
    versions: Versions,
    /// The configuration of the last pass.
    mcp: Arc<Mcp>,
    /// When this node last confirmed that it knew of every token revocation.
    current_at: Option<Instant>,
    next_tick: Instant,
    /// The worker's state as last reported to the link.
    connected: WorkerState,
    /// Since when a configuration has been waiting for the worker's confirmation.
    owed_since: Option<Instant>,
    /// How the last worker ended, the pause before the next start, and the end of that pause.
    last_end: Option<(String, Duration, Instant)>,
}

impl Supervisor {
    /// Takes over the listeners of this node's former process, if there is one: `lend` returns
    /// them for the given addresses.
    pub fn new(parts: Parts, lend: impl FnOnce(&[String]) -> LentSockets) -> Self {
        let port = parts.node.runtime.effective().committed.mcp.settings.port;
        let addresses = (parts.addresses)(port);
        let shared = Shared {
            admin: parts.admin.clone(),
            statistics: Arc::clone(&parts.statistics),
            link: Arc::clone(&parts.link),
            node_name: parts.node.consensus.identity().name,
            config: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            checks: Default::default(),
            audit: Default::default(),
            audit_error: Default::default(),
            changed: Default::default(),
            admin_turn: Semaphore::new(1),
        };
        Self {
            listeners: lend(&addresses),
            parts,
            shared: Arc::new(shared),
            process: None,
            sockets: None,
            versions: Versions::default(),
            mcp: Arc::default(),
            current_at: None,
            next_tick: Instant::now(),
            connected: WorkerState::Starting,
            owed_since: None,
            last_end: None,
        }
    }

    /// Supervises for as long as the future is polled.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let runtime = Arc::clone(&self.parts.node.runtime);
            let shared = Arc::clone(&self.shared);
            let mut changes = runtime.watch();
            let mut certificates = self.parts.certificates.watch();
            loop {
                let is_enabled = changes.borrow_and_update().committed.mcp.needs_worker();
                if is_enabled && Instant::now() >= self.next_tick {
                    self.tick().await;
                }
                // Read the rows after the tick, which may have brought newer rows.
                let committed = Arc::clone(&changes.borrow_and_update().committed);
                self.follow(&committed.mcp).await;
                runtime.set_mcp_live(committed.index);
                let wake_at = self.wake_at();
                let is_enabled = self.mcp.needs_worker();
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = certificates.changed() => {}
                    () = shared.changed.notified() => {}
                    () = shared.statistics.mcp.kills.notified() => {}
                    () = tokio::time::sleep_until(wake_at.into()), if is_enabled => {}
                    Some(how) = ended(self.process.as_mut()) => self.on_end(how).await,
                }
            }
        })
    }

    fn wake_at(&self) -> Instant {
        let restart = self.last_end.as_ref().map(|(.., at)| *at);
        let restart = restart.filter(|at| *at > Instant::now());
        restart.map_or(self.next_tick, |at| at.min(self.next_tick))
    }

    /// Checks whether this node has applied all committed changes, and retries the audit file.
    async fn tick(&mut self) {
        let node = &self.parts.node;
        let asked = Instant::now();
        if node
            .consensus
            .barrier(ReadLevel::Linearizable, TICK)
            .await
            .is_ok()
        {
            let applied = node.consensus.watch().borrow().runtime_index;
            if node.runtime.current().await.committed.index >= applied {
                self.current_at = Some(asked);
            }
        }
        if self.shared.audit_error.lock().is_some() {
            self.shared.write_audit(Vec::new()).await;
        }
        // A node that has just started should not refuse calls for a whole tick.
        self.next_tick = Instant::now()
            + if self.current_at.is_some() {
                TICK
            } else {
                TICK / 5
            };
    }

    /// Brings the port, the targets and the worker in line with `mcp`.
    async fn follow(&mut self, mcp: &Arc<Mcp>) {
        let before = std::mem::replace(&mut self.mcp, Arc::clone(mcp));
        let settings = &mcp.settings;
        let shared = Arc::clone(&self.shared);
        if before.rules != mcp.rules {
            shared.statistics.mcp.state().counts.reset_rule_hits();
        }
        if before.targets_index != mcp.targets_index {
            self.versions.renew();
        }
        let (targets, rag) = self.resolve();
        if settings.is_enabled && before.settings != *settings {
            self.open_audit(settings).await;
        }
        let port = self.open_port(settings);
        let unavailable = self.unavailable(settings);
        let worker = if mcp.has_rag() || (settings.is_enabled && port.is_ok()) {
            let is_new = self.publish(targets, rag, unavailable.clone());
            let addresses = port.clone().unwrap_or_default();
            match self.keep_running(addresses, settings).await {
                Ok(()) if self.await_worker(is_new).await => WorkerState::Running,
                Ok(()) => WorkerState::Starting,
                Err(why) => WorkerState::Failed(why),
            }
        } else {
            self.switch_off().await;
            WorkerState::Off
        };
        self.connect(&worker);
        self.show_mcp(match (port, unavailable) {
            _ if !settings.is_enabled => WorkerState::Off,
            (Err(why), _) => WorkerState::Failed(why),
            (_, Some(why)) if self.process.is_some() => WorkerState::Failed(why),
            _ => worker,
        });
    }

    /// Lets questions reach the worker, or makes them fail with the reason.
    fn connect(&mut self, state: &WorkerState) {
        if self.connected == *state {
            return;
        }
        state.clone_into(&mut self.connected);
        self.parts.link.set_own(match (&self.sockets, state) {
            (Some(sockets), WorkerState::Running) => {
                sockets.worker().map_err(|error| error.to_string())
            }
            (_, WorkerState::Starting) => Err("ai-worker is starting".into()),
            (_, WorkerState::Off) => Err("genai-rag_enabled is false".into()),
            (_, other) => Err(other.text().into()),
        });
    }

    fn show_mcp(&self, state: WorkerState) {
        let shared = &self.shared;
        let text = state.text();
        let before = std::mem::replace(&mut shared.statistics.mcp.state().worker, text.into());
        shared.statistics.mcp.state().failure = match &state {
            WorkerState::Failed(why) => why.clone(),
            _ => String::new(),
        };
        match &state {
            _ if text == before => {}
            WorkerState::Starting => {}
            WorkerState::Off => tracing::info!("MCP is off"),
            WorkerState::Running => tracing::info!("MCP is served"),
            WorkerState::Failed(why) => tracing::warn!("MCP is not served: {why}"),
        }
    }

    /// Gives the data plane its targets and the statistics the targets' states. Returns the
    /// worker's part.
    fn resolve(&mut self) -> (Vec<ai::Target>, ai::Rag) {
        let dataplane = &self.parts.node.dataplane;
        let mcp = &self.mcp;
        let config = dataplane.config();
        let placement = dataplane.placement();
        let secrets = &SecretReader {
            data_dir: self.parts.data_dir.clone(),
        };
        let mut resolve = || {
            let targets = self
                .versions
                .resolve(&mcp.targets, &config, &placement, secrets);
            let rag = rag::resolve(mcp, &targets, &config, &placement, secrets);
            (targets, rag)
        };
        let is_in_file = |one: &McpTarget| one.password.starts_with("file:");
        let (targets, rag) = if mcp.has_rag() || mcp.targets.iter().any(is_in_file) {
            block_in_place(resolve)
        } else {
            resolve()
        };
        let logins = targets.iter().filter_map(|one| one.login.clone().ok());
        let logins = logins.filter(|_| mcp.needs_worker());
        dataplane.set_targets(logins.chain(rag.logins).collect());
        self.show_states(&targets);
        (
            targets.into_iter().map(|one| one.public).collect(),
            rag.public,
        )
    }

    fn show_states(&self, targets: &[Resolved]) {
        let mut checks = self.shared.checks.lock();
        checks.retain(|id, _| targets.iter().any(|one| one.public.id == *id));
        let checks = self.mcp.needs_worker().then_some(&*checks);
        let shown = &mut self.shared.statistics.mcp.state().targets;
        let before = std::mem::take(shown);
        for target in targets {
            let id = &target.public.id;
            let state = target.state(checks);
            let is_news = before
                .get(id)
                .is_none_or(|old| old.skip_reason != state.skip_reason);
            if is_news && !state.skip_reason.is_empty() && !state.detail.is_empty() {
                let reason = &state.skip_reason;
                let detail = &state.detail;
                tracing::warn!(id, reason, detail, "an MCP target cannot be used");
            }
            shown.insert(id.clone(), state);
        }
    }

    async fn open_audit(&self, settings: &McpSettings) {
        let name = Some(&settings.audit_filename).filter(|name| !name.is_empty());
        let path = name.map(|name| self.parts.data_dir.join(name));
        block_in_place(|| {
            let mut file = self.shared.audit.lock();
            file.configure(path, settings.audit_filesize);
            self.shared.statistics.mcp.restore(file.former_records());
        });
        self.shared.write_audit(Vec::new()).await;
    }

    /// Why MCP calls must be refused, if they must.
    fn unavailable(&self, settings: &McpSettings) -> Option<String> {
        let silence = self.current_at.map(|at| at.elapsed());
        if !knows_revocations(silence, settings.quorum_grace) {
            return Some("no quorum, so this node cannot know which tokens are revoked".into());
        }
        self.shared.audit_error.lock().clone()
    }

    /// Sends the configuration to the worker. Returns `false` if nothing has changed.
    fn publish(&self, targets: Vec<ai::Target>, rag: ai::Rag, unavailable: Option<String>) -> bool {
        let status = self.parts.node.consensus.status();
        let shown = self.parts.certificates.current();
        let killed = self.shared.statistics.mcp.state().killed.clone();
        let mut config = ai::Config {
            targets,
            rag: Some(ai::Rag {
                // Only a leader indexes, which writes to sinks and sends rows to embedding endpoints.
                is_leader: status.leader_id == Some(status.node_id)
                    && !self.parts.node.consensus.identity().is_drill(),
                cluster_id: status.cluster_id,
                ..rag
            }),
            certificate_chain: shown
                .identity
                .chain
                .iter()
                .map(|one| one.to_vec())
                .collect(),
            private_key: shown.identity.key.secret_der().to_vec(),
            data_dir: self.parts.data_dir.to_string_lossy().into(),
            node_id: status.node_id,
            node_name: status.name,
            build: self.parts.build.into(),
            has_quorum: status.read_only_reason.is_none(),
            unavailable: unavailable.unwrap_or_default(),
            killed_calls: killed.into(),
            ..config_of(&self.mcp)
        };
        self.shared.config.send_if_modified(|sent| {
            config.serial = sent.serial;
            let is_new = config != **sent;
            if is_new {
                config.serial += 1;
                *sent = Arc::new(config);
            }
            is_new
        })
    }

    /// Opens the MCP port, or closes the port while MCP is off. Returns the addresses.
    fn open_port(&self, settings: &McpSettings) -> Result<Vec<String>, String> {
        if !settings.is_enabled {
            self.listeners.lock().clear();
            return Ok(Vec::new());
        }
        let addresses = (self.parts.addresses)(settings.port);
        // Listening blocks, because host names are resolved.
        block_in_place(|| port::listen(&self.listeners, &addresses, settings)).map(|()| addresses)
    }

    /// Starts a worker, unless a worker with the right settings is running.
    async fn keep_running(
        &mut self,
        addresses: Vec<String>,
        settings: &McpSettings,
    ) -> Result<(), String> {
        let launch = Launch {
            addresses,
            threads: settings.threads,
            memory_mb: settings.memory_mb,
        };
        if self
            .process
            .as_ref()
            .is_some_and(|one| one.launch != launch)
        {
            self.stop_worker().await;
        }
        if self
            .owed_since
            .is_some_and(|since| since.elapsed() > HANG_TIME)
        {
            self.on_end("it did not answer, and was killed".into())
                .await;
        }
        match &self.last_end {
            _ if self.process.is_some() => Ok(()),
            Some((how, _, at)) if *at > Instant::now() => {
                Err(format!("ai-worker has ended: {how}"))
            }
            _ => self
                .start_worker(launch)
                .map_err(|error| format!("ai-worker does not start: {error:#}")),
        }
    }

    fn start_worker(&mut self, launch: Launch) -> anyhow::Result<()> {
        let parts = &self.parts;
        let directory = self.parts.data_dir.join("ai");
        if self.sockets.is_none() {
            let routes = parts.feeds.add_to(service::routes(&self.shared));
            let routes = super::binlog::add_to(routes, &parts.node.dataplane);
            let routes = super::access::add_to(routes, &parts.node.dataplane);
            self.sockets = Some(PrivateSockets::open(
                &directory,
                &parts.node.dataplane,
                routes,
            )?);
        }
        self.shared.confirmed.send_replace(0);
        let process = Process::start(launch, &directory, &parts.log_level, &self.listeners.lock())?;
        self.process = Some(process);
        self.shared.statistics.mcp.state().worker_starts += 1;
        Ok(())
    }

    /// Waits briefly for the worker to apply a new configuration. Returns `false` if the worker has
    /// no configuration yet.
    async fn await_worker(&mut self, is_new: bool) -> bool {
        let serial = self.shared.config.borrow().serial;
        let mut confirmed = self.shared.confirmed.subscribe();
        // A worker that has not subscribed yet will start with the newest configuration.
        if is_new && self.shared.config.receiver_count() > 0 {
            drop(timeout(CONFIRM_TIME, confirmed.wait_for(|has| *has >= serial)).await);
        }
        let has = *confirmed.borrow();
        self.owed_since = (has < serial).then(|| self.owed_since.unwrap_or_else(Instant::now));
        has > 0
    }

    async fn on_end(&mut self, how: String) {
        let ran_for = self.process.as_ref().map(|one| one.started.elapsed());
        let last = self.last_end.as_ref().map(|(_, pause, _)| *pause);
        let pause = back_off(last.unwrap_or_default(), ran_for.unwrap_or_default());
        tracing::warn!("ai-worker has ended: {how}");
        let at = quorumsql_stats::mcp::time(now_ms() * 1000);
        self.parts.link.set_last_end(format!("{at}: {how}"));
        self.stop_worker().await;
        self.last_end = Some((how, pause, Instant::now() + pause));
    }

    async fn stop_worker(&mut self) {
        let Some(process) = self.process.take() else {
            return;
        };
        process.stop().await;
        self.owed_since = None;
        self.shared.checks.lock().clear();
        self.shared.statistics.mcp.state().failing_endpoints.clear();
        let records = self.shared.statistics.mcp.end_calls(now_ms() * 1000);
        self.shared.write_audit(records).await;
    }

    async fn switch_off(&mut self) {
        self.stop_worker().await;
        (self.sockets, self.last_end) = (None, None);
    }
}

async fn ended(process: Option<&mut Process>) -> Option<String> {
    Some(process?.ended().await)
}

/// Whether a node may accept tokens. `silence` is the time since a quorum last confirmed that the
/// node is current, if one ever has. A `grace` of zero turns the check off.
fn knows_revocations(silence: Option<Duration>, grace: Duration) -> bool {
    // Two ticks may pass between two answers of a healthy leader.
    grace.is_zero() || silence.is_some_and(|silence| silence < grace + 2 * TICK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_need_a_recent_answer_of_a_quorum() {
        let grace = Duration::from_secs(30);
        assert!(!knows_revocations(None, grace));
        assert!(knows_revocations(Some(grace), grace));
        assert!(!knows_revocations(Some(2 * grace), grace));
    }
}
