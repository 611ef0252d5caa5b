//! Dates the trouble in each domain, so that a decision's row can tell how long the detection took.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_topology::DomainId;

/// Changes that follow each other within this time are one incident.
const GAP: Duration = Duration::from_secs(10);

/// The last incident of each domain.
#[derive(Debug, Default)]
pub(super) struct Incidents(HashMap<DomainId, Incident>);

/// When the first and the latest change were reported.
#[derive(Debug)]
struct Incident {
    first: Instant,
    latest: Instant,
}

impl Incidents {
    /// Begins an incident, or prolongs the present one.
    pub(super) fn note(&mut self, domain: DomainId, now: Instant) {
        let first = self.start(domain, now).unwrap_or(now);
        self.0.insert(domain, Incident { first, latest: now });
    }

    /// When the incident that lasts at `now` began, if there is one.
    pub(super) fn start(&self, domain: DomainId, now: Instant) -> Option<Instant> {
        let incident = self.0.get(&domain)?;
        (now.duration_since(incident.latest) < GAP).then_some(incident.first)
    }

    pub(super) fn end(&mut self, domain: DomainId) {
        self.0.remove(&domain);
    }
}
