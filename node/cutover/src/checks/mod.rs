//! The checks before a cutover, and their repetition behind the fence. They change no data.
//!
//! ```text
//! serving (before the copy): catalog ─► setup ─► each database: flaws, functions, collations ─► leftovers
//! survey: rows ─► catalog ─► setup, leftovers ─► database: flaws, functions, objects, collations ─► mark ─► clients ─► data
//! ```
//! A check that cannot run is a finding too, so silence always means that the check has passed.

mod body;
mod catalog;
mod clients;
mod collations;
mod context;
mod data;
mod database;
mod finding;
mod flaws;
mod functions;
mod leftovers;
mod objects;
mod passwords;
mod probe;
mod rows;
mod schema;
mod serving;
mod setup;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use quorumsql_replication::{ExecutorError, Refusal};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{Cause, Databases, Finding, Level};

use self::catalog::Primary;
pub use self::context::{Census, Context};
use self::database::{Contents, Pair};
use self::finding::{MAX_EARLY_FINDINGS, Place, capped, capped_at};
pub use self::passwords::PASSWORDS_SQL;
pub use self::schema::EqualSchemas;
use self::schema::{Basis, uncompared};
pub use self::serving::{Examined, GRANTS_SQL, Keyless, LIMIT_SQL, Site, SiteDatabase};
use crate::side::Side;

/// How much of the two sides is compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// The catalogs alone.
    Catalogs,
    /// `COMPARE`: the rows of every table too.
    Data,
}

impl Depth {
    /// The time after which [`check`] gives up.
    pub const fn time_limit(self) -> Duration {
        match self {
            Self::Catalogs => Duration::from_secs(60),
            Self::Data => Duration::from_secs(24 * 3600),
        }
    }
}

/// The result of [`check`]. `identity` and `databases` are complete only if no finding refuses.
#[derive(Clone, Default, Debug)]
pub struct Checked {
    /// From worst to mildest.
    pub findings: Vec<Finding>,
    /// The target's system identifier.
    pub identity: String,
    /// The databases that move.
    pub databases: Databases,
}

/// Runs all checks for a cutover to `context.target`, and adds the results to the rules' `obstacles`.
/// A target without a row has not been copied yet: see [`check_before_copy`].
pub fn check<'a>(
    context: &'a Context,
    connector: &'a ProbeConnector,
    depth: Depth,
    obstacles: Vec<Finding>,
) -> LocalBoxFuture<'a, Checked> {
    Box::pin(async move {
        let mut checked = Checked {
            findings: obstacles,
            ..Checked::default()
        };
        let result = survey::run(context, connector, depth, &mut checked).await;
        checked.findings.extend(result.err());
        checked.findings = capped(checked.findings);
        checked
    })
}

/// The result for a target that has no row, from the rules' `obstacles` and the serving side.
pub fn check_before_copy(obstacles: Vec<Finding>, examined: Examined) -> Checked {
    let all = [obstacles, examined.findings, examined.pending].concat();
    Checked {
        findings: capped_at(all, MAX_EARLY_FINDINGS),
        ..Checked::default()
    }
}

/// Examines `context.target`, which is the domain's writer, and contacts no other server.
pub fn examine<'a>(
    context: &'a Context,
    connector: &'a ProbeConnector,
) -> LocalBoxFuture<'a, Examined> {
    Box::pin(async move {
        let mut examined = Examined::default();
        let limit = Depth::Catalogs.time_limit();
        let work = serving::run(context, connector, &mut examined);
        let late = |_| Err(Place::of(&context.target).unchecked(ExecutorError::Timeout(limit)));
        let result = tokio::time::timeout(limit, work).await.unwrap_or_else(late);
        examined.findings.extend(result.err());
        examined.findings = capped_at(examined.findings, MAX_EARLY_FINDINGS);
        examined
    })
}

/// Repeats the checks whose result clients may have changed before the fence, and returns the
/// findings that are not `accepted`. Both sides must have entered the moved databases.
pub(crate) async fn recheck(
    source: &mut Side,
    target: &mut Side,
    accepted: &BTreeSet<Cause>,
    users: &[String],
    equal_schemas: &EqualSchemas,
    timeout: Duration,
) -> Result<Vec<Finding>, ExecutorError> {
    let deadline = tokio::time::Instant::now() + timeout;
    let (old, new) = tokio::join!(Primary::read(source), Primary::read(target));
    let old = &old?;
    let new = &new?;
    let moved = Vec::from_iter(source.databases.keys().cloned());
    let mut found = leftovers::logical(old, new, &moved);
    let basis = &Basis::read(source.main(), target.main(), users).await?;
    let roles = basis.roles(source.main(), target.main(), [old.place(), new.place()]);
    found.extend(roles.await?);
    let others = basis.other_databases([source, target], [old, new], &moved, equal_schemas);
    found.extend(others.await?);
    if !source.databases.keys().eq(target.databases.keys()) {
        return Err(Refusal::DatabaseLost.into());
    }
    let pairs = source
        .databases
        .iter_mut()
        .zip(target.databases.values_mut());
    let each = pairs.map(|((name, on_source), on_target)| async move {
        let check = async {
            let losses = Contents::read(on_source)
                .await?
                .losses(old.place().within(name));
            let mut pair = Pair {
                name,
                source: old,
                target: new,
                on_source,
                on_target,
            };
            let obstacles = pair.obstacles().await?;
            let schema =
                tokio::time::timeout_at(deadline, basis.database(&mut pair, equal_schemas));
            let schema = schema.await.unwrap_or_else(|_| {
                let late = ExecutorError::Timeout(timeout);
                Ok(vec![uncompared(new.place().within(name), &late)])
            })?;
            Ok([losses, obstacles, schema].concat())
        };
        check
            .await
            .map_err(|error: ExecutorError| error.in_database(name))
    });
    for findings in join_all(each).await {
        found.extend(findings?);
    }
    for name in old.catalog.databases.keys() {
        // The template is not worth a login while clients wait.
        if source.databases.contains_key(name) || name == "template1" {
            continue;
        }
        if let Some(relation) = Contents::visit(source, name).await?.own_relation {
            let problem = format!("{relation} is new, in a database that is not replicated");
            found.push(old.place().within(name).advise(
                Cause::Tables,
                problem,
                "replicate the database",
            ));
        }
    }
    found.retain(|finding| {
        finding.cause.level() != Level::Note && !accepted.contains(&finding.cause)
    });
    Ok(capped(found))
}
