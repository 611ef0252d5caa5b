//! Checks and plans the operator's commands that change roles. Commands that change a database are
//! in `promotion`.

use quorumsql_types::ServerAddress;

use super::condition::{Condition, conditions};
use super::draft::{Draft, Obstacle};
use super::memory::RoundMemory;
use super::plan::{Plan, Refusal};
use super::server::DraftServer;
use super::{group, loss, outcome, pair, replicas};
use crate::verdict::{Survey, Verdict};
use crate::{Assignment, Domain, DomainState, Group, Reason, Role};

/// An operator's request to change roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RoleRequest {
    /// Makes a server the writer. `force` accepts missing transactions, other writable servers and
    /// a quarantine.
    Promote {
        /// The new writer.
        server: ServerAddress,
        /// Whether `FORCE` was given.
        force: bool,
    },
    /// Moves the writer role in a planned way.
    Switchover {
        /// The new writer.
        server: ServerAddress,
    },
    /// Takes a server out of use until it is released.
    Quarantine {
        /// The server.
        server: ServerAddress,
    },
    /// Ends a quarantine.
    Release {
        /// The server.
        server: ServerAddress,
    },
    /// Accepts another cluster identity for the domain.
    AcceptIdentity,
    /// Abandons the executor's promotion.
    Abort,
}

/// The plan that carries out `request`. The plan has no decision if nothing needs to change.
pub fn request(
    domain: &Domain,
    state: &DomainState,
    survey: &Survey,
    memory: &RoundMemory,
    request: &RoleRequest,
) -> Result<Plan, Refusal> {
    let mut memory = memory.clone();
    let mut draft = Draft::new(domain, state, survey, &mut memory);
    let reason = if matches!(request, RoleRequest::Switchover { .. }) {
        Reason::Switchover
    } else {
        Reason::Operator
    };
    draft.reason = Some(reason);
    match request {
        RoleRequest::Promote { server, force } => {
            on(&mut draft, server, "become the primary", |draft, at| {
                promote(draft, at, reason, *force)
            })?
        }
        RoleRequest::Switchover { server } => {
            on(&mut draft, server, "become the primary", |draft, at| {
                promote(draft, at, reason, false)
            })?
        }
        RoleRequest::Quarantine { server } => {
            on(&mut draft, server, "be quarantined", |draft, at| {
                let server = draft.servers[at];
                // Without a writer the domain is unprotected, and only FORCE could open another
                // server.
                if server.was_writer()
                    && draft.state.promotion.protected
                    && server.is_down(&domain.policy)
                {
                    return Err((
                        Reason::WriterDown,
                        "it is down and gets no traffic; FAILOVER PROMOTE one of its synchronous replicas first",
                    ));
                }
                draft.quarantine(at, reason, true);
                Ok(())
            })?
        }
        RoleRequest::Release { server } => on(&mut draft, server, "be released", release)?,
        RoleRequest::AcceptIdentity => accept_identity(&mut draft)?,
        RoleRequest::Abort => {
            let text = format!(
                "{} has no promotion to abort: that takes executor = 'managed' and a primary",
                domain.id
            );
            return Err(Refusal {
                reason: Reason::Configured,
                text,
            });
        }
    }
    // The first decision ends the configured placement, and must not close the configured writer as
    // a side effect.
    if state.roles.is_empty() && draft.writer().is_none() {
        let configured = |server: &DraftServer<'_>| {
            server.member.hostgroup == domain.id.writer
                && !server.after.latched
                && !server.is_read_only()
        };
        if let Some(at) = draft.servers.iter().position(configured) {
            draft.set(at, Role::Writer, Reason::Configured);
        }
    }
    Ok(outcome::requested(draft))
}

/// Applies `change` to one member, and builds the message of a refusal.
fn on<'a>(
    draft: &mut Draft<'a>,
    server: &ServerAddress,
    goal: &str,
    change: impl FnOnce(&mut Draft<'a>, usize) -> Result<(), Obstacle>,
) -> Result<(), Refusal> {
    let at = draft
        .servers
        .iter()
        .position(|member| member.address() == server);
    let changed = at
        .ok_or((Reason::Configured, "it has no row in these hostgroups"))
        .and_then(|at| change(draft, at));
    changed.map_err(|(reason, why)| {
        let positions = at
            .filter(|_| reason == Reason::StaleData)
            .map(|at| format!(" ({})", loss::positions(draft, at)))
            .unwrap_or_default();
        Refusal {
            reason,
            text: format!(
                "{server} cannot {goal} in {}: {why}{positions}",
                draft.domain.id
            ),
        }
    })
}

fn promote(draft: &mut Draft<'_>, at: usize, reason: Reason, force: bool) -> Result<(), Obstacle> {
    let server = draft.servers[at];
    if server.was_writer() {
        draft.is_forced = force;
        return match draft.objection_to_restored(at) {
            Some(_) => Err((
                Reason::TwoWritable,
                "another server may have replaced it since the backup; PROMOTE … FORCE accepts that",
            )),
            None => Ok(()),
        };
    }
    // FORCE lifts the quarantine of an old primary, whose timeline is the domain's from then on.
    if force && draft.fault(at) == Some(Reason::StaleTimeline) {
        draft.highest_timeline = 0;
    }
    let force_helps = matches!(draft.obstacle(at), None | Some((Reason::StaleTimeline, _)));
    if !force && server.before.latched && force_helps {
        return Err((
            server.before.reason,
            "its data may differ from the primary's; PROMOTE … FORCE accepts that",
        ));
    }
    match (draft.obstacle(at), draft.domain.kind.group()) {
        (Some((Reason::WriterReadOnly, _)), _) => Err((
            Reason::WriterReadOnly,
            "it is read-only, and quorumsql only follows the databases unless executor is 'managed': promote it there first",
        )),
        (Some((reason @ (Reason::Down | Reason::Starting), _)), _)
            if server.facts.is_none() && server.verdict != Verdict::Down =>
        {
            Err((
                reason,
                "the monitor cannot read its state; turn the monitor on or repair its account. Without it, delete the domain's row of \
             hostgroups, and servers are where their own rows say",
            ))
        }
        (Some(obstacle), _) => Err(obstacle),
        (None, Some(settings)) => promote_in_group(draft, at, reason, settings),
        (None, None) if draft.domain.has_independent_writers() => {
            draft.set(at, Role::Writer, reason);
            Ok(())
        }
        (None, None) => promote_in_pair(draft, at, reason, force),
    }
}

fn promote_in_pair(
    draft: &mut Draft<'_>,
    at: usize,
    reason: Reason,
    force: bool,
) -> Result<(), Obstacle> {
    let may_write = |other: &DraftServer<'_>| {
        let is_away = other.is_judged() || other.is_starting() && other.has_stepped_down();
        other.is_writable() && !other.before.latched || other.was_writer() && !is_away
    };
    if !force && draft.select(may_write) != [at] {
        return Err((
            Reason::TwoWritable,
            "another server may take writes too (ambiguous_writer); make it read-only, or PROMOTE … FORCE",
        ));
    }
    if loss::break_in_history(draft, at).is_some() {
        if !force {
            return Err((
                Reason::StaleData,
                "it may lack transactions that the last primary had; PROMOTE … FORCE accepts their loss",
            ));
        }
        let positions = loss::positions(draft, at);
        draft.hold = Some(format!("what it lacks is given up: {positions}"));
    }
    pair::open(draft, at, reason);
    replicas::assign(draft);
    Ok(())
}

fn promote_in_group(
    draft: &mut Draft<'_>,
    at: usize,
    reason: Reason,
    settings: Group,
) -> Result<(), Obstacle> {
    // A quarantine that FORCE has lifted must not exempt the server from the checks.
    let before = std::mem::replace(
        &mut draft.servers[at].before,
        Assignment::new(Role::Backup, reason),
    );
    let conditions = conditions(draft, settings)
        .ok_or((Reason::TwoComponents, Reason::TwoComponents.explanation()))?;
    draft.servers[at].before = before;
    match conditions[at] {
        Condition::Fit => {}
        Condition::Unknown => {
            return Err((
                Reason::StaleView,
                "it has not caught up with the other members",
            ));
        }
        Condition::Unusable(reason) | Condition::Impaired(reason) | Condition::Busy(reason) => {
            return Err((reason, reason.explanation()));
        }
    }
    let others = settings
        .max_writers
        .checked_sub(1)
        .ok_or((Reason::Configured, "max_writers is 0"))?;
    for old in draft.select(DraftServer::was_writer).into_iter().skip(
        if group::elects_its_primary(draft) {
            0
        } else {
            others
        },
    ) {
        group::assign_other(draft, old, conditions[old]);
    }
    draft.set(at, Role::Writer, reason);
    Ok(())
}

/// Lifts a quarantine, unless the next evaluation would impose it again. The server is then treated
/// like a new member.
fn release(draft: &mut Draft<'_>, at: usize) -> Result<(), Obstacle> {
    let server = draft.servers[at];
    if server.before.role != Role::Quarantined && !server.before.latched {
        return Ok(());
    }
    if draft.is_promoting() {
        return Err((Reason::Promoted, "a promotion is under way"));
    }
    // The server stays out of use, but a cutover may now move to it.
    if server.before.latched
        && draft.fault(at) == Some(Reason::WrongCluster)
        && draft.domain.kind.group().is_none()
    {
        draft.set(at, Role::Quarantined, Reason::WrongCluster);
        return Ok(());
    }
    if let Some(reason @ (Reason::WrongCluster | Reason::StaleTimeline)) = draft.fault(at) {
        return Err((reason, reason.explanation()));
    }
    let pair = draft.domain.kind.group().is_none();
    let rival = server.is_writable()
        && draft
            .writer()
            .is_some_and(|writer| draft.servers[writer].is_writable());
    if pair && rival && !draft.domain.has_independent_writers() {
        return Err((
            Reason::TwoWritable,
            "it is still writable beside the primary; make it read-only first",
        ));
    }
    super::identities::release_other_addresses(draft, at);
    if pair && server.is_read_only() {
        draft.set(at, Role::Reader, Reason::Operator);
    } else {
        draft.set(at, Role::Excluded, Reason::New);
    }
    Ok(())
}

/// The cluster identity that more than half of the answering servers report.
pub(super) fn common_identity<'a>(draft: &Draft<'a>) -> Result<&'a str, &'static str> {
    let reported: Vec<&str> = draft
        .servers
        .iter()
        .filter_map(|server| server.facts?.cluster_identity())
        .collect();
    let common = reported
        .iter()
        .find(|one| 2 * reported.iter().filter(|other| other == one).count() > reported.len());
    common.copied().ok_or(if reported.is_empty() {
        "none reports one"
    } else {
        "they disagree; stop or delete those of the other cluster"
    })
}

fn accept_identity(draft: &mut Draft<'_>) -> Result<(), Refusal> {
    let identity = common_identity(draft).map_err(|why| {
        let text = format!(
            "the servers of {} have no common cluster identity: {why}",
            draft.domain.id
        );
        Refusal {
            reason: Reason::WrongCluster,
            text,
        }
    })?;
    (draft.identity, draft.highest_timeline) = (Some(identity), 0);
    for at in draft
        .select(|server| server.before.reason == Reason::WrongCluster && server.facts.is_some())
    {
        if draft.fault(at) != Some(Reason::WrongCluster) {
            draft.set(at, Role::Excluded, Reason::New);
        }
    }
    Ok(())
}
