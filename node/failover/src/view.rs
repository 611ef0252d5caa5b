//! The leader's view of one domain at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_store::failover::DomainRecord;
use quorumsql_topology::cutover::{self, Follower};
use quorumsql_topology::decide::{self, Alert, AlertKind, Plan, Refusal, RoleRequest, RoundMemory};
use quorumsql_topology::promotion::{self, Inspections, Rehearsal, Sightings, Situation};
use quorumsql_topology::verdict::Survey;
use quorumsql_topology::{Domain, DomainState};

use crate::command::HostReport;
use crate::management::Status;

/// The last report about each order, with the time of its arrival.
pub(crate) type HostReports = BTreeMap<ServerAddress, (HostReport, Instant)>;

/// The input of a decision, and the automatic plan that follows from the input.
#[derive(Clone, Debug)]
pub struct DomainView {
    pub domain: Domain,
    pub(crate) state: DomainState,
    pub(crate) management: Option<Status>,
    /// The rows behind `state`, with lock, freeze and downtimes.
    pub record: DomainRecord,
    pub(crate) survey: Survey,
    pub memory: RoundMemory,
    pub plan: Plan,
    /// The alerts of the executor, of the plan, and for write stalls.
    pub alerts: Vec<Alert>,
    /// The inspections of the executor's last round, in a managed domain.
    pub(crate) inspections: Arc<Inspections>,
    /// The rehearsal of the executor's last round.
    pub(crate) rehearsal: Option<Arc<Rehearsal>>,
    /// The broken replicas of the executor's last round.
    pub(crate) diagnoses: Arc<promotion::Diagnoses>,
    pub(crate) host_reports: HostReports,
    /// The primary of the side that follows by logical replication.
    pub(crate) follower: Option<Follower>,
}

impl DomainView {
    /// Adds the follower and its alerts. During a cutover the record names the follower, and
    /// `watched` may be out of date.
    pub(crate) fn with_follower(mut self, watched: Option<Follower>) -> Self {
        self.follower = match self
            .state
            .cutover
            .as_ref()
            .map(|record| &record.sides().1.server)
        {
            Some(server) => Some(Follower {
                server: server.clone(),
                lag_bytes: watched
                    .filter(|follower| follower.server == *server)
                    .and_then(|follower| follower.lag_bytes),
                fault: None,
            }),
            None => watched,
        };
        if let Some(follower) = self.follower.take() {
            let sightings = self.sightings();
            if sightings
                .get(&follower.server)
                .is_some_and(|sighting| sighting.is_foreign)
            {
                follower.amend(&self.state, &sightings, &mut self.alerts);
                self.follower = Some(follower);
            }
        }
        self
    }

    /// Adds the switchover to the nodes' alert `stalled`. A node does not know which replica could
    /// take over.
    pub(crate) fn with_advice_for_stalls(mut self) -> Self {
        let is_stall = |alert: &Alert| alert.kind == AlertKind::Stalled;
        if let Some(at) = self.alerts.iter().position(is_stall)
            && let Some(advice) = promotion::advice_for_stall(&self.situation(&self.sightings()))
        {
            self.alerts[at].text += &format!(". To do: {advice}");
        }
        self
    }

    /// The nodes' verdicts, as the rules of promotion take them.
    pub(crate) fn sightings(&self) -> Sightings {
        promotion::sightings(&self.domain, &self.state, &self.survey, &self.alerts)
    }

    /// The input of the rules for a request.
    pub(crate) fn situation<'a>(&'a self, sightings: &'a Sightings) -> Situation<'a> {
        Situation {
            domain: &self.domain,
            state: &self.state,
            sightings,
            inspections: &self.inspections,
            // The rules for a request use no drain state and no timeouts.
            is_drained: false,
            timeout: Duration::ZERO,
            grace: Duration::ZERO,
            now: self.survey.at,
        }
    }

    /// The plan for an operator's request.
    pub fn request(&self, request: &RoleRequest) -> Result<Plan, Refusal> {
        let sightings = self.sightings();
        let unchanged = || Plan {
            decision: None,
            ..self.plan.clone()
        };
        if let Some(entry) = cutover::intercept(&self.state, &sightings, request) {
            return Ok(entry?.map_or_else(unchanged, |entry| entry.plan(&self.state, &self.plan)));
        }
        let situation = self.situation(&sightings);
        if promotion::takes(&situation, request) {
            let entry = promotion::request(&situation, request)?;
            return Ok(entry.map_or_else(unchanged, |entry| entry.plan(&self.state, &self.plan)));
        }
        decide::request(
            &self.domain,
            &self.state,
            &self.survey,
            &self.memory,
            request,
        )
    }
}
