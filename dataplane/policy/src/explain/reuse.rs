//! The plan step of EXPLAIN RULES: whether a PostgreSQL read reuses its plan.

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{ProtocolConfig, UserSharing};
use quorumsql_servers::backend::pgsql::reuse::Obstacle;
use quorumsql_servers::sharing::{Databases, Key};
use quorumsql_wire::sql::StatementFacts;

use super::{ExplainStep, NewSession};
use crate::pipeline::Run;

/// The step for a read of a table. `sql` is the text after any rewrite.
pub(super) fn step(
    side: &ProtocolConfig,
    databases: &Databases,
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
    let catalog = databases.catalog(&Key {
        protocol: session.query.protocol,
        hostgroup: side.writer_of(run.destination.hostgroup),
        scope: database.into(),
    });
    if let Some(obstacle) = Obstacle::find(sql, facts, catalog.as_deref()) {
        return skipped(&obstacle.to_string());
    }
    let detail = "if the search_path has one schema and no pooler is in front of the server; \
        in a transaction, only if planning takes long";
    let effect = format!(
        "the plan is reused after {threshold} executions of this very text, \
         and for other values if each selects a row by a unique index"
    );
    ExplainStep::new("plan", "eligible", detail, effect)
}
