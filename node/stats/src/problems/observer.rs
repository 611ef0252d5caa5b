//! Reads the node's state and counters into [`Observations`], without waiting for a worker or a
//! peer.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{ANY_NAME, HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_host::lifecycle::Stage;
use quorumsql_observe::stats::client_errors::{ClientErrors, RefusedLogin, StatementError, Tally};
use quorumsql_observe::stats::{ConnectionWaits, LimitRow, PoolRow, SessionStats};
use quorumsql_runtime::{Effective, Runtime};
use quorumsql_store::command::now_ms;
use quorumsql_store::tables::newest_level;
use quorumsql_topology::{Domain, DomainId, Phase};

use super::observations::{
    BreakerState, ClientActivity, DomainState, EmptyHostgroup, EmptyHostgroups, LimitState,
    NodeState, Observations, PoolState, Purpose, WINDOW,
};
use super::peers::MAX_DOUBTED;
use super::writers::WriterHistory;
use crate::masking::mask_quoted;
use crate::{PROTOCOLS, Statistics};

/// A pool that has sent no statement for this long is stuck.
const STUCK_AFTER: Duration = Duration::from_millis(2500);
/// The most pools that a sample keeps although their servers have left their hostgroups.
const MAX_ABSENT_POOLS: usize = 1024;

type AlertSource =
    Box<dyn Fn() -> Vec<(DomainId, Vec<quorumsql_proto::admin::Alert>)> + Send + Sync>;
type PoolKey = (Protocol, HostgroupId, ServerAddress);

/// Keeps the counters of the last [`WINDOW`].
pub(super) struct Observer {
    statistics: Arc<Statistics>,
    runtime: Arc<Runtime>,
    alerts: AlertSource,
    /// The samples, the oldest first.
    samples: VecDeque<Sample>,
    /// The index of the failover state up to which `writers` was read.
    writers_index: u64,
    writers: WriterHistory,
    /// Since when each silent server has been silent.
    silent_since: BTreeMap<(Protocol, ServerAddress), Instant>,
}

/// The node's counters at one moment. The arrays are indexed by protocol.
struct Sample {
    at: Instant,
    sessions: [SessionStats; 2],
    errors: [ClientErrors; 2],
    waits: [BTreeMap<HostgroupId, ConnectionWaits>; 2],
    pools: BTreeMap<PoolKey, PoolRow>,
    limits: BTreeMap<(Option<HostgroupId>, String), LimitRow>,
}

/// The samples at both ends of the window, and the sample that is [`STUCK_AFTER`] old.
#[derive(Clone, Copy)]
struct Window<'a> {
    first: &'a Sample,
    lately: &'a Sample,
    now: &'a Sample,
}

impl Window<'_> {
    fn growth(self, counter: impl Fn(&Sample) -> u64) -> u64 {
        counter(self.now).saturating_sub(counter(self.first))
    }

    fn of_pool(self, key: &PoolKey, counter: fn(&PoolRow) -> u64) -> u64 {
        self.growth(|sample| sample.pools.get(key).map_or(0, counter))
    }

    fn limits(self) -> Vec<LimitState> {
        let mut limits = Vec::new();
        for (key, row) in &self.now.limits {
            let lately = self.lately.limits.get(key);
            limits.push(LimitState {
                row: row.clone(),
                is_stuck: lately.is_some_and(|it| it.queued > 0 && it.served == row.served),
                recent_timeouts: self.growth(|it| it.limits.get(key).map_or(0, |it| it.timeouts)),
            });
        }
        limits
    }

    fn failed_waits(self, protocol: Protocol, hostgroup: HostgroupId) -> u64 {
        self.growth(|sample| {
            let waits = sample.waits[protocol.index()].get(&hostgroup);
            waits.map_or(0, |waits| waits.failed + waits.abandoned)
        })
    }
}

impl Observer {
    pub(super) fn new(
        statistics: Arc<Statistics>,
        runtime: Arc<Runtime>,
        alerts: AlertSource,
    ) -> Self {
        Self {
            statistics,
            runtime,
            alerts,
            samples: VecDeque::new(),
            writers_index: 0,
            writers: WriterHistory::default(),
            silent_since: BTreeMap::new(),
        }
    }

    /// Blocks while it reads new failover decisions.
    pub(super) fn observe(&mut self) -> Observations {
        let effective = self.runtime.effective();
        let now = self.sample();
        self.read_changes(&effective);
        // The newest expired sample stays, so that a late check still has a sample to compare with.
        while (self.samples.get(1)).is_some_and(|second| now.at - second.at >= WINDOW) {
            self.samples.pop_front();
        }
        let first = self.samples.front().unwrap_or(&now);
        let lately = (self.samples.iter()).rfind(|sample| now.at - sample.at >= STUCK_AFTER);
        let window = Window {
            first,
            lately: lately.unwrap_or(first),
            now: &now,
        };
        let board = &self.statistics.problems;
        let peers = board.peers.lock().views.clone();
        let expiries = board.expiries.lock().clone();
        let tls_faults = board.tls_faults.lock().clone();
        let dns_failures = board.dns_failures.lock().clone();
        let holders = board.holders.lock().clone();
        let locks = self.statistics.locks.lock().clone();
        let mcp_failure = self.statistics.mcp.state().failure.clone();
        let targets = self.statistics.mcp.state().targets.clone();
        let failing_endpoints = self.statistics.mcp.state().failing_endpoints.clone();
        let issuer_error = self.statistics.mcp.state().issuer_error.clone();
        let mut seen = Observations {
            now_ms: now_ms(),
            node: self.node(&effective),
            domains: self.domains(&effective),
            write_stall: effective.committed.variables.failover().write_stall,
            discovery_faults: self.runtime.discovery_faults(),
            empty_hostgroups: EmptyHostgroups::default(),
            servers: self.statistics.servers(&effective),
            unproven_replicas: self.statistics.dataplane.unproven_replicas(),
            unread_catalogs: self.statistics.dataplane.unread_catalogs(),
            exempt_connections: self.statistics.dataplane.exempt_connections(),
            ungranted_catalogs: self.statistics.dataplane.ungranted_catalogs(),
            login_warnings: self.statistics.dataplane.login_warnings(),
            pools: self.pools(window),
            limits: window.limits(),
            holders,
            locks,
            clients: PROTOCOLS.map(|protocol| self.clients(protocol, window)),
            breakers: self.breakers(),
            silences: BTreeMap::new(),
            is_monitor_behind: self.statistics.monitor.is_behind(),
            peers,
            resources: self.statistics.resources(),
            expiries,
            tls_faults,
            unreadable_passwords: self.statistics.dataplane.passwords().unreadable(),
            dns_failures,
            mcp_failure,
            targets,
            failing_endpoints,
            issuer_error,
        };
        let has_queue = seen.pools.iter().any(|pool| pool.queued > 0)
            || seen.limits.iter().any(|limit| limit.row.queued > 0);
        let has_timeouts = seen.pools.iter().any(|pool| pool.failed_waits > 0)
            || seen.limits.iter().any(|limit| limit.recent_timeouts > 0);
        *board.needs_holders.lock() = has_queue || has_timeouts;
        judge_unmonitored(&mut seen, window);
        let empty = |protocol| self.empty_hostgroups(protocol, &effective, &seen, window);
        seen.empty_hostgroups = PROTOCOLS.into_iter().flat_map(empty).collect();
        self.note_silences(&mut seen, now.at);
        self.samples.push_back(now);
        seen
    }

    fn note_silences(&mut self, seen: &mut Observations, now: Instant) {
        let earlier = std::mem::take(&mut self.silent_since);
        for server in seen.servers.iter().filter(|it| it.answers == Some(false)) {
            let key = (server.protocol, server.address.clone());
            let since = earlier.get(&key).copied().unwrap_or(now);
            seen.silences.insert(key.clone(), now - since);
            self.silent_since.insert(key, since);
        }
        let doubted = self
            .silent_since
            .keys()
            .take(MAX_DOUBTED)
            .cloned()
            .collect();
        *self.statistics.problems.silent_servers.lock() = doubted;
    }

    fn sample(&self) -> Sample {
        let dataplane = &self.statistics.dataplane;
        let traffic = dataplane.traffic();
        let keyed = |row: PoolRow| ((row.protocol, row.hostgroup, row.address.clone()), row);
        let mut pools: BTreeMap<_, _> = traffic.pool.into_iter().map(keyed).collect();
        if let Some(last) = self.samples.back() {
            keep_absent(&mut pools, &last.pools);
        }
        Sample {
            at: Instant::now(),
            sessions: traffic.sessions,
            errors: PROTOCOLS.map(|protocol| dataplane.client_errors(protocol)),
            waits: PROTOCOLS.map(|protocol| dataplane.connection_waits(protocol)),
            pools,
            limits: (dataplane.reached_limits().into_iter())
                .map(|row| ((row.hostgroup, row.name.clone()), row))
                .collect(),
        }
    }

    /// Reads the writer changes. A failure keeps the earlier changes, and the next check tries
    /// again.
    fn read_changes(&mut self, effective: &Effective) {
        if self.writers_index == effective.states.index {
            return;
        }
        let domains = BTreeSet::from_iter(effective.committed.domains.iter().map(|it| it.id));
        if let Ok(state) = self.statistics.consensus.reader()
            && self.writers.read(&state, &domains).is_ok()
        {
            self.writers_index = effective.states.index;
        }
    }

    fn node(&self, effective: &Effective) -> NodeState {
        let cluster = self.statistics.consensus.status();
        let stage = self.statistics.life.stage();
        let authors = effective.overrides.iter().map(|it| it.author.clone());
        let members = cluster.expected_members();
        NodeState {
            name: cluster.name,
            is_drill: self.statistics.consensus.identity().is_drill(),
            idle_stage: (!matches!(stage, Stage::Serving | Stage::HandedOver)).then_some(stage),
            members,
            has_leader: cluster.leader_id.is_some(),
            voters: cluster.voters,
            voters_reachable: cluster.voters_reachable,
            consensus_stopped: cluster.consensus_stopped,
            abstention: cluster.abstention,
            config_diverged: cluster.config_diverged,
            config_error: self.runtime.trouble(),
            config_refusal: self.statistics.config_refusals.repeated(Instant::now()),
            interfaces_error: self.statistics.interfaces_error.lock().clone(),
            overrides: authors.collect(),
            awaits_finalize: (1..newest_level()).contains(&cluster.feature_level),
        }
    }

    fn domains(&self, effective: &Effective) -> Vec<DomainState> {
        let mut alerts = BTreeMap::from_iter((self.alerts)());
        let fences = self.statistics.dataplane.fences();
        let ended = fences.iter().filter(|fence| fence.remaining().is_zero());
        let fenced = BTreeSet::from_iter(ended.map(|fence| (fence.protocol, fence.writer)));
        let describe = |domain: &Domain| {
            let id = domain.id;
            let state = effective.states.of(domain);
            DomainState {
                id,
                kind: domain.kind,
                is_managed: state.is_managed(domain),
                awaits_writer: domain.is_managed() && !state.is_managed(domain),
                is_frozen: state.frozen,
                is_fenced: fenced.contains(&(id.protocol, id.writer)),
                is_undecided: state.phase == Phase::Closed && state.writers().next().is_some(),
                alerts: alerts.remove(&id).unwrap_or_default(),
                last_change: self.writers.last_change(id),
                members: domain.members.iter().map(|it| it.address.clone()).collect(),
            }
        };
        effective.committed.domains.iter().map(describe).collect()
    }

    fn pools(&self, window: Window<'_>) -> Vec<PoolState> {
        let placement = self.statistics.dataplane.placement();
        let mut pools = Vec::new();
        for protocol in PROTOCOLS {
            for server in placement.servers(protocol) {
                let key = (protocol, server.hostgroup, server.address.clone());
                let Some(row) = window.now.pools.get(&key) else {
                    continue;
                };
                let lately = window.lately.pools.get(&key);
                pools.push(PoolState {
                    protocol,
                    hostgroup: server.hostgroup,
                    address: server.address.clone(),
                    max_connections: server.max_connections.into(),
                    used: row.used,
                    queued: row.queued,
                    is_stuck: lately.is_some_and(|lately| lately.queries == row.queries),
                    failed_waits: window.failed_waits(protocol, server.hostgroup),
                    opened: window.of_pool(&key, |row| row.ok),
                    refused: window.of_pool(&key, |row| row.refused),
                    last_failure: row.last_failure.clone(),
                });
            }
        }
        pools
    }

    fn empty_hostgroups(
        &self,
        protocol: Protocol,
        effective: &Effective,
        seen: &Observations,
        window: Window<'_>,
    ) -> Vec<EmptyHostgroup> {
        let side = effective.committed.side(protocol);
        let placement = self.statistics.dataplane.placement();
        let mut candidates = BTreeMap::<HostgroupId, BTreeSet<&ServerAddress>>::new();
        for row in &side.servers.rows {
            let servers = candidates.entry(row.hostgroup).or_default();
            servers.insert(&row.address);
        }
        let domains = effective.committed.domains.iter();
        let domains = domains.filter(|it| it.id.protocol == protocol && !it.members.is_empty());
        for domain in domains.clone() {
            for hostgroup in [domain.id.writer, domain.reader] {
                let members = domain.members.iter().map(|member| &member.address);
                candidates.insert(hostgroup, members.collect());
            }
        }
        // A hostgroup whose last row was deleted shows only by the clients that wait for it.
        for (id, waits) in &window.now.waits[protocol.index()] {
            if waits.waiting > 0 || window.failed_waits(protocol, *id) > 0 {
                candidates.entry(*id).or_default();
            }
        }
        for server in placement.servers(protocol) {
            let answers = seen
                .server(protocol, &server.address)
                .and_then(|it| it.answers);
            if server.status == ServerStatus::Online && server.weight > 0 && answers != Some(false)
            {
                candidates.remove(&server.hostgroup);
            }
        }
        if candidates.is_empty() {
            return Vec::new();
        }
        let defaults = HashSet::<_>::from_iter(side.users.values().map(|it| it.default_hostgroup));
        let writers = HashSet::<_>::from_iter(domains.clone().map(|domain| domain.id.writer));
        let in_domains = HashSet::<_>::from_iter(domains.flat_map(Domain::hostgroups));
        let purpose = |id: HostgroupId| {
            let is_default = defaults.contains(&id);
            let waits = window.now.waits[protocol.index()].get(&id);
            if writers.contains(&id) {
                Purpose::Writer
            } else if is_default && !in_domains.contains(&id) {
                Purpose::Default
            } else if is_default
                || (side.rules.rows.iter()).any(|rule| rule.destination_hostgroup == Some(id))
                || waits.is_some_and(|waits| waits.waiting > 0)
                || window.failed_waits(protocol, id) > 0
            {
                Purpose::Destination
            } else {
                Purpose::Unused
            }
        };
        let describe = |(id, servers): (HostgroupId, BTreeSet<&ServerAddress>)| EmptyHostgroup {
            protocol,
            id,
            purpose: purpose(id),
            servers: servers.into_iter().cloned().collect(),
        };
        candidates.into_iter().map(describe).collect()
    }

    /// The clients' recent activity. Stats accounts see the texts, so the values that clients have
    /// sent are masked.
    fn clients(&self, protocol: Protocol, window: Window<'_>) -> ClientActivity {
        let at = protocol.index();
        let config = self.statistics.dataplane.config();
        let errors = &window.now.errors[at];
        let last_error = |tally: &Tally<StatementError>| match &tally.last {
            Some((_, error)) if error.message.is_empty() => format!("error {}", error.code),
            Some((_, error)) => {
                let message = mask_quoted(&error.message);
                format!("error {}: {}", error.code, message.trim_end_matches('.'))
            }
            None => String::new(),
        };
        let refused = errors.logins.last.as_ref().map(|(_, login)| login);
        let refused_user = refused
            .and_then(|login| config.side(protocol).user(&login.user))
            .filter(|user| user.name != ANY_NAME)
            .map(|user| user.name.clone());
        // An unknown user name is not shown: it may be a password that was typed into the wrong
        // field.
        let last_login = |login: &RefusedLogin| {
            let client = &login.client;
            let message = mask_quoted(&login.message);
            match &refused_user {
                Some(user) => format!("user {user} from {client}: {message}"),
                _ if login.user.is_empty() => format!("from {client}: {message}"),
                _ => format!("a name without a row in the users table, from {client}: {message}"),
            }
        };
        let over_limit = |it: &SessionStats| it.denied_limit + it.denied_user_limit;
        let abandoned = |sample: &Sample| sample.waits[at].values().map(|it| it.abandoned).sum();
        ClientActivity {
            lost: window.growth(|it| it.errors[at].lost),
            total_unserved: errors.outages.count.saturating_add(abandoned(window.now)),
            statements: window.growth(|it| it.sessions[at].queries),
            outages: window.growth(|it| it.errors[at].outages.count),
            last_outage: last_error(&errors.outages),
            abandoned: window.growth(abandoned),
            rejections: window.growth(|it| it.errors[at].rejections.count),
            last_rejection: last_error(&errors.rejections),
            refused_logins: window.growth(|it| it.errors[at].logins.count),
            logins_over_limit: window.growth(|it| over_limit(&it.sessions[at])),
            last_refused_login: refused.map(last_login).unwrap_or_default(),
            last_refusal_cause: refused.map(|login| login.cause).unwrap_or_default(),
            last_refused_user: refused_user,
        }
    }

    fn breakers(&self) -> Vec<BreakerState> {
        let of_protocol = |protocol| {
            let report = self.statistics.dataplane.workload().breakers(protocol);
            let open = (report.breakers.into_iter()).filter(|it| it.position.level() > 0);
            open.map(move |breaker| BreakerState {
                protocol,
                id: breaker.id.to_string(),
                level: breaker.position.level(),
                reason: breaker.reason.to_string(),
            })
        };
        PROTOCOLS.into_iter().flat_map(of_protocol).collect()
    }
}

/// Adds the `earlier` pools with errors that `pools` lacks. A server returns to a hostgroup with
/// its old counters, which would otherwise look like new errors.
fn keep_absent(pools: &mut BTreeMap<PoolKey, PoolRow>, earlier: &BTreeMap<PoolKey, PoolRow>) {
    let absent = earlier
        .iter()
        .filter(|(key, row)| row.err + row.refused > 0 && !pools.contains_key(key))
        .take(MAX_ABSENT_POOLS)
        .map(|(key, row)| (key.clone(), row.clone()));
    let absent = Vec::from_iter(absent);
    pools.extend(absent);
}

/// Marks a server without a monitor's vote as silent if all recent connects have failed.
fn judge_unmonitored(seen: &mut Observations, window: Window<'_>) {
    let mut failing = BTreeMap::new();
    for (key, row) in &window.now.pools {
        let unanswered = window.of_pool(key, |row| row.err.saturating_sub(row.refused));
        if unanswered > 0 && window.of_pool(key, |row| row.ok) == 0 && row.used + row.free == 0 {
            failing.insert((row.protocol, &row.address), &row.last_failure.message);
        }
    }
    for server in seen.servers.iter_mut().filter(|it| it.answers.is_none()) {
        if let Some(error) = failing.get(&(server.protocol, &server.address)) {
            (server.answers, server.error) = (Some(false), (*error).clone());
        }
    }
}
