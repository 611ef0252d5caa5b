//! Picks a server for a request, and takes an idle connection or a slot there without waiting.

use std::sync::Arc;

use quorumsql_config::{Server, ServerChoice, ServerStatus};
use quorumsql_io::ticker::micros;

use super::choice::{self, Contender};
use super::pick::pick;
use crate::pool::closing::rules::{Decision, Facts, decide};
use crate::pool::connection::ServerConnection;
use crate::pool::limits::slots::Slot;
use crate::pool::snapshot::{Candidate, Snapshot};
use crate::pool::{
    AvoidedServer, ConnectionRequest, Dialect, Pool, PoolKey, ServerRow, WorkerResources,
};

/// The result of one attempt to get a connection from a hostgroup without waiting.
pub(crate) enum Offer<D: Dialect> {
    /// An idle connection.
    Connection(Box<ServerConnection<D>>),
    /// The right to open a new connection.
    Slot(Slot, Arc<Server>),
    /// All usable servers are at their limit; the caller should queue at this one.
    Full(Arc<ServerRow>, Arc<Server>),
    /// The hostgroup has no ONLINE server that the request may use.
    Nothing,
}

impl<D: Dialect> Pool<D> {
    /// Picks a server and takes an idle connection or a slot from it. If that server is at its
    /// limit, picks among the others. Servers in `avoided` come last, and only once their time is
    /// up. With `MAY_LAG`, a connection to a machine that lacks the request's commits will do.
    pub(super) fn offer<const MAY_LAG: bool>(
        &self,
        config: &Snapshot,
        request: &ConnectionRequest<'_, D>,
        avoided: &[AvoidedServer],
    ) -> Offer<D> {
        let candidates = self.worker.candidates();
        let candidates = candidates.of(D::PROTOCOL, request.hostgroup);
        let variables = config.variables(D::PROTOCOL);
        let avoid =
            |candidate: &Candidate| avoided.iter().find(|avoid| avoid.row == candidate.row.id);
        let is_open = |candidate: &Candidate| {
            request.may_use(candidate)
                && avoid(candidate).is_none_or(|avoid| avoid.until <= self.worker.ticker().now())
        };
        if candidates
            .first()
            .is_some_and(|first| request.key.reserves(&first.server))
            && let Some(own) = self.take_reserved(
                request,
                candidates.iter().filter(|candidate| is_open(candidate)),
            )
        {
            return Offer::Connection(own);
        }
        let choice = candidates
            .get(1)
            .and_then(|second| second.server.attributes.choice.as_deref());
        let mut full: Vec<usize> = Vec::new();
        loop {
            let weight = |index: usize| {
                let candidate = &candidates[index];
                let usable = is_open(candidate)
                    && !full.contains(&index)
                    && candidate.try_recover(variables);
                if usable { candidate.server.weight } else { 0 }
            };
            let others = |index: usize| {
                if avoid(&candidates[index]).is_some() {
                    0
                } else {
                    weight(index)
                }
            };
            let random = if candidates.len() > 1 {
                self.worker.random()
            } else {
                0
            };
            let picked = match choice {
                None => pick(candidates.len(), others, random)
                    .or_else(|| pick(candidates.len(), weight, random)),
                Some(choice) => (self.worker)
                    .choose(choice, candidates, &others, random)
                    .or_else(|| self.worker.choose(choice, candidates, &weight, random)),
            };
            let Some(mut index) = picked else { break };
            if candidates.len() > 1 {
                index = self.worker.spare_writer(candidates, index, &others);
            }
            // Only a statement's first attempt warms the pool; a retry takes an idle connection.
            if candidates[index].server.attributes.warming
                && avoided.is_empty()
                && let Some(offer) = self.warm(&candidates[index], config, request.key)
            {
                return offer;
            }
            match self.take::<MAY_LAG>(&candidates[index], request) {
                Offer::Full(..) if candidates.len() > 1 => full.push(index),
                offer => return offer,
            }
        }
        // Prefer a server with idle connections of other workers or users: they end the wait at
        // once.
        let has_idle = |index: &&usize| candidates[**index].row.idle_connections() > 0;
        if let Some(&first) = full.iter().find(has_idle).or(full.first()) {
            return Offer::Full(
                Arc::clone(&candidates[first].row),
                Arc::clone(&candidates[first].server),
            );
        }
        // No healthy server is left, so try a shunned one, as often as its back-off allows.
        candidates
            .iter()
            .find(|candidate| is_open(candidate))
            .map_or(Offer::Nothing, |candidate| {
                self.take::<MAY_LAG>(candidate, request)
            })
    }

    /// Implements `connection_warming`: takes a slot for a new connection, although an idle one
    /// exists, while the server has fewer connections and logins than may stay idle.
    #[cold]
    fn warm(
        &self,
        Candidate { server, row, .. }: &Candidate,
        config: &Snapshot,
        key: &PoolKey,
    ) -> Option<Offer<D>> {
        let is_cold =
            self.has_idle(row) && u64::from(row.slots.held()) < Self::idle_limit(row, config);
        let slot = is_cold.then(|| self.take_slot(row, key))??;
        Some(Offer::Slot(slot, Arc::clone(server)))
    }

    /// Whether this worker has an idle connection to the row's server.
    pub(super) fn has_idle(&self, row: &ServerRow) -> bool {
        self.worker.row_cells(row).free.get() > 0
    }

    /// Takes an idle connection to the candidate, or else a slot, unless other sessions are queued.
    fn take<const MAY_LAG: bool>(
        &self,
        candidate: &Candidate,
        request: &ConnectionRequest<'_, D>,
    ) -> Offer<D> {
        let Candidate { server, row, .. } = candidate;
        let full = || Offer::Full(Arc::clone(row), Arc::clone(server));
        if row.slots.has_waiters() {
            return full();
        }
        while let Some(mut idle) = self.pop_idle::<MAY_LAG>(row, server, request) {
            // These facts cannot wait for the next sweep, which may be a second away.
            let facts = Facts {
                is_lost: !idle.is_alive(),
                is_retired: self.is_retired_at_gate(&idle),
                is_login_refused: row.refuses(request.key),
                ..Facts::default()
            };
            if let Decision::Close(reason) = decide(&facts) {
                idle.close(reason);
                continue;
            }
            if idle.slot.id != row.id && !self.move_to(row, &mut idle) {
                self.give_back(idle);
                return full();
            }
            return Offer::Connection(idle);
        }
        Slot::take(row).map_or_else(full, |slot| Offer::Slot(slot, Arc::clone(server)))
    }

    /// Prefers a connection to a machine that has the commits which the request must see.
    fn pop_idle<const MAY_LAG: bool>(
        &self,
        row: &ServerRow,
        server: &Server,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<Box<ServerConnection<D>>> {
        let pop = |since| {
            (self.idle.borrow_mut()).pop(row.server_id(), &server.tls, request.key, |idle| {
                idle.is_made_for(server)
                    && D::fits(&idle.backend, request.login)
                    && row.progress.has_on(D::machine(&idle.backend), since)
            })
        };
        let idle = match pop(request.since) {
            None if MAY_LAG && request.since > 0 => pop(0)?,
            idle => idle?,
        };
        self.worker.row_cells(&idle.slot).free.sub(1);
        Some(idle)
    }
}

impl WorkerResources {
    /// Picks among the `candidates` of a hostgroup that `count`, as for a request, but takes nothing.
    pub(crate) fn draw<'a>(
        &self,
        candidates: &'a [Candidate],
        counts: impl Fn(&Candidate) -> bool,
    ) -> Option<&'a Candidate> {
        let weight = |index: usize| {
            let candidate = &candidates[index];
            candidate.server.weight * u32::from(counts(candidate))
        };
        candidates.get(self.draw_by(candidates, &weight)?)
    }

    /// Returns the `picked` candidate, or another if that one has taken more than its share of reads.
    #[inline]
    fn spare_writer(
        &self,
        candidates: &[Candidate],
        picked: usize,
        weight: &dyn Fn(usize) -> u32,
    ) -> usize {
        let extra = &self.row_cells(&candidates[picked].row).extra_reads;
        if extra.get() == 0 {
            return picked;
        }
        let other = self.draw_by(candidates, &|at| weight(at) * u32::from(at != picked));
        extra.sub(u64::from(other.is_some()));
        other.unwrap_or(picked)
    }

    fn draw_by(&self, candidates: &[Candidate], weight: &dyn Fn(usize) -> u32) -> Option<usize> {
        match &candidates.first()?.server.attributes.choice {
            Some(choice) => self.choose(choice, candidates, weight, self.random()),
            None => pick(candidates.len(), weight, self.random()),
        }
    }

    /// Applies the hostgroup's balancing settings to the candidates whose `weight` is not 0.
    #[inline(never)]
    fn choose(
        &self,
        choice: &ServerChoice,
        candidates: &[Candidate],
        weight: &dyn Fn(usize) -> u32,
        random: u64,
    ) -> Option<usize> {
        let now = micros();
        let zone = self.rows.zone.get().map(String::as_str);
        let contender = |(index, Candidate { server, row, .. }): (usize, &Candidate)| {
            Some(Contender {
                index,
                weight: Some(weight(index)).filter(|weight| *weight > 0)?,
                back_for: row.health.back_for(now),
                is_near: zone.is_some() && choice.zone_of(&server.address) == zone,
                busy: u64::from(row.slots.held()).saturating_sub(row.idle_connections()),
                latency_us: server.latency_us,
            })
        };
        let contenders = candidates.iter().enumerate().filter_map(contender);
        choice::choose(choice, contenders.collect(), random)
    }
}

/// Explains why a hostgroup has no usable server: the status of the first few, each with the
/// monitor's error or else the last connect error.
pub(crate) fn describe_servers(candidates: &[Candidate]) -> String {
    const NAMED: usize = 4;
    let lack = if candidates.iter().any(Candidate::is_open) {
        "takes connections"
    } else {
        "is ONLINE"
    };
    let mut text = format!("no server of the hostgroup {lack}");
    for Candidate { server, row, .. } in candidates.iter().take(NAMED) {
        let status = if row.health.is_shunned() {
            ServerStatus::Shunned
        } else {
            server.status
        };
        let error = server
            .trouble
            .as_deref()
            .map_or_else(|| row.health.last_failure().message, str::to_owned);
        let parts = if error.is_empty() { "" } else { ": " };
        text.push_str(&format!(
            "; {} is {}{parts}{error}",
            server.address,
            status.as_str()
        ));
    }
    text
}
