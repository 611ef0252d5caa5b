//! The mirror step: decides the hostgroup and text of a statement's copy, or why no copy may run.
//!
//! The session queues the copy once the original is answered. The copy runs on a connection outside
//! the pool.

use std::rc::Rc;

use quorumsql_config::rules::{RuleInput, RuleOutcome};
use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig};
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::fence;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use super::route::RouteInput;
use super::scan::scan_in_session;
use super::{Context, SessionFacts, rules};

/// The maximum size in bytes of a mirrored statement with its parameters. Copying a longer one
/// would delay its session.
pub const MAX_STATEMENT: usize = 1 << 20;

/// Effects that change the session or make sense only within it. A statement with any of them is
/// not mirrored.
const SESSION_EFFECTS: Effects = Effects::PINS
    .without(Effects::NEXTVAL)
    .with(Effects::SHOW_WARNINGS)
    .with(Effects::READS_CLIENT)
    .with(Effects::KILLS)
    .with(Effects::CANCELS)
    .with(Effects::DISCARD_ALL)
    .with(Effects::UNLOCK_TABLES);

/// Plans the copy of a statement that runs on `destination`, if its rules ask for one.
#[cold]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    (sql, facts): (&[u8], &KnownStatement),
    route: &RouteInput<'_>,
    destination: HostgroupId,
) -> Option<Rc<MirrorPlan>> {
    let protocol = session.protocol();
    let actions = route.rules.actions.as_ref()?;
    let mut own = match actions.mirror_flag_out {
        Some(flag) => {
            let input = RuleInput {
                flag,
                ..rules::input(session.origin(), sql, facts)
            };
            context.evaluate(protocol, side, &input, facts)
        }
        None => actions.mirror_hostgroup.map(|_| RuleOutcome::default())?,
    };
    let rewritten = own.rewritten.take().map(|text| {
        let facts = scan_in_session(context, side, session, &text.sql);
        (text.sql, facts)
    });
    let hostgroup = own.destination.or(actions.mirror_hostgroup);
    let mut plan = MirrorPlan {
        hostgroup: hostgroup.unwrap_or(route.default_hostgroup),
        rewritten,
        timeout: own.timeout.or(route.rules.timeout),
        may_write: false,
        repeats_write: false,
        compares: side.variables.mirror_compare,
        skipped: None,
    };
    let copied = plan.facts_or(facts);
    let is_session_independent = is_session_independent(facts) && is_session_independent(copied);
    let may_write = writes(copied);
    plan.may_write = may_write;
    plan.repeats_write =
        may_write && side.variables.routing_guard != GuardMode::Off && plan.sql_or(sql) == sql;
    plan.skipped = if own.is_answer() {
        Some("a rule answers the copy")
    } else if !is_session_independent {
        Some("the statement concerns its own session")
    } else if plan.sql_or(sql).len() > MAX_STATEMENT {
        Some("the statement is longer than 1 MiB")
    } else {
        guard(side, &plan, destination)
    };
    Some(Rc::new(plan))
}

/// Amends the plan for the copy of a read that may write through a view or the like. The read has
/// run in the hostgroup `original`.
pub fn assume_write(side: &ProtocolConfig, plan: &mut MirrorPlan, original: HostgroupId) {
    plan.may_write = true;
    plan.repeats_write |=
        side.variables.routing_guard != GuardMode::Off && plan.rewritten.is_none();
    plan.skipped = plan.skipped.or(guard(side, plan, original));
}

/// Whether the statement behaves the same on any connection that has the session's settings.
fn is_session_independent(facts: &StatementFacts) -> bool {
    use StatementClass::{Call, Ddl, LockingRead, Neutral, Other, Read, Write};
    let is_about_data = matches!(facts.class, Read | LockingRead | Write | Ddl | Call | Other)
        || facts.class == Neutral && facts.statements == 1 && facts.verb() == "SHOW";
    is_about_data
        && !facts.begins_or_sets
        && !facts.ends
        && !facts.effects.intersects(SESSION_EFFECTS)
}

fn writes(facts: &StatementFacts) -> bool {
    let class = match facts.class {
        StatementClass::LockingRead => StatementClass::Read,
        class => class,
    };
    fence::may_write(class, facts.effects, false)
}

/// The reason why the routing guard forbids the copy, if it does.
fn guard(side: &ProtocolConfig, plan: &MirrorPlan, original: HostgroupId) -> Option<&'static str> {
    if !plan.may_write || side.variables.routing_guard == GuardMode::Off {
        None
    } else if side.writer_of(plan.hostgroup) != plan.hostgroup {
        Some("it may write, and the hostgroup is a reader")
    } else {
        let is_twice = plan.hostgroup == side.writer_of(original) && plan.repeats_write;
        is_twice.then_some("it may write, and would run twice on the same data")
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_mysql, scan_pgsql};

    use super::*;

    #[test]
    fn only_what_needs_no_session_is_copied() {
        // One letter each for MySQL and PostgreSQL: `r` = copied as a read, `w` = copied as a
        // write, `-` = not copied.
        for (sql, expected) in [
            ("SELECT a FROM t", "rr"),
            ("SELECT a FROM t FOR UPDATE", "rr"),
            ("SHOW tables", "rr"),
            ("SELECT f(1)", "ww"),
            ("INSERT INTO t VALUES (1); DELETE FROM u", "ww"),
            ("DROP TABLE t", "ww"),
            ("CALL p()", "ww"),
            ("BEGIN", "--"),
            ("DELETE FROM t; COMMIT", "--"),
            ("SET a = 1; SELECT 1", "--"),
            ("CREATE TEMPORARY TABLE t (a int)", "--"),
            ("PREPARE s AS SELECT 1", "--"),
            ("SELECT GET_LOCK('a', 1), pg_advisory_lock(1)", "--"),
            ("SELECT LAST_INSERT_ID(), lastval()", "--"),
            ("", "--"),
        ] {
            let mut mysql = StatementFacts::new();
            let mut pgsql = StatementFacts::new();
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut mysql);
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut pgsql);
            let kinds = [mysql, pgsql].map(|facts| {
                match (is_session_independent(&facts), writes(&facts)) {
                    (false, _) => '-',
                    (true, false) => 'r',
                    (true, true) => 'w',
                }
            });
            assert_eq!(String::from_iter(kinds), expected, "{sql}");
        }
    }
}
