//! `min_pool_size`: opens connections before clients need them, and keeps them while idle.
//!
//! Only a client's login supplies the key and the credentials for such connections. A worker
//! therefore remembers the last login for each key with which it has opened a connection, until it
//! has seen no client with that key for a while.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::intern::HashedMap;
use quorumsql_config::{HostgroupId, Server};
use quorumsql_io::driver;

use super::ticks;
use crate::pool::closing::rules::MAX_IDLE_TIME;
use crate::pool::connection::ServerConnection;
use crate::pool::key::PoolKey;
use crate::pool::limits::slots::Slot;
use crate::pool::snapshot::Candidate;
use crate::pool::{ConnectionRequest, Dialect, Fault, Pool};

/// Most keys for which one worker keeps a minimum.
const MAX_DEMANDS: usize = 1024;

/// By the hash of the key.
pub(crate) type Demands<D> = HashedMap<Demand<D>>;

/// A key that clients use, with the login and the hostgroups needed to fill its minimum.
pub(crate) struct Demand<D: Dialect> {
    key: PoolKey,
    login: D::Login,
    hostgroups: Vec<HostgroupId>,
    /// The tick at which a client with this key was last seen.
    seen: u64,
    /// A task is opening the missing connections.
    is_filling: bool,
}

impl<D: Dialect> Pool<D> {
    /// Remembers the login of a client that has opened a connection in a hostgroup with a minimum.
    #[cold]
    pub(crate) fn note_demand(&self, request: &ConnectionRequest<'_, D>) {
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

    /// The demand for `key`, for a session that moves to another worker.
    pub(crate) fn copy_demand(&self, key: &PoolKey) -> Option<Demand<D>> {
        let demands = self.demands.borrow();
        let demand = demands.get(&key.hash()).filter(|it| it.key == *key)?;
        Some(Demand {
            key: key.clone(),
            login: demand.login.clone(),
            hostgroups: demand.hostgroups.clone(),
            seen: 0,
            is_filling: false,
        })
    }

    /// Takes over the demand that came with a session, unless this worker has its own.
    pub(crate) fn adopt_demand(&self, mut demand: Demand<D>) {
        let mut demands = self.demands.borrow_mut();
        if demands.len() < MAX_DEMANDS {
            demand.seen = self.worker.ticker().now();
            demands.entry(demand.key.hash()).or_insert(demand);
        }
    }

    /// Keeps the minimum for `key` alive, because a client with that key has logged in.
    pub(crate) fn note_client(&self, key: &PoolKey) {
        if let Some(demand) = self.demands.borrow_mut().get_mut(&key.hash()) {
            demand.seen = self.worker.ticker().now();
        }
    }

    /// Whether the idle connection fits a remembered login.
    pub(crate) fn is_in_demand(&self, idle: &ServerConnection<D>) -> bool {
        let demands = self.demands.borrow();
        let demand = demands.get(&idle.key.hash());
        demand.is_some_and(|demand| D::fits(&idle.backend, &demand.login))
    }

    /// Forgets the keys whose clients have gone, and starts opening the others' missing
    /// connections.
    pub(crate) fn fill_minimums(self: &Rc<Self>, has_client: &dyn Fn(&PoolKey) -> bool) {
        let now = self.worker.ticker().now();
        self.demands.borrow_mut().retain(|_, demand| {
            let is_due = now - demand.seen >= ticks(MAX_IDLE_TIME);
            if is_due {
                demand.seen = now;
            }
            !is_due || has_client(&demand.key)
        });
        for (kind, demand) in self.demands.borrow_mut().iter_mut() {
            if !demand.is_filling
                && let Some(first) = self.slot_for_missing(demand)
            {
                demand.is_filling = true;
                driver::spawn(Rc::clone(self).fill(*kind, first));
            }
        }
    }

    /// Takes a slot at a server that is below the minimum for this key and has room for one more.
    fn slot_for_missing(&self, demand: &Demand<D>) -> Option<(Slot, Arc<Server>)> {
        let candidates = self.worker.candidates();
        let kind = demand.key.hash();
        let slot_at = |candidate: &Candidate| {
            let Candidate { server, row, .. } = candidate;
            let is_short = candidate.takes_work()
                && row.slots.connections(kind) < server.attributes.min_pool_size.into()
                && !self.is_paused(&demand.key, server.hostgroup)
                && row.health.claim_dial(std::time::Instant::now());
            let mut slot = is_short.then(|| self.take_slot(row, &demand.key))??;
            // Assign the slot at once, so that other workers count it towards the minimum.
            slot.assign(Some(kind));
            self.claim_throttle(server)
                .then(|| (slot, Arc::clone(server)))
        };
        let hostgroups = demand.hostgroups.iter();
        hostgroups
            .flat_map(|hostgroup| candidates.of(D::PROTOCOL, *hostgroup))
            .find_map(slot_at)
    }

    /// Opens the missing connections one at a time. After a failure, the next sweep tries again.
    async fn fill(self: Rc<Self>, kind: u64, first: (Slot, Arc<Server>)) {
        let mut next = Some(first);
        while let Some((slot, server)) = next.take() {
            let login = |demand: &Demand<D>| (demand.key.clone(), demand.login.clone());
            let Some((key, login)) = self.demands.borrow().get(&kind).map(login) else {
                return;
            };
            match Box::pin(self.open(slot, &server, &key, &login, None)).await {
                Ok(opened) => {
                    let Some(opened) = self.review_opened(opened, &server) else {
                        break;
                    };
                    self.give_back(opened);
                    let demands = self.demands.borrow();
                    next = demands
                        .get(&kind)
                        .and_then(|demand| self.slot_for_missing(demand));
                }
                // Forget the login, so that an outdated password is not tried again and again.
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
