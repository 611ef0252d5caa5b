//! Builds the log entries for an operator's `CUTOVER` and `ABORT`, and refuses the commands that would
//! disturb a cutover.

use std::collections::BTreeSet;

use quorumsql_types::{Protocol, ServerAddress};

use super::situation::{is_exempt, open_writer};
use super::{Cause, Cutover, Databases, Entry, Failure, Primary, Stage, ending, protection, steps};
use crate::decide::{Action, Refusal, RoleRequest};
use crate::promotion::{Sighting, Sightings, Situation, rebuild};
use crate::{DomainState, Reason};

/// A cutover whose checks have passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The next writer.
    pub target: ServerAddress,
    /// The target's system identifier.
    pub identity: String,
    /// The databases that move.
    pub databases: Databases,
    /// The causes that the operator has accepted.
    pub accepted: BTreeSet<Cause>,
}

/// A reason to refuse a cutover that follows from the roles and the monitors' verdicts.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Obstacle {
    /// The obstacle, as a sentence.
    problem: String,
    remedy: String,
}

fn setup(problem: impl Into<String>, remedy: impl Into<String>) -> Obstacle {
    Obstacle {
        problem: problem.into(),
        remedy: remedy.into(),
    }
}

impl From<Obstacle> for Failure {
    fn from(Obstacle { problem, remedy }: Obstacle) -> Self {
        Self::new(Cause::Setup, format!("{problem}. To do: {remedy}"))
    }
}

/// An obstacle to a cutover, or a note: a row of `FAILOVER PREPARE … TO`.
pub type Finding = crate::Finding<Cause>;

/// The entry that begins a cutover.
pub fn request(situation: &Situation<'_>, request: Request) -> Result<Entry, Failure> {
    let Request {
        target,
        identity,
        databases,
        accepted,
    } = request;
    let source = source(situation)?;
    check_target(situation, &target)?;
    let summary = format!(
        "the standbys of {target} begin to confirm its commits, and the domain moves to it"
    );
    let record = Cutover {
        stage: Stage::Attach,
        source,
        target: Primary {
            server: target,
            identity,
            started: None,
        },
        databases,
        accepted,
        is_holding: false,
        has_turned: false,
        failure: None,
    };
    Ok(if situation.domain.is_managed() {
        Entry::new(situation.state, Action::Attach, Some(record), summary)
    } else {
        steps::begin_drain(situation.state, &record)
    })
}

/// The reasons for which [`request`] would refuse a cutover to `target`.
pub fn obstacles(situation: &Situation<'_>, target: &ServerAddress) -> Vec<Finding> {
    let found = [
        source(situation).err(),
        check_target(situation, target).err(),
    ];
    let finding = |Obstacle { problem, remedy }| Finding {
        server: target.clone(),
        cause: Cause::Setup,
        problem,
        remedy,
    };
    found.into_iter().flatten().map(finding).collect()
}

/// The writer of a domain that can begin a cutover.
fn source(situation: &Situation<'_>) -> Result<Primary, Obstacle> {
    let domain = situation.domain;
    let state = situation.state;
    if domain.id.protocol != Protocol::Pgsql {
        return Err(setup(
            "a cutover moves only PostgreSQL domains",
            "use FAILOVER SWITCHOVER",
        ));
    }
    if domain.has_independent_writers() || domain.is_discovered {
        let problem = "the domain has several primaries, or discovers its servers";
        return Err(setup(
            problem,
            "set writers = 'single', and list the servers by hand",
        ));
    }
    if let Some(record) = &state.cutover {
        let problem = format!("the cutover to {} has not ended", record.target.server);
        return Err(setup(
            problem,
            "wait; SHOW FAILOVER STATUS has its step and its alerts",
        ));
    }
    // After the deciding entry, the host would copy the other side over its server. From
    // `streams` on, the host copies nothing more, and the order only reminds of the old data.
    let mut orders = state.rebuilds.iter();
    if let Some((server, _)) = orders.find(|(_, order)| order.stage != rebuild::Stage::Streams) {
        return Err(setup(
            format!("{server} is being rebuilt"),
            "wait for the rebuild, or delete the server's row",
        ));
    }
    let writer = open_writer(state, situation.sightings)
        .filter(|writer| situation.is(writer, Sighting::serves));
    let writer = writer.ok_or_else(|| {
        setup(
            "the domain has no working primary",
            "see SHOW FAILOVER STATUS",
        )
    })?;
    Ok(Primary {
        server: writer.clone(),
        identity: state.identity.clone().ok_or_else(|| unreadable(writer))?,
        started: None,
    })
}

fn unreadable(server: &ServerAddress) -> Obstacle {
    setup(
        format!("the monitor cannot read the system identifier of {server}"),
        "let the monitor log in there, and call pg_control_system()",
    )
}

fn check_target(situation: &Situation<'_>, target: &ServerAddress) -> Result<(), Obstacle> {
    let domain = situation.domain;
    let state = situation.state;
    let refuse = |what: &str, remedy: &str| Err(setup(format!("{target} {what}"), remedy));
    let Some(seen) = situation.sightings.get(target) else {
        return refuse(
            "is not listed in pgsql_servers yet, so only the serving side is examined",
            "deal with the other checks' results, make the copy, and add its servers to the writer hostgroup",
        );
    };
    if state.roles.get(target).is_some_and(|role| role.latched) {
        return refuse(
            "is quarantined by an operator, or as a former primary",
            &format!("FAILOVER RELEASE '{target}'"),
        );
    }
    if is_exempt(domain, state, target) {
        return refuse(
            "is offline, is in maintenance mode (downtime) or has promotion_rule must_not",
            "change its row, or end the maintenance mode",
        );
    }
    if !seen.serves() {
        return refuse(
            "is not reached by a majority of the nodes",
            "see SHOW FAILOVER VERDICTS",
        );
    }
    if seen.identity.is_none() {
        return Err(unreadable(target));
    }
    if seen.identity == state.identity {
        return refuse(
            "has the domain's own system identifier",
            "name an upgraded copy, or use FAILOVER SWITCHOVER",
        );
    }
    if !seen.is_primary {
        return refuse("is a standby", "name the primary of its side");
    }
    check_side(situation, target, seen)
}

/// Checks the other members that have the target's system identifier.
fn check_side(
    situation: &Situation<'_>,
    target: &ServerAddress,
    seen: &Sighting,
) -> Result<(), Obstacle> {
    let mut standbys = BTreeSet::new();
    for (server, other) in situation.sightings {
        let is_sibling = server != target && other.identity == seen.identity;
        if !is_sibling || !other.serves() || is_exempt(situation.domain, situation.state, server) {
            continue;
        }
        if other.is_primary {
            return Err(setup(
                format!("{server} is a second primary beside {target}"),
                "stop it, or delete its row",
            ));
        }
        standbys.insert(server.clone());
    }
    match protection::shortfall(situation, target, &standbys) {
        Some(problem) => Err(setup(problem, "build such a standby, and add its row")),
        None => Ok(()),
    }
}

/// Answers a request that a cutover takes or forbids; `None` leaves the request to the other rules.
/// `Ok(None)` means that nothing needs to change.
pub fn intercept(
    state: &DomainState,
    sightings: &Sightings,
    request: &RoleRequest,
) -> Option<Result<Option<Entry>, Refusal>> {
    let record = state
        .cutover
        .as_ref()
        .filter(|record| record.stage != Stage::Tidy)?;
    let target = &record.target.server;
    let is_undecided = record.is_undecided();
    let has_writer = open_writer(state, sightings)
        .and_then(|writer| sightings.get(writer))
        .is_some_and(Sighting::serves);
    let refuse = |text| {
        Err(Refusal {
            reason: Reason::Cutover,
            text,
        })
    };
    Some(match request {
        RoleRequest::Quarantine { .. } | RoleRequest::Release { .. } => return None,
        RoleRequest::Abort if is_undecided => {
            let failure = Failure::new(Cause::Aborted, "an operator has sent FAILOVER ABORT");
            Ok(Some(ending::undo(state, record, failure)))
        }
        RoleRequest::Abort if record.is_holding && !has_writer => {
            Ok(Some(ending::end_hold(state, record)))
        }
        // An ABORT that comes too late must not stop the failover that the cutover waits for.
        RoleRequest::Abort if record.stage == Stage::Undo => Ok(None),
        RoleRequest::Abort => refuse(format!(
            "the domain has moved to {target}; another FAILOVER CUTOVER goes back"
        )),
        // The operator may have to replace a writer that cannot get its limits.
        RoleRequest::Promote { .. } if !is_undecided => return None,
        RoleRequest::AcceptIdentity if !is_undecided && !has_writer => return None,
        RoleRequest::Promote { .. }
        | RoleRequest::Switchover { .. }
        | RoleRequest::AcceptIdentity => refuse(format!(
            "the cutover to {target} has not ended; see SHOW FAILOVER STATUS"
        )),
    })
}
