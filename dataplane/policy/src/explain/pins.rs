//! The steps of EXPLAIN RULES for pinned connections. They name the same reasons as the process
//! list.

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{GuardMode, HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_servers::pins;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Failed, StatementTraits};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::sharing::{Databases, Key, MissingName};
use quorumsql_wire::sql::{CodeEffects, Effects, SessionChange, StatementFacts, Suspect};

use super::{ExplainStep, NewSession};
use crate::pipeline::Run;

/// Returns a step for each reason to pin the connection, and the hostgroup that finally runs the
/// statement: a pin caused by stored code moves it to the writer.
pub(super) fn explain(
    side: &ProtocolConfig,
    databases: &Databases,
    session: &NewSession<'_>,
    facts: &StatementFacts,
    run: &Run,
) -> (Vec<ExplainStep>, HostgroupId) {
    let mut hostgroup = run.destination.hostgroup;
    let step = |result, detail: &str, effect: &str| ExplainStep::new("pin", result, detail, effect);
    match run.multiplex {
        Some(Multiplex::AssumeStateless) => {
            return (
                vec![step(
                    "not matched",
                    "multiplex=2 of a rule",
                    "the connection is not kept",
                )],
                hostgroup,
            );
        }
        Some(Multiplex::Pin) => {
            return (
                vec![step(
                    "applied",
                    "multiplex=0 of a rule",
                    "the session keeps its connection",
                )],
                hostgroup,
            );
        }
        _ => {}
    }
    let mut reasons = of_text(session.query.protocol, facts);
    let sharing = session.user.map(|user| user.sharing).unwrap_or_default();
    let (code, cause) = (sharing == UserSharing::Verified)
        .then(|| of_stored_code(databases, session, side.writer_of(hostgroup), facts))
        .flatten()
        .unwrap_or_else(|| (CodeEffects::of_blocks(facts), None));
    let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
    let of_user = (sharing == UserSharing::Never).then_some(Pin::User);
    reasons.extend(PinSet::of(of_user.or(Pin::of_code(&code)).as_slice()).names());
    let may_pin = of_user.is_some() || code.may_leave_state();
    if may_pin && side.variables.routing_guard != GuardMode::Off {
        hostgroup = run.read.writer.unwrap_or(side.writer_of(hostgroup));
    }
    if may_pin && reasons.is_empty() {
        let when = if code.suspects.has(&Suspect::Anything) {
            "when another client needs it"
        } else {
            "after the transaction"
        };
        let effect = format!("the connection is checked {when}, and kept if it has state{cause}");
        let is_explicit = code.suspects.iter().any(Suspect::is_explicit);
        let reason = if is_explicit {
            pins::STORED_CODE
        } else {
            pins::DYNAMIC_SQL
        };
        return (vec![step("applied", reason, &effect)], hostgroup);
    }
    let mut effect = format!(
        "the session keeps its connection to hostgroup {} afterwards{cause}",
        hostgroup.0
    );
    if reasons.is_empty() && session.query.protocol == Protocol::Mysql {
        let pins = mysql_pins(facts);
        reasons.extend(pins.has(Pin::HeldVariable).then_some("user variable"));
        reasons.extend(pins.has(Pin::HeldId).then_some("connection id"));
        effect += ", and gives way when another client needs it";
    }
    let applied = |reason| {
        step(
            "applied",
            &format!("{reason}, digest 0x{:016X}", facts.digest),
            &effect,
        )
    };
    (reasons.into_iter().map(applied).collect(), hostgroup)
}

fn mysql_pins(facts: &StatementFacts) -> PinSet {
    let mut affinity = ConnectionAffinity::default();
    affinity.after(StatementTraits::new(facts, None), Failed::No, true);
    affinity.pins
}

fn of_text(protocol: Protocol, facts: &StatementFacts) -> Vec<&'static str> {
    if protocol == Protocol::Mysql {
        return mysql_pins(facts).names().collect();
    }
    let mut pins = PinSet::of_text(facts);
    if facts.changes.contains(&SessionChange::Unfollowed) {
        pins.add(Pin::Set);
    }
    if facts.effects.contains(Effects::NEXTVAL) {
        pins.add(Pin::Sequence);
    }
    pins.names().collect()
}

/// The effects of the database's stored code, and the object behind
/// them. Uses the catalog that was read last; none exists until a statement has used
/// the database.
fn of_stored_code(
    databases: &Databases,
    session: &NewSession<'_>,
    writer: HostgroupId,
    facts: &StatementFacts,
) -> Option<(CodeEffects, Option<String>)> {
    let protocol = session.query.protocol;
    let origin = &session.origin;
    let (scope, schema) = match protocol {
        Protocol::Mysql => (
            session
                .mapping
                .backend
                .map_or(&*origin.user, |(name, _)| name),
            &*origin.schema,
        ),
        Protocol::Pgsql => (session.mapping.dbname.unwrap_or(&origin.schema), ""),
    };
    let catalog = databases.catalog(&Key {
        protocol,
        hostgroup: writer,
        scope: scope.into(),
    })?;
    if catalog.is_read() && !catalog.covers(&schema.to_lowercase()) {
        return None;
    }
    let code = catalog.judge_whole(protocol, schema, facts, MissingName::Absent);
    let cause = code
        .may_leave_state()
        .then(|| catalog.cause(protocol, schema, facts));
    Some((code, cause.flatten()))
}
