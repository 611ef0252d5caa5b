//! One domain as the holder sees it at one moment.

use quorumsql_store::failover::DomainRecord;
use quorumsql_topology::decide::{self, Alert, Plan, Refusal, RoleRequest, RoundMemory};
use quorumsql_topology::verdict::Survey;
use quorumsql_topology::{Domain, DomainState};

/// Everything that a decision is made from, and the automatic plan for it.
#[derive(Clone, Debug)]
pub struct DomainView {
    pub domain: Domain,
    pub(crate) state: DomainState,
    /// The rows behind `state`, with lock, freeze and downtimes.
    pub record: DomainRecord,
    pub(crate) survey: Survey,
    pub memory: RoundMemory,
    pub plan: Plan,
    /// Those of the plan, and write stalls.
    pub alerts: Vec<Alert>,
}

impl DomainView {
    /// The plan for an operator's request.
    pub fn request(&self, request: &RoleRequest) -> Result<Plan, Refusal> {
        decide::request(
            &self.domain,
            &self.state,
            &self.survey,
            &self.memory,
            request,
        )
    }
}
