//! The domains whose replication positions are tracked. A *domain* here is one writer hostgroup with
//! its readers and followers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::{
    HostgroupId, HostgroupSet, ProbeAccount, Protocol, ReadConsistency, ReplicationPair,
    RuntimeState, Server, ServerAddress, ServerStatus, replace_groups,
};
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use quorumsql_positions::proof::Doubt;
use tokio::sync::{Notify, watch};

use super::followers;
use super::signals::{Demand, Signals};
use super::survey::{self, Survey};
use crate::machine::Machine;
use crate::pool::{Progress, ServerRow, ServerRows};
use crate::probe::{Identity, ProbedServer};

/// All writer hostgroups with their readers, shared by the workers and the watcher.
#[derive(Debug, Default)]
pub struct Domains {
    /// Sorted by protocol and writer hostgroup.
    pub(super) all: ArcSwap<Vec<Arc<Domain>>>,
    /// The watcher may query servers.
    pub(super) is_watched: AtomicBool,
    /// Notified when `all` is replaced, or `is_watched` is set.
    pub(super) changed: Notify,
    inputs: Mutex<Inputs>,
    /// By protocol: notified when the servers' identities are needed.
    survey_demands: [Notify; 2],
    /// By protocol: the earliest time at which a statement may request the next survey.
    survey_due: [AtomicU64; 2],
}

/// A replica whose position proves nothing, although reads need that proof.
#[derive(Clone, Debug)]
pub struct UnprovenReplica {
    /// The replica's protocol.
    pub protocol: Protocol,
    /// The replica's address.
    pub address: ServerAddress,
    /// Why the position proves nothing.
    pub doubt: Doubt,
}

/// The data from which the domains are derived.
#[derive(Debug, Default)]
struct Inputs {
    state: RuntimeState,
    /// By protocol.
    surveys: [Survey; 2],
}

/// One writer hostgroup with its readers. A new `Domain` replaces it when the set of online servers
/// changes.
#[derive(Debug)]
pub(super) struct Domain {
    pub(super) members: Members,
    /// The rows of `members.readers`.
    pub(super) rows: Vec<Arc<ServerRow>>,
    /// The rows of `members.writers`.
    pub(super) writer_rows: Vec<Arc<ServerRow>>,
    pub(super) signals: Signals,
    /// By the id of a reader's row: why a machine behind that row proves nothing.
    pub(super) doubts: Mutex<BTreeMap<u64, Doubt>>,
    /// Becomes `true` when the domain is replaced, which ends its watcher tasks.
    pub(super) is_replaced: watch::Sender<bool>,
}

/// The servers that the watcher queries for one domain, and the account that it uses.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Members {
    pub(super) protocol: Protocol,
    pub(super) hostgroup: HostgroupId,
    /// The hostgroups outside the replication pairs that serve this writer's reads.
    followers: BTreeSet<HostgroupId>,
    pub(super) writers: Vec<ProbedServer>,
    /// The readers, each with its hostgroup. A sole writer that is also listed as a reader is left
    /// out, because it cannot lag.
    pub(super) readers: Vec<(HostgroupId, ProbedServer)>,
    /// The ids of the rows of the readers in `vouched_replicas`.
    pub(super) vouched: BTreeSet<u64>,
    pub(super) account: Option<Arc<ProbeAccount>>,
}

impl Domains {
    /// Rebuilds the domains for `state`, and resets the progress of readers whose writer hostgroup
    /// has changed.
    ///
    /// Call this before publishing `state`, so that a position of the former writer is never taken
    /// as proof that a write to the new writer has been applied.
    pub fn follow(&self, state: &RuntimeState, rows: &ServerRows) {
        let mut inputs = self.inputs.lock();
        inputs.state = state.clone();
        self.derive(&inputs, rows, None);
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let is_new =
                |server: &Server| !inputs.surveys[protocol.index()].contains_key(&server.address);
            let moves = followers::moves(state.config.side(protocol));
            if moves
                .iter()
                .any(|(_, to)| state.placement.online(protocol, *to).any(is_new))
            {
                self.survey_demands[protocol.index()].notify_one();
            }
        }
    }

    /// Like [`Self::follow`], for a `state` that differs from the last only in the servers of
    /// `hostgroups`. These include both hostgroups of a pair, or neither.
    pub fn follow_in(&self, state: &RuntimeState, rows: &ServerRows, hostgroups: &HostgroupSet) {
        let mut inputs = self.inputs.lock();
        // A follower may belong to any writer.
        let may_have_followers = |(protocol, _): &(Protocol, HostgroupId)| {
            !inputs.surveys[protocol.index()].is_empty()
                || !followers::moves(state.config.side(*protocol)).is_empty()
        };
        if hostgroups.iter().any(may_have_followers) {
            drop(inputs);
            return self.follow(state, rows);
        }
        inputs.state = state.clone();
        self.derive(&inputs, rows, Some(hostgroups));
    }

    /// Lets the watcher query servers from now on.
    pub fn start_watching(&self) {
        self.is_watched.store(true, Ordering::Release);
        self.changed.notify_one();
    }

    /// The replicas that reads have lately avoided for lack of proof. The watcher looks at these
    /// replicas again, so that a later call notices a repair even without reads.
    pub fn unproven_replicas(&self) -> Vec<UnprovenReplica> {
        let mut found = BTreeMap::new();
        for domain in self.all.load().iter().filter(|it| it.signals.is_needed()) {
            let doubts = domain.doubts.lock().clone();
            for ((_, server), row) in domain.members.readers.iter().zip(&domain.rows) {
                if let Some(doubt) = doubts.get(&row.id) {
                    found.insert((server.protocol, server.address.clone()), doubt.clone());
                    domain.signals.demand(Demand::Soon);
                }
            }
        }
        let replica = |((protocol, address), doubt)| UnprovenReplica {
            protocol,
            address,
            doubt,
        };
        found.into_iter().map(replica).collect()
    }

    /// Rebuilds the domains with newly surveyed server identities.
    pub(super) fn learn(&self, protocol: Protocol, survey: Survey, rows: &ServerRows) {
        let mut inputs = self.inputs.lock();
        inputs.surveys[protocol.index()] = survey;
        self.derive(&inputs, rows, None);
    }

    /// Builds the domains of the hostgroups in `scope`, or else all.
    fn derive(&self, inputs: &Inputs, rows: &ServerRows, scope: Option<&HostgroupSet>) {
        let before = self.all.load_full();
        let mut built: Vec<Arc<Domain>> = Vec::new();
        let mut readers_on_writer = HashMap::new();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let side = inputs.state.config.side(protocol);
            let mut followers = BTreeMap::new();
            let writers: BTreeSet<_> = if let Some(scope) = scope {
                let own = scope.iter().filter(|(of, _)| *of == protocol);
                (own.map(|(_, id)| *id).filter(|id| side.is_writer(*id))).collect()
            } else {
                followers = inputs.followers(protocol, rows);
                inputs.mark_sole_writers(protocol, rows, &followers);
                let of_pairs = side.pairs.iter().map(|pair| pair.writer);
                of_pairs.chain(followers.values().copied()).collect()
            };
            for writer in writers {
                let own = followers
                    .keys()
                    .copied()
                    .filter(|id| followers[id] == writer)
                    .collect();
                let domain = Domain::new(
                    inputs,
                    rows,
                    protocol,
                    (writer, own),
                    &mut readers_on_writer,
                );
                let known = of_writer(&before, protocol, writer);
                let known = known.filter(|known| known.members == domain.members);
                let known = known.filter(|known| ids(&known.rows).eq(ids(&domain.rows)));
                built.push(known.map_or_else(|| Arc::new(domain), Arc::clone));
            }
        }
        let key = |domain: &Arc<Domain>| (domain.members.protocol, domain.members.hostgroup);
        let formers: Vec<_> = match scope {
            Some(ids) => (ids.iter().filter_map(|id| of_writer(&before, id.0, id.1)))
                .cloned()
                .collect(),
            None => before.to_vec(),
        };
        for former in formers.iter().filter(|former| !former.is_among(&built)) {
            former.is_replaced.send_replace(true);
        }
        // A row's progress is valid only for the writer hostgroup against which it was measured.
        let measured: BTreeSet<_> = rows_with_writers(&formers).collect();
        let watched = rows_with_writers(&built).filter(|row| measured.contains(row));
        let mut watched: Vec<u64> = watched.map(|(row, _)| row).collect();
        watched.sort_unstable();
        rows.for_each(scope, |row| {
            if let Some(only) = readers_on_writer.get(&row.id) {
                row.progress.set_writer(*only);
            } else if row.progress.has(Progress::WRITER) || watched.binary_search(&row.id).is_err()
            {
                // A server that was out of service may come back with older data.
                row.progress.reset();
            }
        });
        self.all.store(Arc::new(match scope {
            Some(scope) => replace_groups(&before, scope, &built, key),
            None => built,
        }));
        self.changed.notify_one();
    }

    /// Whether `pair.reader`, a hostgroup outside the replication pairs, is known to follow
    /// `pair.writer`, so that their positions are compared. Requests a survey if one is due.
    pub fn is_followed(&self, protocol: Protocol, pair: ReplicationPair) -> bool {
        let has_both = |domain: &Arc<Domain>| {
            domain.serves(protocol, pair.writer) && domain.members.followers.contains(&pair.reader)
        };
        self.demand_survey(protocol, false);
        self.all.load().iter().any(has_both)
    }

    /// Requests a survey of the servers' identities if the last one is old, or if a row `is_new`.
    pub(super) fn demand_survey(&self, protocol: Protocol, is_new: bool) {
        let due = &self.survey_due[protocol.index()];
        let now = micros();
        if is_new || now >= due.load(Ordering::Relaxed) {
            due.store(now + survey::INTERVAL, Ordering::Relaxed);
            self.survey_demands[protocol.index()].notify_one();
        }
    }

    /// Waits until a survey is requested, and returns the newest runtime state.
    pub(super) async fn survey_demanded(&self, protocol: Protocol) -> RuntimeState {
        self.survey_demands[protocol.index()].notified().await;
        self.inputs.lock().state.clone()
    }

    pub(super) fn find(&self, protocol: Protocol, writer: HostgroupId) -> Option<Arc<Domain>> {
        serving(&self.all.load(), protocol, writer).cloned()
    }

    /// Calls `signal` with the signals of the domain of `writer`, if there is one.
    pub(super) fn signal<T>(
        &self,
        protocol: Protocol,
        writer: HostgroupId,
        signal: impl FnOnce(&Signals) -> T,
    ) -> Option<T> {
        serving(&self.all.load(), protocol, writer).map(|domain| signal(&domain.signals))
    }

    /// Makes the watcher query the position of `writer` after this call.
    pub(super) fn demand(&self, protocol: Protocol, writer: HostgroupId, demand: Demand) {
        self.signal(protocol, writer, |signals| signals.demand(demand));
    }
}

impl Inputs {
    fn identity(&self, server: &ProbedServer) -> Option<&Identity> {
        self.surveys[server.protocol.index()]
            .get(&server.address)?
            .identity
            .as_ref()
    }

    /// The machine behind `reader` that the survey has found to be `writer`.
    fn writer_behind(&self, reader: &ProbedServer, writer: &ProbedServer) -> Option<Machine> {
        let last = self.surveys[reader.protocol.index()].get(&reader.address)?;
        let is_same = (last.identity.as_ref()?).is_same_server(self.identity(writer)?);
        last.machine.filter(|_| is_same)
    }

    /// The writer hostgroup of each follower.
    fn followers(
        &self,
        protocol: Protocol,
        rows: &ServerRows,
    ) -> BTreeMap<HostgroupId, HostgroupId> {
        let all = self.state.placement.servers(protocol).iter();
        let online = all.filter(|server| server.status == ServerStatus::Online);
        let mut servers = followers::Hostgroups::new();
        for server in online.clone() {
            let identity = self.identity(&ProbedServer::of(protocol, server));
            servers.entry(server.hostgroup).or_default().push(identity);
        }
        let cached = online.filter(|server| {
            rows.row(protocol, server)
                .progress
                .fills_cache
                .load(Ordering::Relaxed)
        });
        followers::writers(
            self.state.config.side(protocol),
            &servers,
            cached.map(|server| server.hostgroup),
        )
    }

    /// Marks the rows whose servers replicate from no other and so cannot lag. The mark expires,
    /// because a primary can be turned into a replica.
    fn mark_sole_writers(
        &self,
        protocol: Protocol,
        rows: &ServerRows,
        followers: &BTreeMap<HostgroupId, HostgroupId>,
    ) {
        for server in self.state.placement.servers(protocol) {
            let (machine, until) = self.surveys[protocol.index()]
                .get(&server.address)
                .filter(|last| last.identity.as_ref().is_some_and(Identity::is_sole_writer))
                .filter(|_| !followers.contains_key(&server.hostgroup))
                .map_or((None, 0), |last| {
                    (last.machine, last.time + 3 * survey::INTERVAL)
                });
            let progress = &rows.row(protocol, server).progress;
            (progress.sole_writer).store(machine.map_or(0, Machine::server), Ordering::Relaxed);
            progress.sole_writer_until.store(until, Ordering::Relaxed);
        }
    }
}

impl Domain {
    /// Builds the domain of `hostgroup`. Reader rows whose server is the domain's only writer go
    /// into `readers_on_writer` instead of the domain: with the writer's machine if their address is
    /// another, since that address may lead to replicas too.
    fn new(
        inputs: &Inputs,
        rows: &ServerRows,
        protocol: Protocol,
        (hostgroup, followers): (HostgroupId, BTreeSet<HostgroupId>),
        readers_on_writer: &mut HashMap<u64, Option<Machine>>,
    ) -> Self {
        let state = &inputs.state;
        let side = inputs.state.config.side(protocol);
        let probed = |server: &Server| ProbedServer::of(protocol, server);
        let writers: Vec<_> = state
            .placement
            .online(protocol, hostgroup)
            .map(probed)
            .collect();
        let mut readers = Vec::new();
        let mut readers_rows = Vec::new();
        let mut vouched = BTreeSet::new();
        let hostgroups = (side.pair_of_writer(hostgroup).into_iter())
            .map(|pair| pair.reader)
            .chain(followers.iter().copied());
        for server in hostgroups.flat_map(|id| state.placement.online(protocol, id)) {
            let row = rows.row(protocol, server);
            let as_writer = match &writers[..] {
                [only] if only.address == server.address => Some(None),
                [only] => inputs.writer_behind(&probed(server), only).map(Some),
                _ => None,
            };
            if let Some(machine) = as_writer {
                readers_on_writer.insert(row.id, machine);
            } else {
                if server
                    .attributes
                    .vouched_replicas
                    .contains(&server.address.to_string())
                {
                    vouched.insert(row.id);
                }
                readers.push((server.hostgroup, probed(server)));
                readers_rows.push(row);
            }
        }
        // Start with a demand, because sessions may have written before the follower was known.
        let signals = Signals::default();
        if !followers.is_empty() && side.variables.read_consistency != ReadConsistency::Eventual {
            signals.demand(Demand::Soon);
        }
        Self {
            members: Members {
                followers,
                protocol,
                hostgroup,
                writers,
                readers,
                vouched,
                account: side.monitor.clone(),
            },
            rows: readers_rows,
            writer_rows: (state
                .placement
                .online(protocol, hostgroup)
                .map(|server| rows.row(protocol, server)))
            .collect(),
            signals,
            doubts: Mutex::default(),
            is_replaced: watch::Sender::new(false),
        }
    }

    /// Runs `task` on the caller's thread until the domain is replaced.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let mut is_replaced = self.is_replaced.subscribe();
        driver::spawn(async move {
            tokio::select! {
                biased;
                _ = is_replaced.wait_for(|is_replaced| *is_replaced) => {}
                () = task => {}
            }
        });
    }

    /// Whether the sorted `domains` have this very value, and not a replacement.
    pub(super) fn is_among(self: &Arc<Self>, domains: &[Arc<Self>]) -> bool {
        of_writer(domains, self.members.protocol, self.members.hostgroup)
            .is_some_and(|found| Arc::ptr_eq(found, self))
    }

    /// Whether `hostgroup` is this domain's writer hostgroup or one of its followers.
    fn serves(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        let own = &self.members;
        own.protocol == protocol
            && (own.hostgroup == hostgroup || own.followers.contains(&hostgroup))
    }

    /// Stops reads from waiting for any reader until the watcher finds that reader current again.
    pub(super) fn give_up_waiting(&self) {
        for row in &self.rows {
            row.progress.is_late.store(true, Ordering::Relaxed);
            for machine in row.progress.machines().iter() {
                machine.is_late.store(true, Ordering::Relaxed);
            }
        }
        self.signals.progress.notify_waiters();
    }
}

fn of_writer(
    domains: &[Arc<Domain>],
    protocol: Protocol,
    writer: HostgroupId,
) -> Option<&Arc<Domain>> {
    let key = |domain: &Arc<Domain>| (domain.members.protocol, domain.members.hostgroup);
    domains.get(
        domains
            .binary_search_by_key(&(protocol, writer), key)
            .ok()?,
    )
}

/// The domain that has `hostgroup` as its writer hostgroup or, rarely, as a follower.
fn serving(
    domains: &[Arc<Domain>],
    protocol: Protocol,
    hostgroup: HostgroupId,
) -> Option<&Arc<Domain>> {
    of_writer(domains, protocol, hostgroup)
        .or_else(|| domains.iter().find(|it| it.serves(protocol, hostgroup)))
}

fn rows_with_writers(domains: &[Arc<Domain>]) -> impl Iterator<Item = (u64, HostgroupId)> {
    domains
        .iter()
        .flat_map(|domain| ids(&domain.rows).map(|row| (row, domain.members.hostgroup)))
}

fn ids(rows: &[Arc<ServerRow>]) -> impl Iterator<Item = u64> {
    rows.iter().map(|row| row.id)
}
