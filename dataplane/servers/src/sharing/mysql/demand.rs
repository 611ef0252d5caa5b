//! The MySQL schemas that statements use, and the reads that they need.
//!
//! Schemas go by the keys of their names. Schemas that share a key are read together.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::time::Instant;

use quorumsql_wire::sql::NameKey;

use super::ddl::{Ddl, Kind};
use crate::sharing::catalog::Catalog;
use crate::sharing::requests::Requests;
use crate::sharing::state::IDLE_LIMIT;

/// The most schemas whose use is remembered. At the limit, all must be asked for again.
const MAX_SCHEMAS: usize = 1 << 17;

#[derive(Default)]
pub(in crate::sharing) struct Demand {
    uses: HashMap<NameKey, Use>,
    /// The first and the last open ticket of each schema that has any.
    wanted: HashMap<NameKey, RangeInclusive<u64>>,
    /// The schemas that must be read whatever the server's counters say, until the reader takes them.
    pub(super) changed: HashSet<NameKey>,
}

#[derive(Default)]
struct Use {
    /// The ticket that the schema's statements need; `None` if the next statement issues one.
    ticket: Option<u64>,
    last: Option<Instant>,
}

impl Use {
    fn is_recent(&self) -> bool {
        self.last.is_some_and(|last| last.elapsed() < IDLE_LIMIT)
    }
}

impl Demand {
    /// Returns the ticket that a statement with this name needs. Unless it `is_schema`, the name may
    /// also be that of a table or an alias.
    pub(in crate::sharing) fn note_use(
        &mut self,
        name: NameKey,
        is_schema: bool,
        catalog: &Catalog,
        requests: &mut Requests,
    ) -> u64 {
        let is_listed = catalog.listed.contains(&name);
        let is_open = |known: &Use| known.ticket.is_none_or(|ticket| ticket > requests.cleared);
        let may_be_new =
            is_schema || catalog.is_never_read() || self.uses.get(&name).is_some_and(is_open);
        if !is_listed && !may_be_new {
            return 0;
        }
        let known = std::mem::take(self.entry(name));
        // The reader keeps only the schemas in use current.
        let ticket = (known.ticket.filter(|_| known.is_recent()))
            .unwrap_or_else(|| self.want(name, requests));
        if is_listed && !known.is_recent() {
            requests.need(ticket);
        }
        *self.entry(name) = Use {
            ticket: Some(ticket),
            last: Some(Instant::now()),
        };
        ticket
    }

    /// Requests a read of a schema without putting its statements in doubt. Returns the ticket.
    pub(in crate::sharing) fn require_read(
        &mut self,
        name: NameKey,
        requests: &mut Requests,
    ) -> u64 {
        self.changed.insert(name);
        self.want(name, requests)
    }

    /// Records DDL that has run, and returns whether it puts any statement in doubt.
    pub(in crate::sharing) fn note_change(&mut self, ddl: &Ddl, catalog: &Catalog) -> bool {
        let schemas: Vec<_> = ddl.schemas().collect();
        // A read that is under way may bring code that the names reach.
        let may_reach_effects = schemas.iter().any(|name| self.wanted.contains_key(name))
            || catalog.leads_to_effects((&ddl.schema, &ddl.qualifiers), &ddl.names);
        match ddl.kind {
            Kind::Plain if !may_reach_effects => return false,
            Kind::Grant if catalog.is_for_everybody => return false,
            Kind::Plain | Kind::Grant | Kind::Code => self.changed.extend(&schemas),
            Kind::Table => {}
            Kind::Hidden => self.uses.values_mut().for_each(|known| known.ticket = None),
        }
        for name in reaching(schemas, catalog) {
            self.entry(name).ticket = None;
        }
        true
    }

    /// Records that the attempt for `ticket` has brought `catalog`, with all wanted schemas but the
    /// `postponed` ones. Returns the ticket up to which all are served.
    pub(in crate::sharing) fn note_verdict(
        &mut self,
        ticket: u64,
        postponed: &HashSet<NameKey>,
        catalog: &Catalog,
    ) -> u64 {
        self.wanted.retain(|name, open| {
            if !postponed.contains(name) {
                *open = (ticket + 1).max(*open.start())..=*open.end();
            }
            !RangeInclusive::is_empty(open)
        });
        // The new catalog may show further ways into the schemas that have changed meanwhile.
        if !self.changed.is_empty() {
            for name in reaching(self.changed.iter().copied(), catalog) {
                // The read for an open ticket has not begun, so it sees the change. A new ticket
                // would leave the statements that need that read without a verdict.
                self.entry(name).ticket = self.wanted.get(&name).map(|open| *open.end());
            }
        }
        self.wanted
            .values()
            .map(|open| open.start() - 1)
            .fold(ticket, u64::min)
    }

    /// The schemas that statements need, in order of arrival.
    pub(super) fn wanted(&self) -> Vec<NameKey> {
        let mut names: Vec<_> = self.wanted.keys().copied().collect();
        names.sort_by_key(|name| self.wanted[name].start());
        names
    }

    pub(super) fn in_use(&self) -> Vec<NameKey> {
        let recent = self.uses.iter().filter(|(_, known)| known.is_recent());
        recent.map(|(name, _)| *name).collect()
    }

    fn want(&mut self, name: NameKey, requests: &mut Requests) -> u64 {
        let ticket = requests.issue_partial(Instant::now());
        let open = self.wanted.entry(name).or_insert(ticket..=ticket);
        *open = *open.start()..=ticket;
        ticket
    }

    fn entry(&mut self, name: NameKey) -> &mut Use {
        if self.uses.len() >= MAX_SCHEMAS {
            self.uses.clear();
            self.changed.clear();
        }
        self.uses.entry(name).or_default()
    }
}

/// The `changed` schemas, and those whose code leads to them.
fn reaching(changed: impl IntoIterator<Item = NameKey>, catalog: &Catalog) -> HashSet<NameKey> {
    catalog.dependents.reaching(changed).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_a_read_is_served_by_the_next_read() {
        let [shop, reports] = [&b"shop"[..], b"reports"].map(NameKey::of);
        let mut catalog = Catalog::default();
        catalog.dependents.add(reports, Some(shop));
        let mut demand = Demand::default();
        let mut requests = Requests::default();
        let end_read = |demand: &mut Demand, requests: &mut Requests, ticket| {
            let served = demand.note_verdict(ticket, &HashSet::new(), &catalog);
            requests.note_attempt(served, true, Instant::now());
        };
        for name in [shop, reports] {
            demand.note_use(name, true, &catalog, &mut requests);
        }
        let running = requests.issued;
        let awaited = demand.require_read(shop, &mut requests);
        end_read(&mut demand, &mut requests, running);
        assert!(requests.needs_writer(awaited));

        demand.changed.clear();
        end_read(&mut demand, &mut requests, awaited);
        // Nobody has asked for `reports` since the change, so that read has left it out.
        for (name, lacks_verdict) in [(shop, false), (reports, true)] {
            let ticket = demand.note_use(name, true, &catalog, &mut requests);
            assert_eq!(requests.needs_writer(ticket), lacks_verdict);
        }
    }
}
