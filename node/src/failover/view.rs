//! One domain as the holder sees it at one moment.

use quorumsql_raft::failover::DomainRecord;

use super::decide::{self, Alert, Plan, Refusal, RoleRequest, RoundMemory};
use super::verdict::Survey;
use crate::topology::{Domain, DomainState};

/// Everything that a decision is made from, and the automatic plan for it.
#[derive(Clone, Debug)]
pub(crate) struct DomainView {
    pub(crate) domain: Domain,
    pub(crate) state: DomainState,
    /// The rows behind `state`, with lock, freeze and downtimes.
    pub(crate) record: DomainRecord,
    pub(crate) survey: Survey,
    pub(crate) memory: RoundMemory,
    pub(crate) plan: Plan,
    /// Those of the plan, and write stalls.
    pub(crate) alerts: Vec<Alert>,
}

impl DomainView {
    /// The plan for an operator's request.
    pub(crate) fn request(&self, request: &RoleRequest) -> Result<Plan, Refusal> {
        decide::request(
            &self.domain,
            &self.state,
            &self.survey,
            &self.memory,
            request,
        )
    }
}
