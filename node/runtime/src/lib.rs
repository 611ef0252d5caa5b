//! Connects consensus to the data plane. Committed rows become the data plane's configuration, and
//! committed roles place servers in hostgroups.
//!
//! ```text
//! Consensus::watch ─► source (changed modules) ─► build (variables, users, rules) ─► RuntimeConfig ─┐
//!        │                   └─► domains ─┐                                                         ├─► DataPlane::swap
//!        └──────────► states (roles) ─────┼─► placement, narrowing ─► servers ─► Placement ─────────┘         │
//! monitor ─► Observations ────────────────┘                                        Effective, Consensus::runtime_live
//! ```
//!
//! The configuration is rebuilt when `Applied::runtime_index` advances. All servers are placed
//! after each rebuild. When a role or an observation changes, only the hostgroups that it concerns
//! are placed anew (`scope`). Placing servers touches neither users nor rules.
//!
//! Each module is built separately (`modules`), by the same code with which the leader checked it.
//! If a module still cannot be built, it gets a substitute (`faults`) and the other modules take
//! effect. If the tables cannot be read at all, the previous configuration stays.
//! [`Runtime::trouble`] reports both cases.
#![forbid(unsafe_code)]

mod access;
mod accounts;
mod attributes;
mod aurora;
mod build;
mod choice;
pub mod conflicts;
mod discovery;
mod domains;
mod drains;
mod faults;
mod firewall;
mod hashes;
mod jobs;
mod logs;
mod managed;
pub mod mcp;
mod modules;
mod narrowing;
mod options;
mod overrides;
mod passwords;
mod placed;
mod placement;
mod routes;
mod row;
mod rows;
mod rule_attributes;
mod rules;
mod scope;
mod server_changes;
mod servers;
mod sides;
mod source;
mod states;
mod statistics;
mod steering;
mod targets;
pub mod tls;
pub mod unbuilt;
mod user_changes;
mod validate;
pub mod validate_variables;
mod variable_map;
mod variables;
mod warnings;
mod workload;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Placement, Protocol, RuntimeConfig, RuntimeState, ServerAddress};
use quorumsql_dataplane::DataPlane;
use quorumsql_raft::Consensus;
use quorumsql_store::command::Applied;
use quorumsql_topology::discovery::Source;
use quorumsql_topology::{DomainId, Observations, Published};
use tokio::sync::watch;

use self::build::Carried;
use self::drains::{FirstPhase, PhaseEnds};
use self::placed::PlacedServers;
use self::scope::Scope;
use self::servers::Inputs;
use self::source::{Committed, SourceError};
use crate::tls::{Certificates, TlsByServer};

pub use self::discovery::{DiscoveryFault, NewServer, is_host_name};
pub use self::targets::MonitorSettings;
pub use self::validate::{CONFIRM_WITH_FORCE, RowValidator};
pub use self::{
    faults::ModuleFault,
    jobs::Job,
    overrides::{LocalChange, LocalOverride, LocalOverrides},
    routes::ProgramRoute,
    states::States,
    targets::{AccountSource, AuroraCheck, RoleCheck, Schedule, Target, Targets},
};

/// The shortest pause before a configuration that failed to apply is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A faulty module may be large, so the pause before rereading it is this multiple of the last
/// build's duration.
const REREAD_PAUSE: u32 = 10;

/// The configuration and roles in force on this node, as the `runtime_*` tables show them.
#[derive(Clone, Debug, Default)]
pub struct Effective {
    /// The committed configuration. The index is 0 until the first configuration is applied.
    pub committed: Arc<Committed>,
    /// The roles by which servers are placed.
    pub states: Arc<States>,
    /// The TLS settings for servers, by protocol.
    pub(crate) server_tls: [TlsByServer; 2],
    /// The placed servers, by protocol.
    pub servers: [PlacedServers; 2],
    /// The local overrides, by which this node differs from the cluster.
    pub overrides: Vec<LocalOverride>,
    /// The first phases of the drains under way.
    first_phases: BTreeMap<DomainId, FirstPhase>,
}

impl Effective {
    /// The TLS settings that `server` has, or would have, with `use_ssl = 1`.
    pub fn tls_of(&self, protocol: Protocol, server: &ServerAddress) -> ServerTls {
        self.server_tls[protocol.index()].of(server)
    }

    /// The log index of the failover state by which statements are routed; 0 while a local override
    /// is in force.
    pub fn obeyed_index(&self) -> u64 {
        if self.overrides.is_empty() {
            self.states.index
        } else {
            0
        }
    }
}

/// The inputs of a placement that concern all hostgroups, and the version of its observations.
struct Basis {
    config: Arc<RuntimeConfig>,
    observed: u64,
    live_nodes: u32,
    is_cut_off: bool,
}

impl Basis {
    fn differs_only_in_observations(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
            && (self.live_nodes, self.is_cut_off) == (other.live_nodes, other.is_cut_off)
    }
}

/// Keeps this node's configuration up to date, and tells other parts of the node about changes.
pub struct Runtime {
    consensus: Consensus,
    certificates: Arc<Certificates>,
    effective: ArcSwap<Effective>,
    /// Fires with every new `Effective`.
    changes: watch::Sender<Arc<Effective>>,
    /// Fires when the monitor's targets change.
    targets: watch::Sender<Arc<Targets>>,
    /// TLS settings that the next build can reuse, by protocol.
    carried: Mutex<[Carried; 2]>,
    /// The connection to the committed tables. A new connection would parse the whole schema while
    /// clients wait for a writer or a LOAD, so this connection stays open.
    reader: Mutex<Option<rusqlite::Connection>>,
    /// Why the latest committed change could not be applied.
    trouble: Mutex<Option<String>>,
    /// The overrides that an operator has set on this node alone.
    pub overrides: LocalOverrides,
    /// The index of the failover state that the old process of a restart obeys while it drains.
    predecessor: Mutex<Option<u64>>,
    /// The index of the MCP server's configuration; `None` if LOAD does not wait for that server.
    mcp_live: Mutex<Option<u64>>,
    /// The number of nodes among which cluster-wide limits are divided.
    live_nodes: watch::Sender<u32>,
    /// No leader has taken this node's reports for a long time.
    is_cut_off: watch::Sender<bool>,
    /// `None` while no task follows the leader's orders for drains.
    phase_ends: watch::Sender<Option<PhaseEnds>>,
    /// The failing discovery sources. Only the leader has any.
    discovery_faults: Mutex<Vec<(Source, DiscoveryFault)>>,
}

impl Runtime {
    /// Builds the data plane's initial state from the committed configuration. The state is empty
    /// (index 0) if there is no configuration yet or it cannot be read. Members of domains are left
    /// out until the monitor has probed them.
    pub fn start(
        consensus: Consensus,
        certificates: Arc<Certificates>,
        overrides: LocalOverrides,
        check_mcp_rules: mcp::RuleCheck,
    ) -> (Arc<Self>, RuntimeState) {
        let members = u32::try_from(consensus.status().members.len()).unwrap_or(u32::MAX);
        let runtime = Arc::new(Self {
            live_nodes: watch::Sender::new(members.max(1)),
            consensus,
            certificates,
            effective: ArcSwap::default(),
            changes: watch::Sender::default(),
            targets: watch::Sender::new(Arc::new(targets::targets(&Effective::default()))),
            carried: Mutex::default(),
            reader: Mutex::default(),
            trouble: Mutex::default(),
            overrides,
            predecessor: Mutex::default(),
            mcp_live: Mutex::default(),
            is_cut_off: watch::Sender::new(false),
            phase_ends: watch::Sender::new(None),
            discovery_faults: Mutex::default(),
        });
        let mut effective = Effective {
            committed: Arc::new(Committed::new(check_mcp_rules)),
            ..Effective::default()
        };
        let config = runtime.configure(&mut effective).unwrap_or_else(|error| {
            tracing::error!(error, "starting without a configuration");
            RuntimeConfig::default()
        });
        let inputs = Inputs {
            config: &config,
            observations: &Observations::default(),
            live_nodes: members.max(1),
            is_cut_off: false,
            scope: None,
            before: &Placement::default(),
        };
        let placement = servers::place(&mut effective, &inputs);
        runtime.publish(effective);
        (
            runtime,
            RuntimeState {
                config: Arc::new(config),
                placement: Arc::new(placement),
            },
        )
    }

    /// Applies each committed configuration, role and observation to `dataplane`, for as long as
    /// the future is polled.
    pub async fn follow(&self, dataplane: &DataPlane, mut observed: watch::Receiver<Published>) {
        let mut applied = self.consensus.watch();
        let mut certificates = self.certificates.watch();
        let mut overrides = self.overrides.list.subscribe();
        let mut failed_at = None::<Instant>;
        let mut serial = 0;
        let mut observed_anew = true;
        let mut config = dataplane.config();
        let mut live_nodes = self.live_nodes.subscribe();
        let mut is_cut_off = self.is_cut_off.subscribe();
        let mut phase_ends = self.phase_ends.subscribe();
        let mut reread_at = Instant::now() + RETRY_INTERVAL;
        let mut basis = None;
        self.consensus.runtime_live(config.index);
        loop {
            let Applied {
                runtime_index: index,
                failover_index,
                ..
            } = *applied.borrow_and_update();
            let shown = certificates.borrow_and_update().serial;
            let mut effective = self.effective();
            let may_retry = failed_at.is_none_or(|failed| failed.elapsed() >= RETRY_INTERVAL);
            let mut trouble = None;
            let has_news = index > config.index
                || shown != serial
                || *overrides.borrow() != effective.overrides;
            let rereads = !effective.committed.faults.is_empty() && Instant::now() >= reread_at;
            let configures = (has_news || rereads) && may_retry;
            if configures {
                let started = Instant::now();
                let built = tokio::task::block_in_place(|| self.configured(&effective, rereads));
                if rereads {
                    reread_at =
                        Instant::now() + RETRY_INTERVAL.max(started.elapsed() * REREAD_PAUSE);
                }
                match built {
                    Ok((_, next))
                        if !has_news && next.committed.faults == effective.committed.faults =>
                    {
                        failed_at = None;
                    }
                    Ok((built, next)) => {
                        if built.revision != config.revision {
                            tracing::info!(
                                revision = built.revision,
                                index = built.index,
                                "configuration in force"
                            );
                        }
                        (config, effective, serial, failed_at) =
                            (Arc::new(built), Arc::new(next), shown, None);
                    }
                    // The index is not declared live, so LOAD tells its client at the deadline.
                    Err(error) => {
                        tracing::error!(
                            error,
                            index,
                            "the committed configuration cannot be put in force; the previous one stays"
                        );
                        failed_at = Some(Instant::now());
                        trouble = Some(format!(
                            "the committed configuration cannot be put in force: {error}"
                        ));
                    }
                }
            }
            if configures || observed_anew || failover_index > effective.states.index {
                let roles = (&*effective, failover_index);
                let known = basis.take();
                match caught(|| self.put_in_force(dataplane, &config, roles, &mut observed, known))
                {
                    Ok(now) => basis = Some(now),
                    Err(error) => trouble = Some(format!("servers stay where they were: {error}")),
                }
            }
            let troubled = trouble.is_some();
            if troubled || failed_at.is_none() {
                *self.trouble.lock() = trouble;
            }
            let has_faults = !effective.committed.faults.is_empty();
            observed_anew = tokio::select! {
                changed = applied.changed() => if changed.is_err() { return } else { troubled },
                changed = observed.changed() => if changed.is_err() { return } else { true },
                changed = certificates.changed() => if changed.is_err() { return } else { troubled },
                Ok(()) = overrides.changed() => troubled,
                Ok(()) = live_nodes.changed() => true,
                Ok(()) = is_cut_off.changed() => true,
                Ok(()) = phase_ends.changed() => true,
                () = tokio::time::sleep(RETRY_INTERVAL), if troubled || failed_at.is_some() => true,
                () = tokio::time::sleep_until(reread_at.into()), if has_faults && !troubled && failed_at.is_none() => false,
            };
        }
    }

    /// Places servers by the roles of `failover_index` or later, and hands them to the data plane together
    /// with `config`. `known` is the basis of the placement in force.
    fn put_in_force(
        &self,
        dataplane: &DataPlane,
        config: &Arc<RuntimeConfig>,
        (effective, failover_index): (&Effective, u64),
        observed: &mut watch::Receiver<Published>,
        known: Option<Basis>,
    ) -> Result<Basis, String> {
        let mut effective = effective.clone();
        let has_new_roles = failover_index > effective.states.index;
        if has_new_roles {
            effective.states = tokio::task::block_in_place(|| self.refreshed(&effective.states))?;
        }
        let ends = self.phase_ends.borrow().clone();
        let before = self.effective();
        effective.first_phases = drains::first_phases(&before, &effective, ends.as_ref());
        let observations = observed.borrow_and_update();
        let basis = Basis {
            config: Arc::clone(config),
            observed: observations.version(),
            live_nodes: *self.live_nodes.borrow(),
            is_cut_off: *self.is_cut_off.borrow(),
        };
        let scope = known
            .filter(|known| known.differs_only_in_observations(&basis))
            .and_then(|known| observations.changed_since(known.observed))
            .and_then(|servers| Scope::of_change(&before, &effective, servers));
        let inputs = Inputs {
            config,
            observations: &observations,
            live_nodes: basis.live_nodes,
            is_cut_off: basis.is_cut_off,
            scope: scope.as_ref(),
            before: &dataplane.placement(),
        };
        let placement = servers::place(&mut effective, &inputs);
        drop(observations);
        match scope {
            Some(scope) => dataplane.swap_in(placement, &scope.hostgroups),
            None => dataplane.swap(RuntimeState {
                config: Arc::clone(config),
                placement: Arc::new(placement),
            }),
        }
        if has_new_roles {
            tracing::info!(index = effective.states.index, "failover state in force");
        }
        drains::log_second_phases(&before, &effective);
        // Publish only after the swap: publishing acknowledges that a former writer is closed, and
        // lets LOAD answer.
        self.publish(effective);
        self.declare_live();
        Ok(basis)
    }

    /// Records the index of the MCP server's configuration. After the first call, a change that
    /// concerns MCP is live only when the MCP server has it. Other changes never wait for that
    /// server.
    pub fn set_mcp_live(&self, index: u64) {
        *self.mcp_live.lock() = Some(index);
        self.declare_live();
    }

    fn declare_live(&self) {
        let mcp_live = self.mcp_live.lock();
        let effective = self.effective.load();
        let unbuilt = effective
            .committed
            .faults
            .iter()
            .filter(|fault| fault.is_total());
        self.consensus
            .set_unbuilt_modules(unbuilt.map(|fault| fault.module.into()).collect());
        if mcp_live.is_none_or(|index| index >= effective.committed.mcp_index) {
            self.consensus.runtime_live(effective.committed.index);
        }
    }

    fn refreshed(&self, states: &States) -> Result<Arc<States>, String> {
        self.read(|connection| states.refresh(connection))
            .map(Arc::new)
    }

    fn read<T>(
        &self,
        work: impl FnOnce(&rusqlite::Connection) -> Result<T, SourceError>,
    ) -> Result<T, String> {
        let mut kept = self.reader.lock();
        let connection = kept
            .take()
            .map_or_else(|| self.consensus.reader(), Ok)
            .map_err(|error| error.to_string())?;
        let found = work(&connection).map_err(|error| error.to_string())?;
        *kept = Some(connection);
        Ok(found)
    }

    /// Builds the committed configuration and the next `Effective`. An error leaves `effective` in
    /// force.
    fn configured(
        &self,
        effective: &Effective,
        rereads: bool,
    ) -> Result<(RuntimeConfig, Effective), String> {
        let mut next = effective.clone();
        if rereads {
            Arc::make_mut(&mut next.committed).forget_faulty_modules();
        }
        let built = caught(|| self.configure(&mut next));
        if built.is_err() {
            // The failed build may have left the carried settings half updated.
            *self.carried.lock() = Default::default();
        }
        Ok((built?, next))
    }

    /// Why this node does not serve exactly the committed configuration and roles; `None` if all is
    /// well.
    pub fn trouble(&self) -> Option<String> {
        let effective = self.effective.load();
        let faults = effective.committed.faults.iter().map(ToString::to_string);
        let all: Vec<_> = self.standstill().into_iter().chain(faults).collect();
        (!all.is_empty()).then(|| all.join(". "))
    }

    /// Why this node cannot apply changes of the configuration or the roles; `None` if it can.
    pub fn standstill(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// Records whether this node has lost its leader for so long that cutovers must not hold its
    /// clients.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off
            .send_if_modified(|known| std::mem::replace(known, is_cut_off) != is_cut_off);
    }

    /// Records whether a task follows the leader's orders for drains. Without one, a drain has no
    /// first phase.
    pub fn allow_transaction_holds(&self, is_allowed: bool) {
        self.phase_ends
            .send_replace(is_allowed.then(PhaseEnds::new));
    }

    /// Ends the first phase of the drain of the domain `id`. [`Self::effective`] shows when that has
    /// taken effect.
    pub fn end_transaction_hold(&self, id: DomainId) {
        self.phase_ends.send_modify(|ends| {
            if let Some(ends) = ends {
                ends.insert(id, Instant::now());
            }
        });
    }

    /// Records the discovery sources that currently fail.
    pub fn set_discovery_faults(&self, faults: Vec<(Source, DiscoveryFault)>) {
        *self.discovery_faults.lock() = faults;
    }

    /// The failing discovery sources. Only the leader has any.
    pub fn discovery_faults(&self) -> Vec<(Source, DiscoveryFault)> {
        self.discovery_faults.lock().clone()
    }

    /// Records the index of the failover state that the old process of a restart obeys; `None` if
    /// there is no old process.
    pub fn set_predecessor(&self, index: Option<u64>) {
        *self.predecessor.lock() = index;
    }

    /// Whether an old process of this node still serves clients.
    pub fn has_predecessor(&self) -> bool {
        self.predecessor.lock().is_some()
    }

    /// Index of the newest failover state that every process of this node obeys.
    pub fn acknowledged_index(&self, effective: &Effective) -> u64 {
        effective
            .obeyed_index()
            .min(self.predecessor.lock().unwrap_or(u64::MAX))
    }

    /// The configuration and roles in force on this node.
    pub fn effective(&self) -> Arc<Effective> {
        self.effective.load_full()
    }

    /// Like [`Self::effective`], but first waits briefly until everything that Raft has applied is
    /// in force.
    pub async fn current(&self) -> Arc<Effective> {
        let applied = *self.consensus.watch().borrow();
        let mut changes = self.watch();
        let in_force = changes.wait_for(|now| {
            now.committed.index >= applied.runtime_index
                && now.states.index >= applied.failover_index
                && now.overrides == *self.overrides.list.borrow()
        });
        drop(tokio::time::timeout(RETRY_INTERVAL, in_force).await);
        self.effective()
    }

    /// Subscribes to changes of [`Self::effective`].
    pub fn watch(&self) -> watch::Receiver<Arc<Effective>> {
        self.changes.subscribe()
    }

    /// The monitor's present targets, which also tell the domains of each server.
    pub fn current_targets(&self) -> Arc<Targets> {
        Arc::clone(&self.targets.borrow())
    }

    /// Subscribes to changes of the monitor's targets.
    pub fn targets(&self) -> watch::Receiver<Arc<Targets>> {
        self.targets.subscribe()
    }

    /// The warnings for a LOAD of `modules` that has just taken effect.
    pub fn load_warnings(&self, modules: &[String]) -> Vec<String> {
        let effective = self.effective();
        warnings::after_load(&effective.committed, &effective.states, modules)
    }

    /// The warnings about log file names for a LOAD of `modules`. This node writes logs to
    /// `directory`.
    pub fn log_warnings(&self, modules: &[String], directory: &Path) -> Vec<String> {
        logs::warnings(&self.effective().committed.variables, modules, directory)
    }

    /// Why this node should not get traffic yet; `None` if it is ready.
    pub fn unready(&self) -> Option<String> {
        let effective = self.effective.load();
        if effective.committed.index == 0 {
            return Some("no configuration has been applied".into());
        }
        effective.servers.iter().find_map(PlacedServers::unprobed)
    }

    /// Reads the committed rows into `effective`, and builds the data plane's configuration.
    #[tracing::instrument(name = "runtime.rebuild", skip_all)]
    fn configure(&self, effective: &mut Effective) -> Result<RuntimeConfig, String> {
        let node_id = self.consensus.identity().node_id;
        let overridden = std::mem::replace(&mut effective.overrides, self.overrides.list());
        let mut committed =
            self.read(|connection| effective.committed.refresh(connection, node_id))?;
        if !(overridden.is_empty() && effective.overrides.is_empty()) {
            let local = effective
                .overrides
                .iter()
                .filter_map(|one| one.change.variable());
            committed
                .override_variables(local)
                .map_err(|error| error.to_string())?;
        }
        effective.states = self.refreshed(&effective.states)?;
        let (config, server_tls) = build::build(
            &committed,
            Some(&self.certificates.current()),
            &mut self.carried.lock(),
        );
        self.certificates.key_log().follow(
            committed
                .variables
                .get("admin-ssl_keylog_file")
                .unwrap_or_default(),
        );
        log_news(&effective.committed, &committed);
        (effective.committed, effective.server_tls) = (Arc::new(committed), server_tls);
        let probed = targets::targets(effective);
        self.targets.send_if_modified(|current| {
            let changed = **current != probed;
            if changed {
                *current = Arc::new(probed);
            }
            changed
        });
        Ok(config)
    }

    /// Makes `effective` visible to readers and subscribers.
    fn publish(&self, effective: Effective) {
        let effective = Arc::new(effective);
        self.effective.store(Arc::clone(&effective));
        self.changes.send_replace(effective);
    }
}

/// Logs the faults and risky settings that `now` has and `before` did not have.
fn log_news(before: &Committed, now: &Committed) {
    for fault in now
        .faults
        .iter()
        .filter(|fault| !before.faults.contains(fault))
    {
        tracing::error!("{fault}");
    }
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let warning = |committed| warnings::tls::keepalive_off(committed, protocol);
        if let (None, Some(text)) = (warning(before), warning(now)) {
            tracing::warn!("{text}");
        }
        let conflict = |committed: &Committed| {
            let rules = &committed.side(protocol).rules;
            rules.engine_conflict(protocol, &committed.variables)
        };
        if let (None, Some(text)) = (conflict(before), conflict(now)) {
            tracing::warn!("{text}; the stored rule uses that engine all the same");
        }
    }
}

/// Turns a panic in `work` into an error, because the task that follows the cluster must keep
/// running.
fn caught<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("a panic: {}", text.unwrap_or("of unknown kind")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_an_error_like_others() {
        assert_eq!(caught(|| Ok(1)), Ok(1));
        assert_eq!(
            caught::<()>(|| panic!("as asked")),
            Err("a panic: as asked".into())
        );
        assert_eq!(caught::<()>(|| panic!("{}", 7)), Err("a panic: 7".into()));
    }
}
