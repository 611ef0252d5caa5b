//! The workload step: gives a statement its class, the hostgroup that `workload_routes` has for
//! that class, and a [`Ticket`]. The session presents the ticket to [`crate::workload`] before it
//! takes a connection.

use quorumsql_config::rules::{RuleActions, RuleOutcome};
use quorumsql_config::workload::{self as config, Class, Fallback, WorkloadConfig};
use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig, ReplicationPair};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::{IfBehind, ReadRoute, ReaderChoice};
use quorumsql_wire::sql::StatementFacts;

use super::reader;
use super::route::{Destination, Route, RouteError, RouteInput};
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
    let routed = match config.routes.iter().find(is_match) {
        Some(&row) => follow(context, side, session, (input, facts), row, to),
        None => Ok(reader::apply(context, side, session, input, facts, to)),
    };
    let mut read = match routed {
        Ok(read) => read,
        Err(refusal) => {
            *route = Route::Refuse(refusal);
            return Default::default();
        }
    };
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

/// Moves a statement to the destination of `row` if it may run there, and runs the reader step.
fn follow(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    (input, facts): (&RouteInput<'_>, &KnownStatement),
    row: config::Route,
    to: &mut Destination,
) -> Result<ReadRoute, RouteError> {
    let class = row.class;
    let hostgroup = row.destination;
    let writer = side.writer_of(row.source);
    let pair = ReplicationPair {
        writer,
        reader: hostgroup,
    };
    let mut result = match reader::reason_not_to_move(context, side, session, input, facts, pair) {
        Some(reason) => RouteResult::Stays(reason),
        None if context.has_server(session.protocol(), hostgroup) => RouteResult::Taken,
        None => RouteResult::NoServer,
    };
    // Only the fallback `source` says that the source has the index too.
    let is_confined =
        facts.uses_local_index && row.fallback != Fallback::Source && hostgroup != writer;
    let mut choice = ReaderChoice::Ready(0);
    if let (RouteResult::Taken, _) | (RouteResult::NoServer, Fallback::Wait) =
        (result, row.fallback)
    {
        choice = if is_confined {
            reader::since_if_confined(context, side, session, input, pair)
                .map_or(ReaderChoice::Writer, ReaderChoice::Awaited)
        } else {
            reader::choose_follower(context, side, session, input, pair)
        };
    }
    let since = match choice {
        ReaderChoice::Ready(since) | ReaderChoice::Awaited(since) => since,
        ReaderChoice::Writer => {
            result = RouteResult::Stays(reader::MUST_SEE_WRITES);
            0
        }
    };
    context.on_workload_route(row, result);
    match (result, row.fallback) {
        (RouteResult::Stays(reason @ (reader::MUST_SEE_WRITES | reader::SERIALIZABLE)), _)
            if is_confined =>
        {
            return Err(RouteError::LocalIndex { reason, hostgroup });
        }
        (RouteResult::Stays(_), _) | (RouteResult::NoServer, Fallback::Source) => {
            return Ok(reader::apply(context, side, session, input, facts, to));
        }
        (RouteResult::NoServer, Fallback::Error) => {
            return Err(RouteError::NoServer { class, hostgroup });
        }
        (RouteResult::Taken, _) | (RouteResult::NoServer, Fallback::Wait) => {}
    }
    reader::move_to(to, input, hostgroup);
    // The held connection may lead to a replica that lags.
    to.on_held &= since == 0;
    if is_confined {
        return Ok(confined(on_replica(side, writer, since), row.fallback));
    }
    let mut read = reader::apply(context, side, session, input, facts, to);
    if to.hostgroup == hostgroup {
        if read.writer.is_none() {
            read = on_replica(side, writer, since);
            read.must_wait = choice == ReaderChoice::Awaited(since);
        }
        // The source may be a reader that lacks writes which the read must see.
        let fallback = if read.since == 0 { row.source } else { writer };
        read.fallback = (row.fallback == Fallback::Source).then_some(fallback);
    }
    Ok(read)
}

/// Makes `read` the route of a search that only the replicas have the index for.
fn confined(read: ReadRoute, fallback: Fallback) -> ReadRoute {
    ReadRoute {
        if_behind: match fallback {
            Fallback::Wait => IfBehind::Wait,
            Fallback::Error | Fallback::Source => IfBehind::Fail,
        },
        must_wait: read.since > 0,
        may_rerun: false,
        ..read
    }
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
    let writer = read.writer.unwrap_or(side.writer_of(hostgroup));
    let mut route = on_replica(side, writer, read.since_if_diverted);
    route.if_behind = read.if_behind;
    route.may_rerun &= !read.is_confined();
    route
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
