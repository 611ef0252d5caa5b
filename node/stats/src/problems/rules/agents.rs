//! An MCP server that is down, targets whose logins fail, and embedding endpoints and OAuth
//! issuers that fail.

use crate::mcp::{LoginFault, TargetState};
use crate::problems::finding::{Cause, Finding, Kind, Severity, Subject};
use crate::problems::observations::{Observations, PoolState};

/// The most targets, and the most endpoints, that are listed. A single outage can affect them all.
const MAX_LISTED: usize = 20;

/// `others` are this node's findings about hostgroups, servers and pools.
pub(super) fn findings(seen: &Observations, others: &[Finding]) -> Vec<Finding> {
    let node = seen.node.name.as_str();
    let targets = seen.targets.iter();
    let targets = targets.filter_map(|(id, state)| target(id, state, node, others));
    let endpoints = seen.failing_endpoints.iter().take(MAX_LISTED);
    let endpoints = endpoints.map(|(id, error)| endpoint(id, error, node));
    let issuer = (!seen.issuer_error.is_empty()).then(|| issuer(&seen.issuer_error, node));
    let down = (!seen.mcp_failure.is_empty()).then(|| server(&seen.mcp_failure, node));
    targets
        .take(MAX_LISTED)
        .chain(endpoints)
        .chain(issuer)
        .chain(down)
        .collect()
}

fn server(failure: &str, node: &str) -> Finding {
    Finding {
        summary: format!("MCP is down on {node}: it refuses all calls of agents."),
        cause: format!("The reason is: {}.", sentence(failure)),
        action: "Send agents to a node that serves MCP. This node serves it again by itself once \
                 the cause is gone."
            .into(),
        ..Finding::new(Kind::McpDown, Severity::Warning, Subject::Node(node.into()))
    }
}

fn target(id: &str, state: &TargetState, node: &str, others: &[Finding]) -> Option<Finding> {
    let (action, causes) = match state.fault? {
        LoginFault::Refused => (
            "Give the target's row of mcp_auth_profiles the account's password and run LOAD MCP \
             PROFILES TO RUNTIME, or let the account log in on the server again.",
            Vec::new(),
        ),
        LoginFault::NoPassword => (
            "Make the file or variable that db_password names in mcp_auth_profiles readable for \
             the node.",
            Vec::new(),
        ),
        LoginFault::NoConnection => (
            "Bring a server of the target's hostgroup online that has the target's database and \
             room for a connection.",
            outages(state, others),
        ),
    };
    let subject = Subject::Target(id.into());
    Some(Finding {
        summary: format!("Logins to the MCP target {id} fail: agents' calls and indexing stop."),
        cause: format!(
            "On {node}, the last error was: {}.",
            sentence(&state.detail)
        ),
        action: action.into(),
        causes,
        ..Finding::new(Kind::TargetFailing, Severity::Warning, subject)
    })
}

/// The findings among `others` that would leave a target without a connection.
fn outages(state: &TargetState, others: &[Finding]) -> Vec<Cause> {
    let Some((protocol, hostgroup)) = state.hostgroup else {
        return Vec::new();
    };
    let explains = |finding: &&Finding| match finding.kind {
        _ if finding.subject.protocol() != Some(protocol) => false,
        Kind::NoWriter | Kind::NoServer | Kind::PoolFull | Kind::ServerLoginsRefused => {
            finding.subject.hostgroup() == Some(hostgroup)
        }
        // A dead server may have left the hostgroup.
        Kind::ServerDown => true,
        _ => false,
    };
    others
        .iter()
        .filter(explains)
        .map(Finding::as_cause)
        .collect()
}

/// The problem of the refused MCP target whose login was the last to fail in `pool`.
pub(super) fn refused_target(seen: &Observations, pool: &PoolState) -> Option<Cause> {
    let (id, state) = seen.targets.get_key_value(&pool.last_failure.target)?;
    let is_refused = state.fault == Some(LoginFault::Refused)
        && state.hostgroup == Some((pool.protocol, pool.hostgroup));
    is_refused.then(|| Cause::new(Kind::TargetFailing, Subject::Target(id.clone())))
}

fn endpoint(id: &str, error: &str, node: &str) -> Finding {
    let subject = Subject::Endpoint(id.into());
    Finding {
        summary: format!(
            "The embedding endpoint {id} fails: new rows get no vectors, and searches by meaning \
             fail or use words."
        ),
        cause: format!("On {node}, {}.", sentence(error)),
        action: "Repair or restart the service that the row of genai_endpoints names. The missing \
                 vectors then follow by themselves."
            .into(),
        ..Finding::new(Kind::EndpointFailing, Severity::Warning, subject)
    }
}

fn issuer(error: &str, node: &str) -> Finding {
    Finding {
        summary: "The OAuth issuer's keys cannot be fetched: its tokens are refused once the last \
                  keys are an hour old, or if there are none."
            .into(),
        cause: format!("On {node}, the last error was: {}.", sentence(error)),
        action: "Let the node reach and trust the issuer at the exact URL that mcp-oauth_issuer \
                 names."
            .into(),
        ..Finding::new(Kind::IssuerFailing, Severity::Warning, Subject::Issuer)
    }
}

fn sentence(error: &str) -> &str {
    error.trim_end_matches('.')
}
