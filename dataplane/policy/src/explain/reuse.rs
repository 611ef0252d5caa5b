//! The plan step of EXPLAIN RULES: whether a PostgreSQL statement reuses its plan.

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{ProtocolConfig, UserSharing};
use quorumsql_servers::backend::pgsql::reuse::{MIN_USES, Obstacle};
use quorumsql_servers::sharing::Key;
use quorumsql_wire::sql::{StatementClass, StatementFacts};

use super::{Experience, ExplainStep, NewSession};
use crate::pipeline::Run;

/// The step for a read or write of a table. `sql` is the text after any rewrite.
pub(super) fn step(
    side: &ProtocolConfig,
    experience: Experience<'_>,
    session: &NewSession<'_>,
    (sql, facts): (&[u8], &StatementFacts),
    run: &Run,
) -> ExplainStep {
    let skipped =
        |why: &str| ExplainStep::new("plan", "skipped", why, "planned for each execution");
    let Some(threshold) = run.plan_reuse(&side.variables) else {
        return skipped(match side.variables.plan_reuse_threshold {
            0 => "pgsql-plan_reuse_threshold is 0",
            _ => "plan_reuse=0 of a rule",
        });
    };
    if run.mirror.is_some() {
        return skipped("it is mirrored");
    }
    if let Some(Multiplex::Pin | Multiplex::AssumeStateless) = run.multiplex {
        return skipped("multiplex of a rule");
    }
    if (session.user).is_some_and(|user| user.sharing != UserSharing::Verified) {
        return skipped("the user's attribute sharing");
    }
    let database = session.mapping.dbname.unwrap_or(&session.origin.schema);
    let catalog = experience.databases.catalog(&Key {
        protocol: session.query.protocol,
        hostgroup: side.writer_of(run.destination.hostgroup),
        scope: database.into(),
    });
    if let Some(obstacle) = Obstacle::find(sql, facts, catalog.as_deref()) {
        return skipped(&obstacle.to_string());
    }
    let uses = threshold.get().min(MIN_USES);
    let eligible = |detail: String, what: &str| {
        let effect = format!("{what} on each connection that runs it {uses} times a second");
        ExplainStep::new("plan", "eligible", detail, effect)
    };
    let of_text = "a text that repeats exactly reuses its plan";
    match [true, false].map(|has_keys| experience.plans.of(facts.digest, has_keys)) {
        [Some(Ok(())), _] if facts.class == StatementClass::Write => eligible(
            "it inserts one row, or selects rows by a unique key".into(),
            "all values reuse one plan",
        ),
        [Some(Ok(())), _] => eligible(
            "the server's plan selects rows by unique keys".into(),
            "all values reuse one plan",
        ),
        [Some(Err(obstacle)), Some(Ok(()))] => {
            eligible(format!("its values share no plan: {obstacle}"), of_text)
        }
        [None, Some(Ok(()))] => eligible("the server's plan is safe to keep".into(), of_text),
        [Some(Err(obstacle)), _] | [None, Some(Err(obstacle))] => skipped(&obstacle.to_string()),
        [None, None] => skipped(&format!(
            "no connection of this node has run it {uses} times in a second lately; runs do not count \
             in pinned sessions, or through another pooler"
        )),
    }
}
