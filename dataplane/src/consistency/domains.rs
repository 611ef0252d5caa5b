//! The servers whose positions are watched, and the signals between workers and the watcher.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::{Notify, watch};

use super::Progress;
use crate::config::{HostgroupId, Protocol, RuntimeState, Server, ServerStatus};
use crate::pool::{ServerRow, ServerRows};
use crate::probe::{ProbeAccount, ProbedServer};

/// How soon the writer's position is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Demand {
    /// A session has written, or reads on the writer meanwhile.
    Soon = 1,
    /// A read waits for it.
    Now = 2,
}

/// All writer hostgroups with their readers.
#[derive(Debug, Default)]
pub(crate) struct Domains {
    pub(super) all: ArcSwap<Vec<Arc<Domain>>>,
    /// Told when `all` has a new one.
    pub(super) changed: Notify,
}

/// One writer hostgroup, for as long as the same servers are in service in it and as its readers.
#[derive(Debug)]
pub(super) struct Domain {
    pub(super) members: Members,
    /// The rows of `members.readers`.
    pub(super) rows: Vec<Arc<ServerRow>>,
    /// The highest [`Demand`] since the writer was last asked; 0 = none.
    demand: AtomicU8,
    demanded: Notify,
    /// Told when something is learned of a reader.
    pub(super) progress: Notify,
    /// `true` = another has taken its place.
    pub(super) is_over: watch::Sender<bool>,
}

/// Whom the watcher asks, and as whom.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Members {
    pub(super) protocol: Protocol,
    pub(super) hostgroup: HostgroupId,
    pub(super) writers: Vec<ProbedServer>,
    /// With the hostgroups of their rows; not the only writer, which lacks nothing.
    pub(super) readers: Vec<(HostgroupId, ProbedServer)>,
    pub(super) account: Option<Arc<ProbeAccount>>,
}

impl Domains {
    /// Brings the domains, and what is known of their readers, to `state`. Call it before that is
    /// published, so that no position of a former writer vouches for a write to the next.
    pub(crate) fn follow(&self, state: &RuntimeState, rows: &ServerRows) {
        let before = self.all.load_full();
        let mut all: Vec<Arc<Domain>> = Vec::new();
        let mut writers_rows = Vec::new();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            for pair in &state.config.side(protocol).pairs {
                if all.iter().any(|domain| domain.is(protocol, pair.writer)) {
                    continue;
                }
                let domain = Domain::new(state, rows, protocol, pair.writer, &mut writers_rows);
                let known = before.iter().find(|known| known.members == domain.members);
                let known = known.filter(|known| ids(&known.rows).eq(ids(&domain.rows)));
                all.push(known.map_or_else(|| Arc::new(domain), Arc::clone));
            }
        }
        for former in before.iter() {
            if !all.iter().any(|domain| Arc::ptr_eq(domain, former)) {
                former.is_over.send_replace(true);
            }
        }
        let mut watched: Vec<u64> = all.iter().flat_map(|domain| ids(&domain.rows)).collect();
        watched.sort_unstable();
        rows.for_each(|row| {
            let applied = &row.progress.applied;
            if writers_rows.contains(&row.id) {
                applied.store(Progress::WRITER, Ordering::Release);
            } else if row.progress.has(Progress::WRITER) || watched.binary_search(&row.id).is_err()
            {
                // A server that was out of service may come back with older data.
                applied.store(0, Ordering::Release);
            }
        });
        self.all.store(Arc::new(all));
        self.changed.notify_one();
    }

    pub(super) fn find(&self, protocol: Protocol, writer: HostgroupId) -> Option<Arc<Domain>> {
        let all = self.all.load();
        let found = all.iter().find(|domain| domain.is(protocol, writer));
        found.cloned()
    }

    /// Has the writer asked for its position after this call. Writes to shared memory only for the
    /// first demand behind a question.
    pub(super) fn demand(&self, protocol: Protocol, writer: HostgroupId, demand: Demand) {
        let all = self.all.load();
        if let Some(domain) = all.iter().find(|domain| domain.is(protocol, writer))
            && !domain.has_demand(demand)
        {
            domain.demand.fetch_max(demand as u8, Ordering::SeqCst);
            domain.demanded.notify_one();
        }
    }
}

impl Domain {
    /// Adds to `writers_rows` the rows that its only writer has as a reader.
    fn new(
        state: &RuntimeState,
        rows: &ServerRows,
        protocol: Protocol,
        hostgroup: HostgroupId,
        writers_rows: &mut Vec<u64>,
    ) -> Self {
        let side = state.config.side(protocol);
        let probed = |server: &Server| ProbedServer {
            protocol,
            address: server.address.clone(),
            tls: server.tls.clone(),
        };
        let writers: Vec<_> = online(state, protocol, hostgroup).map(probed).collect();
        let pairs = side.pairs.iter().filter(|pair| pair.writer == hostgroup);
        let (mut readers, mut readers_rows) = (Vec::new(), Vec::new());
        for server in pairs.flat_map(|pair| online(state, protocol, pair.reader)) {
            let row = rows.row(protocol, server);
            if matches!(&writers[..], [only] if only.address == server.address) {
                writers_rows.push(row.id);
            } else {
                readers.push((server.hostgroup, probed(server)));
                readers_rows.push(row);
            }
        }
        Self {
            members: Members {
                protocol,
                hostgroup,
                writers,
                readers,
                account: side.monitor.clone(),
            },
            rows: readers_rows,
            demand: AtomicU8::new(0),
            demanded: Notify::new(),
            progress: Notify::new(),
            is_over: watch::Sender::new(false),
        }
    }

    fn is(&self, protocol: Protocol, writer: HostgroupId) -> bool {
        self.members.protocol == protocol && self.members.hostgroup == writer
    }

    pub(super) fn has_demand(&self, least: Demand) -> bool {
        self.demand.load(Ordering::SeqCst) >= least as u8
    }

    /// Ready when there is such a demand.
    pub(super) async fn demanded(&self, least: Demand) {
        while !self.has_demand(least) {
            self.demanded.notified().await;
        }
    }

    /// The writer is about to be asked, which serves all demands so far.
    pub(super) fn take_demand(&self) {
        self.demand.store(0, Ordering::SeqCst);
    }

    /// Lets no read wait for a reader until the watcher finds that reader up to date again.
    pub(super) fn give_up_waiting(&self) {
        for row in &self.rows {
            row.progress.is_late.store(true, Ordering::Relaxed);
        }
        self.progress.notify_waiters();
    }
}

fn ids(rows: &[Arc<ServerRow>]) -> impl Iterator<Item = u64> {
    rows.iter().map(|row| row.id)
}

fn online(
    state: &RuntimeState,
    protocol: Protocol,
    hostgroup: HostgroupId,
) -> impl Iterator<Item = &Server> {
    let all = state.placement.servers(protocol);
    let start = all.partition_point(|server| server.hostgroup < hostgroup);
    all[start..]
        .iter()
        .map(|server| &**server)
        .take_while(move |server| server.hostgroup == hostgroup)
        .filter(|server| server.status == ServerStatus::Online)
}
