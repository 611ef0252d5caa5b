//! The workload step: a statement's class, the hostgroup that `workload_routes` gives that class,
//! and its ticket for admission.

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

/// The class of a statement: that of a rule; else that of a hint, if it has a lower priority than
/// what follows; else that of the user, which is `of_user`; else what the text shows.
#[inline]
pub fn class(of_user: Option<Class>, facts: &StatementFacts, rules: &RuleOutcome) -> Class {
    let own = of_user.unwrap_or(facts.workload);
    match rules.actions.as_deref() {
        None => own,
        Some(actions) => overruled(own, actions),
    }
}

fn overruled(own: Class, actions: &RuleActions) -> Class {
    let hinted = actions.hinted_class.filter(|hinted| own.outranks(*hinted));
    actions.workload_class.or(hinted).unwrap_or(own)
}

/// What has come of a row of `workload_routes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteResult {
    /// The statement goes to the destination.
    Taken,
    /// It stays for this reason.
    Stays(&'static str),
    /// The destination has no server, so the fallback counts.
    NoServer,
}

/// Takes the place of the reader step where the module has rows, and calls that itself.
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
    let stays = |reader| reader::keeps_from(context, side, session, input, facts, pair(reader));
    let is_its = |row: &&config::Route| row.class == class && row.source == source;
    let mut taken = None;
    if let Some(&row) = config.routes.iter().find(is_its) {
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
            // The connection in hand may be to a replica that lags.
            to.on_held &= since == 0;
        }
        // The source may be a reader that lacks what the read must see.
        let fallback = if read.since == 0 { source } else { writer };
        read.fallback = (row.fallback == Fallback::Source).then_some(fallback);
    }
    let mut ticket = Ticket::new(config, class, facts);
    if let Some(ticket) = ticket.as_mut().filter(|_| config.diverts(class)) {
        // No hostgroup is this one: nothing is known of where the statement would go.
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

/// The route of a read on replicas of `writer` that are not those of its pair.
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
