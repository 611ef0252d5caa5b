//! `min_pool_size`: connections that are opened before clients need them, and kept while idle.
//!
//! Only a client's login tells what its connections must be like. So a worker remembers the last
//! login of each kind for which it has opened one, until it has had no such client for a while.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::intern::HashedMap;
use quorumsql_config::{HostgroupId, Server};
use quorumsql_io::driver;

use super::connection::ServerConnection;
use super::error::Fault;
use super::idle::{UNUSED, ticks};
use super::key::PoolKey;
use super::slots::Slot;
use super::snapshot::Candidate;
use super::{ConnectionRequest, Dialect, Pool};

/// Kinds of connections for which one worker keeps a minimum.
const MAX_DEMANDS: usize = 1024;

/// By the hash of the key.
pub(super) type Demands<D> = HashedMap<Demand<D>>;

/// A kind of connection that clients use.
pub(super) struct Demand<D: Dialect> {
    key: PoolKey,
    login: D::Login,
    hostgroups: Vec<HostgroupId>,
    /// The tick at which such a client was seen last.
    seen: u64,
    /// A task opens what is lacking.
    is_filling: bool,
}

impl<D: Dialect> Pool<D> {
    /// A connection has been opened for a client, in a hostgroup with a minimum.
    #[cold]
    pub(super) fn note_demand(&self, request: &ConnectionRequest<'_, D>) {
        let mut demands = self.demands.borrow_mut();
        if demands.len() >= MAX_DEMANDS && !demands.contains_key(&request.key.hash()) {
            return;
        }
        let demand = demands.entry(request.key.hash()).or_insert_with(|| Demand {
            key: request.key.clone(),
            login: request.login.clone(),
            hostgroups: Vec::new(),
            seen: 0,
            is_filling: false,
        });
        if demand.key == *request.key {
            (demand.login, demand.seen) = (request.login.clone(), self.worker.ticker().now());
            if !demand.hostgroups.contains(&request.hostgroup) {
                demand.hostgroups.push(request.hostgroup);
            }
        }
    }

    /// A client with this key has logged in.
    pub(super) fn note_client(&self, key: &PoolKey) {
        if let Some(demand) = self.demands.borrow_mut().get_mut(&key.hash()) {
            demand.seen = self.worker.ticker().now();
        }
    }

    /// Whether clients are expected who could use an idle connection.
    pub(super) fn is_in_demand(&self, idle: &ServerConnection<D>) -> bool {
        let demands = self.demands.borrow();
        let demand = demands.get(&idle.key.hash());
        demand.is_some_and(|demand| D::fits(&idle.backend, &demand.login))
    }

    /// Forgets the kinds whose clients have gone, and begins to open what the others lack.
    pub(super) fn fill_minimums(self: &Rc<Self>, has_client: &dyn Fn(&PoolKey) -> bool) {
        let now = self.worker.ticker().now();
        self.demands.borrow_mut().retain(|_, demand| {
            let is_due = now - demand.seen >= ticks(UNUSED);
            if is_due {
                demand.seen = now;
            }
            !is_due || has_client(&demand.key)
        });
        for (kind, demand) in self.demands.borrow_mut().iter_mut() {
            if !demand.is_filling
                && let Some(first) = self.lack(demand)
            {
                demand.is_filling = true;
                driver::spawn(Rc::clone(self).fill(*kind, first));
            }
        }
    }

    /// A slot at a server that has too few connections of this kind, and room for one more.
    fn lack(&self, demand: &Demand<D>) -> Option<(Slot, Arc<Server>)> {
        let (candidates, kind) = (self.worker.candidates(), demand.key.hash());
        let slot_at = |candidate: &Candidate| {
            let Candidate { server, row, .. } = candidate;
            let is_short = candidate.takes_work()
                && row.slots.connections(kind) < server.attributes.min_pool_size.into()
                && !self.is_paused(&demand.key)
                && row.health.may_dial(std::time::Instant::now());
            let mut slot = is_short.then(|| Slot::take(row))??;
            // From here on the other workers count it.
            slot.assign(Some(kind));
            self.throttle_admits(server)
                .then(|| (slot, Arc::clone(server)))
        };
        let hostgroups = demand.hostgroups.iter();
        hostgroups
            .flat_map(|hostgroup| candidates.of(D::PROTOCOL, *hostgroup))
            .find_map(slot_at)
    }

    /// Opens one connection after the other. After a failure, the next sweep tries again.
    async fn fill(self: Rc<Self>, kind: u64, first: (Slot, Arc<Server>)) {
        let mut next = Some(first);
        while let Some((slot, server)) = next.take() {
            let login = |demand: &Demand<D>| (demand.key.clone(), demand.login.clone());
            let Some((key, login)) = self.demands.borrow().get(&kind).map(login) else {
                return;
            };
            let config = self.worker.config();
            let variables = config.variables(D::PROTOCOL);
            match Box::pin(self.open(slot, &server, &key, &login, variables)).await {
                Ok(opened)
                    if self.is_unwanted(&opened, self.worker.ticker().now())
                        || self.is_paused(&key)
                        || self.awaits_probe(&server, &opened.slot) =>
                {
                    drop(opened.close());
                }
                Ok(opened) => {
                    self.give_back(opened);
                    let demands = self.demands.borrow();
                    next = demands.get(&kind).and_then(|demand| self.lack(demand));
                }
                // A password that has changed is not tried again and again.
                Err(error) if error.fault() == Fault::Client => {
                    self.demands.borrow_mut().remove(&kind);
                }
                Err(_) => {}
            }
        }
        if let Some(demand) = self.demands.borrow_mut().get_mut(&kind) {
            demand.is_filling = false;
        }
    }
}
