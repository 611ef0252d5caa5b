//! The handle of the data plane: start, listen, swap, count, drain.

mod cutovers;
mod databases;
mod drains;
mod grants;
mod logins;
mod logs;
mod statistics;

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_config::{
    HostgroupId, HostgroupSet, Placement, Protocol, RuntimeConfig, RuntimeState, Server,
    ServerAddress,
};
use quorumsql_io::Listener;
use quorumsql_observe::stats::Stats;
use quorumsql_policy::explain::{self, Experience, ExplainQuery, ExplainStep};
use quorumsql_policy::vector::VectorIndex;
use quorumsql_policy::workload::{BreakerInputs, Workload};
use quorumsql_servers::consistency::UnprovenReplica;
use quorumsql_servers::consistency::WriterProofs;
use quorumsql_servers::fence::Fence;
use quorumsql_servers::pool::WriteStall;
use quorumsql_servers::probe::Prober;
use quorumsql_servers::versions::ServerVersions;
use tokio::sync::broadcast;

pub use self::drains::TransactionCounts;
use crate::private::{PrivateListener, Target};
use crate::worker::announce::RemoteNotify;
use crate::worker::find::{Found, RemoteFind};
use crate::worker::kill::{KillOutcome, KillRequest, RemoteKill};
use crate::worker::session::Signal;
use crate::worker::vacate::RemoteVacate;
use crate::worker::{self, DataPlaneOptions, Handlers, Message, SharedState, WorkerContext};

/// The running data plane. Cheap to clone; [`DataPlane::shutdown`] ends it.
#[derive(Clone)]
pub struct DataPlane {
    plane: Arc<Plane>,
}

struct Plane {
    shared: Arc<SharedState>,
    listeners: Mutex<Vec<Listener>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Held while a new configuration and placement take effect.
    swaps: Mutex<()>,
}

impl DataPlane {
    /// Starts the workers, without any listener.
    pub fn start(options: DataPlaneOptions, state: RuntimeState) -> io::Result<Self> {
        Self::start_with(options, state, crate::frontend::handlers)
    }

    pub(crate) fn start_with(
        options: DataPlaneOptions,
        state: RuntimeState,
        handlers: Handlers,
    ) -> io::Result<Self> {
        let (shared, inboxes) = SharedState::new(options, state, handlers);
        shared.dialer.passwords.follow(&shared.state.load());
        let plane = Plane {
            shared: Arc::clone(&shared),
            listeners: Mutex::default(),
            threads: Mutex::default(),
            swaps: Mutex::default(),
        };
        let plane = Self {
            plane: Arc::new(plane),
        };
        plane.configure_logins();
        for (seat, inbox) in shared.seats.iter().zip(inboxes) {
            let thread =
                worker::start(Arc::clone(&shared), Arc::clone(seat), inbox, options.driver)
                    .inspect_err(|_| {
                        // The workers that have started have empty inboxes, so the message fits.
                        (shared.seats.iter())
                            .for_each(|seat| drop(seat.inbox.try_send(Message::Stop)));
                    })?;
            plane.plane.threads.lock().push(thread);
        }
        Ok(plane)
    }

    /// Sets the secret from which stand-ins for unknown users are derived, so that they look the
    /// same on all nodes and after a restart. If a client comes before this call, the secret is
    /// random.
    pub fn hide_users_with(&self, secret: [u8; 32]) {
        self.plane.shared.logins.secret.keep(secret);
    }

    /// Sets the node's zone, whose servers are preferred. Only the first call has an effect.
    pub fn set_zone(&self, zone: String) {
        let _ = self.plane.shared.rows.zone.set(zone);
    }

    /// Listens on `address` (`ip:port`, port 0 = any free one; or `/path` of a Unix socket) and
    /// returns the address in use.
    pub fn listen(&self, protocol: Protocol, address: &str) -> io::Result<String> {
        self.listen_with(protocol, address, None)
    }

    /// Like [`Self::listen`], but uses the socket `inherited` from another process if there is one.
    pub fn listen_with(
        &self,
        protocol: Protocol,
        address: &str,
        inherited: Option<OwnedFd>,
    ) -> io::Result<String> {
        if self.plane.shared.drain().is_some() {
            return Err(io::Error::other("the data plane is draining"));
        }
        let listener = Listener::open(address, inherited)?;
        let bound = listener.bound()?;
        self.plane.shared.ports.add(&listener, protocol, false);
        self.plane.listeners.lock().push(listener);
        Ok(bound)
    }

    /// Opens a [private listener](crate::private) on the Unix socket `path`. Its clients need no
    /// password, so the socket must be in a directory that only this node's user can enter.
    pub fn listen_privately(&self, protocol: Protocol, path: &str) -> io::Result<PrivateListener> {
        if !path.starts_with('/') {
            return Err(io::Error::other("a private listener is a Unix socket"));
        }
        let listener = Listener::open(path, None)?;
        self.plane.shared.ports.add(&listener, protocol, true);
        Ok(PrivateListener {
            _listener: listener,
        })
    }

    /// Replaces the targets of the private listeners. Open sessions keep their targets.
    pub fn set_targets(&self, targets: Vec<Target>) {
        self.plane.shared.targets.set(targets);
    }

    /// A target of the private listeners.
    ///
    /// # Errors
    ///
    /// The message for a client that names an unusable target.
    pub fn target(&self, protocol: Protocol, id: &str) -> Result<Arc<Target>, String> {
        self.plane.shared.targets.get(protocol, id)
    }

    /// The listening sockets with their addresses, for another process.
    pub fn listeners(&self) -> io::Result<Vec<(String, OwnedFd)>> {
        self.plane
            .listeners
            .lock()
            .iter()
            .map(Listener::share)
            .collect()
    }

    /// Closes all listeners; sessions go on.
    pub fn stop_listening(&self) {
        self.plane.listeners.lock().clear();
    }

    /// Puts `state` in force. Statements that start after the return use its configuration, and
    /// running statements keep theirs. Every search for a server uses its placement, and nothing
    /// more is sent to a writer that it deposes.
    pub fn swap(&self, state: RuntimeState) {
        let _turn = self.plane.swaps.lock();
        let shared = &self.plane.shared;
        shared.dialer.passwords.follow(&state);
        self.leave_former_sides(&state.placement);
        shared.rows.apply(&state);
        shared.domains.follow(&state, &shared.rows);
        shared.workload.follow(&state);
        self.plane.shared.state.store(Arc::new(state));
        self.configure_logins();
        self.configure_logs();
        self.plane.shared.rows.wake_workers();
    }

    /// Like [`Self::swap`], for a `placement` whose servers differ from those in force only in
    /// `hostgroups`. These include all hostgroups of a failover domain, or none.
    pub fn swap_in(&self, placement: Placement, hostgroups: &HostgroupSet) {
        let _turn = self.plane.swaps.lock();
        let shared = &self.plane.shared;
        let before = self.placement();
        let has_other_holds = !Arc::ptr_eq(placement.sides(), before.sides())
            || placement.transaction_holds() != before.transaction_holds();
        let state = RuntimeState {
            config: self.config(),
            placement: Arc::new(placement),
        };
        shared.dialer.passwords.follow(&state);
        if has_other_holds {
            self.leave_former_sides(&state.placement);
        }
        shared.rows.apply_in(&state, hostgroups);
        if has_other_holds {
            shared.rows.follow_cutovers(&state);
        }
        shared.domains.follow_in(&state, &shared.rows, hostgroups);
        let has_workload = |(of, _): &(Protocol, _)| state.config.side(*of).workload.is_some();
        if hostgroups.iter().any(has_workload) {
            shared.workload.follow(&state);
        }
        shared.state.store(Arc::new(state));
        shared.rows.wake_workers();
    }

    /// Replaces the route leases of all domains. A domain that is not named is never fenced.
    pub fn set_fences(&self, fences: Vec<Fence>) {
        self.plane.shared.rows.fences.store(Arc::new(fences));
    }

    /// Sets the alerts that block writes to writer hostgroups. The error of a statement that times
    /// out there names the alert.
    pub fn set_holds(&self, holds: impl IntoIterator<Item = ((Protocol, HostgroupId), String)>) {
        *self.plane.shared.rows.holds.lock() = holds.into_iter().collect();
    }

    /// The route leases in force.
    #[must_use]
    pub fn fences(&self) -> Arc<Vec<Fence>> {
        self.plane.shared.rows.fences.load_full()
    }

    /// Replaces the proofs that writes and `strong` reads need. A domain that is not named needs none.
    pub fn set_writer_proofs(&self, proofs: WriterProofs) {
        let rows = &self.plane.shared.rows;
        if **rows.writer_proofs.load() != proofs {
            rows.writer_proofs.store(Arc::new(proofs));
            rows.proofs_changed.notify_waiters();
        }
    }

    /// The proofs in force.
    #[must_use]
    pub fn writer_proofs(&self) -> Arc<WriterProofs> {
        self.plane.shared.rows.writer_proofs.load_full()
    }

    /// Passive signals: servers that should be probed now, because traffic saw them fail or change
    /// their role.
    #[must_use]
    pub fn suspects(&self) -> broadcast::Receiver<(Protocol, ServerAddress)> {
        self.plane.shared.rows.suspects.subscribe()
    }

    /// The writers on which no write has succeeded for `limit`. Each call is a sample: call it
    /// several times within `limit`.
    #[must_use]
    pub fn write_stalls(&self, limit: Duration) -> Vec<WriteStall> {
        let shared = &self.plane.shared;
        let (stalls, unexplained) = shared.rows.write_stalls(&shared.state.load(), limit);
        for seat in shared.seats.iter().filter(|_| !unexplained.is_empty()) {
            let rows = unexplained.clone();
            let tell = move |ctx: &Rc<WorkerContext>| {
                ctx.sessions().signal_active(Signal::Stalled, |entry| {
                    rows.contains(&entry.holder().row())
                })
            };
            // A worker that is busy is asked again with the next sample.
            let _ = seat.inbox.try_send(Message::Run(Box::new(tell)));
        }
        stalls
    }

    /// The time since each writer last answered a write of this node, as of [`Self::write_stalls`].
    #[must_use]
    pub fn last_writes(&self) -> Vec<((Protocol, ServerAddress), Duration)> {
        self.plane.shared.rows.last_writes()
    }

    fn configure_logins(&self) {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let logins = &self.plane.shared.logins;
            let config = self.config();
            let variables = &config.side(protocol).variables;
            self.plane.shared.dialer.names[protocol.index()].configure(variables);
            logins.hosts[protocol.index()]
                .configure(variables.host_cache_size, variables.host_error_limit);
        }
    }

    /// Stores in `file` which server keys and certificates are trusted with passwords. Without a
    /// file, they are forgotten when the process ends.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn keep_known_servers(&self, file: PathBuf) -> io::Result<()> {
        self.plane.shared.dialer.known_servers.use_file(file)
    }

    /// Starts the thread for the monitor's connections, which log in as pooled connections do.
    ///
    /// # Errors
    ///
    /// The system is out of threads or descriptors, or the caller is not in a tokio runtime.
    pub fn start_prober(&self) -> io::Result<Prober> {
        self.start_probe_thread("prober")
    }

    /// Starts a thread for the connections with which servers are promoted.
    ///
    /// # Errors
    /// As for [`Self::start_prober`].
    pub fn start_executor(&self) -> io::Result<Prober> {
        self.start_probe_thread("executor")
    }

    /// Starts a thread for connections that read binary logs, which must not delay health checks.
    ///
    /// # Errors
    /// As for [`Self::start_prober`].
    pub fn start_binlog_reader(&self) -> io::Result<Prober> {
        self.start_probe_thread("binlog")
    }

    fn start_probe_thread(&self, name: &str) -> io::Result<Prober> {
        let shared = &self.plane.shared;
        Prober::start(name, Arc::clone(&shared.dialer), Arc::clone(&shared.rows))
    }

    /// Lets the first worker ask servers for their positions, as [`ProtocolConfig::monitor`].
    /// Until then, reads that must see a write all go to the writer.
    ///
    /// [`ProtocolConfig::monitor`]: quorumsql_config::ProtocolConfig::monitor
    pub fn watch_positions(&self) {
        self.plane.shared.domains.start_watching();
    }

    /// The replicas that reads have lately avoided because their positions prove nothing.
    pub fn unproven_replicas(&self) -> Vec<UnprovenReplica> {
        self.plane.shared.domains.unproven_replicas()
    }

    /// Sets how KILL and cancel requests reach the sessions of other nodes. Only the first call has
    /// an effect.
    pub fn kill_elsewhere_by(&self, remote: RemoteKill) {
        // A second call could only come from another cluster.
        let _ = self.plane.shared.other_nodes.kill.set(remote);
    }

    /// Carries out a request that another node has passed on. The request is never forwarded again.
    pub async fn kill(&self, request: KillRequest) -> KillOutcome {
        self.plane.shared.kill_here(request).await
    }

    /// Sets how other nodes are searched for the id in a KILL. Only the first call has an effect.
    pub fn find_elsewhere_by(&self, remote: RemoteFind) {
        let _ = self.plane.shared.other_nodes.find.set(remote);
    }

    /// The sessions of this node that `id` names in a KILL of the MySQL user `user`.
    pub async fn find_sessions(&self, id: u32, user: String) -> Found {
        self.plane.shared.find_here(id, user).await
    }

    /// Sets how the pools of other nodes are reached, for `DROP DATABASE` and the like. Only the
    /// first call has an effect.
    pub fn vacate_elsewhere_by(&self, remote: RemoteVacate) {
        let _ = self.plane.shared.other_pools.vacate.set(remote);
    }

    /// Sets how other nodes are told that stored code has changed. Only the first call has an effect.
    pub fn notify_elsewhere_by(&self, remote: RemoteNotify) {
        let _ = self.plane.shared.other_catalogs.set(remote);
    }

    /// Applies another node's notice that stored code has changed.
    ///
    /// # Errors
    /// The text is no notice that this build knows.
    pub fn take_notice(&self, json: &str) -> Result<(), serde_json::Error> {
        let notice = quorumsql_servers::sharing::Notice::decode(json)?;
        self.plane.shared.databases.note_ddl(&notice);
        Ok(())
    }

    /// Sets the index that emulates `DISTANCE()`. Only the first call has an effect.
    pub fn find_nearest_by(&self, index: Arc<dyn VectorIndex>) {
        let _ = self.plane.shared.vector_index.set(index);
    }

    /// Closes idle connections to a PostgreSQL database, at another node's request.
    pub async fn vacate(&self, database: String) {
        self.plane.shared.vacate_here(database, None).await;
    }

    /// Empties the pools of a protocol. Idle connections are closed before the return, and the
    /// others when their sessions release them.
    pub async fn retire_connections(&self, protocol: Protocol) {
        let shared = &self.plane.shared;
        shared.rows.retire_connections(protocol);
        if protocol == Protocol::Pgsql {
            // Outdate the cached login parameters, so that new logins ask a server again.
            shared.dialer.renew_connections();
        }
        let mut swept = shared.ask(|ctx| ctx.sweep_pools()).await;
        while swept.recv().await.is_some() {}
    }

    /// The versions in the greetings of MySQL servers.
    #[must_use]
    pub fn server_versions(&self) -> &ServerVersions {
        &self.plane.shared.dialer.versions
    }

    /// Admission under the workload limits, and its counters.
    #[must_use]
    pub fn workload(&self) -> &Workload {
        &self.plane.shared.workload
    }

    /// Updates breakers and adaptive limits. Call this ten times a second while any exist, and once
    /// after the last is gone. `lag` returns a replica's lag, if the monitor knows it.
    pub fn steer_workload(&self, lag: impl Fn(Protocol, &Server) -> Option<Duration>) {
        let state = self.plane.shared.state.load_full();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            self.workload().steer(&BreakerInputs {
                protocol,
                side: state.config.side(protocol),
                servers: state.placement.servers(protocol),
                waits: &|| self.connection_waits(protocol),
                lag: &|server| lag(protocol, server),
            });
        }
    }

    /// The limit of open files with which either protocol reaches its `max_connections`, beside the
    /// clients that the other has now. A client counts with one server connection, as far as the
    /// servers' `max_connections` allow.
    #[must_use]
    pub fn descriptors_needed(&self) -> u64 {
        let shared = &self.plane.shared;
        let state = shared.state.load();
        let [mysql, pgsql] = [Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let side = state.config.side(protocol);
            let servers = state.placement.servers(protocol);
            let pooled: u64 = servers
                .iter()
                .map(|server| u64::from(server.max_connections))
                .sum();
            let is_used = !side.users.is_empty() || !servers.is_empty();
            let most = if is_used {
                side.variables.max_connections
            } else {
                0
            };
            [most, shared.limits.clients(protocol)]
                .map(|clients| u64::from(clients) + pooled.min(clients.into()))
        });
        let [mysql_most, mysql_now] = mysql;
        let [pgsql_most, pgsql_now] = pgsql;
        quorumsql_descriptors::limit_for((mysql_most + pgsql_now).max(pgsql_most + mysql_now))
    }

    /// The configuration in force.
    #[must_use]
    pub fn config(&self) -> Arc<RuntimeConfig> {
        Arc::clone(&self.plane.shared.state.load().config)
    }

    /// The servers' current roles and states.
    #[must_use]
    pub fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.plane.shared.state.load().placement)
    }

    /// All counters, summed over the workers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let shared = &self.plane.shared;
        let config = self.config();
        let mut sum = self.traffic();
        sum.caches = shared.caches.each_ref().map(|cache| cache.stats());
        sum.rules =
            [Protocol::Mysql, Protocol::Pgsql].map(|protocol| config.side(protocol).rules.hits());
        sum
    }

    /// For tests with `pack_clients` 0: from now on, each session moves to the next worker whenever
    /// it can.
    pub async fn rotate_sessions(&self) {
        let shared = &self.plane.shared;
        let workers = shared.seats.len();
        let rotate = move |ctx: &Rc<WorkerContext>| {
            (ctx.mover).order(&[((ctx.index + 1) % workers, 1)], usize::MAX);
        };
        let mut ordered = shared.ask(rotate).await;
        while ordered.recv().await.is_some() {}
    }

    /// Empties the query cache of a protocol. Blocks while its memory is freed.
    pub fn flush_query_cache(&self, protocol: Protocol) {
        self.plane.shared.caches[protocol.index()].flush();
    }

    /// Explains how a statement would be handled now, for `EXPLAIN RULES`.
    #[must_use]
    pub fn explain(&self, question: &ExplainQuery) -> Vec<ExplainStep> {
        let shared = &self.plane.shared;
        let experience = Experience {
            refusals: &shared.refusals[question.protocol.index()],
            databases: &shared.databases,
            plans: &shared.plan_verdicts,
            pipeline_fitness: &shared.rows.pipeline_fitness,
        };
        explain::explain(
            &shared.state.load(),
            &shared.rows.stats(),
            experience,
            question,
        )
    }

    /// Stops accepting. Idle sessions close, busy ones finish their statement or transaction first;
    /// see `drained`. Blocks until the listeners are closed.
    pub fn begin_drain(&self) {
        self.begin_drain_over(Duration::ZERO);
    }

    /// Like [`Self::begin_drain`], but spreads the closing over `spread`, so that the clients do
    /// not all reconnect at once.
    pub fn begin_drain_over(&self, spread: Duration) {
        self.plane.shared.begin_drain(spread);
        self.stop_listening();
    }

    /// Tells every remaining session to abort its statement and close. This is the last step of a
    /// drain; [`Self::drained`] waits for the sessions to end.
    pub async fn kill_sessions(&self) {
        // Do not wait for the sessions to end.
        drop(
            self.plane
                .shared
                .ask(|ctx| ctx.sessions().signal_all(Signal::Kill))
                .await,
        );
    }

    /// Waits until no session is left or `deadline` has passed; returns how many are left. Runs on
    /// any tokio runtime.
    pub async fn drained(&self, deadline: Duration) -> usize {
        let left = || {
            self.plane
                .shared
                .seats
                .iter()
                .map(|seat| seat.sessions())
                .sum::<usize>()
        };
        let none_left = async {
            loop {
                let ended = self.plane.shared.ended.notified();
                tokio::pin!(ended);
                // Registered before the count is read, so that no end is missed.
                ended.as_mut().enable();
                if left() == 0 {
                    return;
                }
                ended.await;
            }
        };
        // After a timeout, the returned count shows that sessions remain.
        let _ = tokio::time::timeout(deadline, none_left).await;
        left()
    }

    /// Stops listeners and workers and waits for their threads; sessions that are left are cut.
    pub fn shutdown(&self) {
        self.begin_drain();
        for seat in &self.plane.shared.seats {
            let mut stop = Message::Stop;
            while let Err(tokio::sync::mpsc::error::TrySendError::Full(again)) =
                seat.inbox.try_send(stop)
            {
                stop = again;
                std::thread::yield_now();
            }
        }
        for thread in self.plane.threads.lock().drain(..) {
            // A panic of the thread has been reported by the panic hook.
            let _ = thread.join();
        }
        self.finish_logs();
    }
}

impl fmt::Debug for DataPlane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataPlane")
            .field("slot", &self.plane.shared.slot)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
