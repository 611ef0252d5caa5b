//! The workload step: gives a statement its class, the hostgroup that `workload_routes` has for
//! that class, and a [`Ticket`]. The session presents the ticket to [`crate::workload`] before it
//! takes a connection.

use quorumsql_config::rules::{RuleActions, RuleOutcome};
use quorumsql_config::workload::{self as config, Class, Fallback, WorkloadConfig};
use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig, ReplicationPair};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::{ReadRoute, ReaderChoice};
use quorumsql_wire::sql::StatementFacts;

use super::reader;
use super::route::{Route, RouteError, RouteInput};
use super::{Context, SessionFacts};
use crate::workload::Ticket;

/// Determines a statement's workload class. A rule's class comes first, then the user's
/// (`of_user`), then the class recognised in the text. A hint overrides the last two, but only to
/// lower the priority.
#[inline]
pub fn class(of_user: Option<Class>, facts: &StatementFacts, rules: &RuleOutcome) -> Class {
    let own = of_user.unwrap_or(facts.workload);
    match rules.actions.as_deref() {
        None => own,
        Some(actions) => override_class(own, actions),
    }
}

fn override_class(own: Class, actions: &RuleActions) -> Class {
    let hinted = actions.hinted_class.filter(|hinted| own.outranks(*hinted));
    actions.workload_class.or(hinted).unwrap_or(own)
}

/// The effect of a matching row of `workload_routes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteResult {
    /// The statement goes to the row's destination.
    Taken,
    /// The statement stays in its hostgroup, for this reason.
    Stays(&'static str),
    /// The destination has no usable server, so the row's fallback applies.
    NoServer,
}

/// Applies the workload route, runs the reader step, and issues the ticket. The pipeline calls this
/// instead of the reader step when the workload tables have rows.
#[inline(never)]
pub(super) fn apply(
    context: &impl Context,
    (side, config): (&ProtocolConfig, &WorkloadConfig),
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    (facts, class): (&KnownStatement, Class),
    route: &mut Route,
) -> (ReadRoute, Option<Box<Ticket>>) {
    let Route::Server(to) = route else {
        return Default::default();
    };
    let source = input.wanted();
    let writer = side.writer_of(source);
    let pair = |reader| ReplicationPair { writer, reader };
    let stays =
        |reader| reader::reason_not_to_move(context, side, session, input, facts, pair(reader));
    let is_match = |row: &&config::Route| row.class == class && row.source == source;
    let mut taken = None;
    if let Some(&row) = config.routes.iter().find(is_match) {
        let mut result = match stays(row.destination) {
            Some(reason) => RouteResult::Stays(reason),
            None if context.has_server(session.protocol(), row.destination) => RouteResult::Taken,
            None => RouteResult::NoServer,
        };
        let mut choice = ReaderChoice::Ready(0);
        if matches!(
            (result, row.fallback),
            (RouteResult::Taken, _) | (RouteResult::NoServer, Fallback::Wait)
        ) {
            choice = reader::choose_follower(context, side, session, input, pair(row.destination));
        }
        if choice == ReaderChoice::Writer {
            result = RouteResult::Stays(reader::MUST_SEE_WRITES);
        }
        context.on_workload_route(row, result);
        match (result, row.fallback) {
            (RouteResult::Stays(_), _) | (RouteResult::NoServer, Fallback::Source) => {}
            (RouteResult::NoServer, Fallback::Error) => {
                let hostgroup = row.destination;
                *route = Route::Refuse(RouteError::NoServer { class, hostgroup });
                return Default::default();
            }
            (RouteResult::Taken, _) | (RouteResult::NoServer, Fallback::Wait) => {
                reader::move_to(to, input, row.destination);
                taken = Some((row, choice));
            }
        }
    }
    let mut read = reader::apply(context, side, session, input, facts, to);
    if let Some((row, choice)) = taken.filter(|(row, _)| row.destination == to.hostgroup) {
        if read.writer.is_none()
            && let ReaderChoice::Ready(since) | ReaderChoice::Awaited(since) = choice
        {
            read = on_replica(side, writer, since);
            read.must_wait = choice == ReaderChoice::Awaited(since);
            // The held connection may lead to a replica that lags.
            to.on_held &= since == 0;
        }
        // The source may be a reader that lacks writes which the read must see.
        let fallback = if read.since == 0 { source } else { writer };
        read.fallback = (row.fallback == Fallback::Source).then_some(fallback);
    }
    let mut ticket = Ticket::new(config, class, facts);
    if let Some(ticket) = ticket.as_mut().filter(|_| config.diverts(class)) {
        // The target of a diversion is not known yet, so test with a hostgroup id that does not
        // exist.
        let may_move = stays(HostgroupId(u32::MAX)).is_none();
        let targets = config.divert_targets(class, to.hostgroup).map(pair);
        if may_move
            && let Some(since) = reader::since_if_diverted(context, side, session, input, targets)
        {
            (ticket.may_divert, read.since_if_diverted) = (true, since);
        }
    }
    (read, ticket)
}

/// The route of a read on replicas of `writer` outside its configured reader hostgroup.
fn on_replica(side: &ProtocolConfig, writer: HostgroupId, since: u64) -> ReadRoute {
    ReadRoute {
        since,
        since_if_diverted: since,
        writer: Some(writer),
        may_rerun: side.variables.routing_guard != GuardMode::Off,
        ..ReadRoute::default()
    }
}

/// The route of a read that a limit has diverted from `hostgroup`.
pub fn diverted(read: ReadRoute, side: &ProtocolConfig, hostgroup: HostgroupId) -> ReadRoute {
    on_replica(
        side,
        read.writer.unwrap_or(side.writer_of(hostgroup)),
        read.since_if_diverted,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_goes_before_a_hint_which_only_lowers() {
        use Class::{Analytic, Mcp, Oltp, Vector};
        for (rule, hint, user, text, expected) in [
            (None, None, None, Vector, Vector),
            (None, None, Some(Analytic), Vector, Analytic),
            (None, Some(Oltp), None, Vector, Vector),
            (None, Some(Vector), None, Oltp, Vector),
            (None, Some(Vector), Some(Analytic), Oltp, Analytic),
            (None, Some(Mcp), Some(Analytic), Oltp, Mcp),
            (Some(Oltp), Some(Mcp), Some(Analytic), Vector, Oltp),
        ] {
            let actions = RuleActions {
                workload_class: rule,
                hinted_class: hint,
                ..RuleActions::default()
            };
            let rules = RuleOutcome {
                actions: actions.boxed(),
                ..RuleOutcome::default()
            };
            let mut facts = StatementFacts::new();
            facts.workload = text;
            assert_eq!(
                class(user, &facts, &rules),
                expected,
                "{rule:?} {hint:?} {user:?}"
            );
        }
    }
}
