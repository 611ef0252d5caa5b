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

use futures::future::join_all;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::cutover::{self, Cause, Databases, Level};
use tokio::sync::{mpsc, oneshot};

use self::catalog::Primary;
use self::context::Context;
use self::database::{Contents, Pair};
pub(crate) use self::finding::Finding;
use self::finding::{MAX_EARLY_FINDINGS, Place, capped, capped_at};
pub(crate) use self::passwords::PASSWORDS_SQL;
pub(crate) use self::schema::EqualSchemas;
use self::schema::{Basis, uncompared};
pub(crate) use self::serving::{Examined, GRANTS_SQL, LIMIT_SQL, SiteDatabase};
use super::side::{Access, Side};
use crate::executor::error::ExecutorError;
use crate::executor::verifier::Users;
use crate::holder::Holder;
use crate::sessions::{Census, census};
use crate::view::DomainView;

const FAILED: &str = "the check has failed; see the leader's log";

/// How much of the two sides is compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Depth {
    Catalogs,
    /// `COMPARE`: the rows of every table too.
    Data,
}

impl Depth {
    /// The time after which [`check`] gives up.
    pub(crate) const fn time_limit(self) -> Duration {
        match self {
            Self::Catalogs => Duration::from_secs(60),
            Self::Data => Duration::from_secs(24 * 3600),
        }
    }
}

/// The result of [`check`]. `identity` and `databases` are complete only if no finding refuses.
#[derive(Clone, Default, Debug)]
pub(crate) struct Checked {
    /// From worst to mildest.
    pub(crate) findings: Vec<Finding>,
    /// The target's system identifier.
    pub(crate) identity: String,
    pub(crate) databases: Databases,
}

/// Runs all checks for a cutover to `target`. If the target has no row, only the serving side is
/// examined. Dropping the future closes the checks' connections.
pub(crate) async fn check(
    holder: &Holder,
    view: &DomainView,
    target: &ServerAddress,
    depth: Depth,
) -> Result<Checked, String> {
    let mut checked = Checked::default();
    for one in cutover::obstacles(&view.situation(&view.sightings()), target) {
        checked
            .findings
            .push(Place::of(target).advise(one.cause, one.problem, one.remedy));
    }
    if view.domain.member(target).is_none() {
        let examined = examine(holder, view).await?;
        let all = [checked.findings, examined.findings, examined.pending].concat();
        checked.findings = capped_at(all, MAX_EARLY_FINDINGS);
        return Ok(checked);
    }
    let (context, mut requests) = context(holder, view, target, Access::Check);
    let thread = holder
        .node
        .dataplane
        .start_executor()
        .map_err(|error| error.to_string())?;
    let (answer, answered) = oneshot::channel();
    thread.spawn(async move |connector| {
        let result = Box::pin(survey::run(&context, &connector, depth, &mut checked)).await;
        checked.findings.extend(result.err());
        checked.findings = capped(checked.findings);
        let _ = answer.send(checked);
    });
    while let Some(request) = requests.recv().await {
        let _ = request.send(census(holder, view.domain.id).await);
    }
    answered.await.map_err(|_| FAILED.into())
}

/// Examines the domain's writer alone, and contacts no other server.
pub(crate) async fn examine(holder: &Holder, view: &DomainView) -> Result<Examined, String> {
    if view.domain.id.protocol != Protocol::Pgsql {
        return Err("a cutover moves only PostgreSQL domains".into());
    }
    let writer = (view.state.writers().next()).ok_or("the domain has no primary")?;
    let (context, _) = context(holder, view, writer, Access::Examine);
    let thread = (holder.node.dataplane.start_executor()).map_err(|error| error.to_string())?;
    let (answer, answered) = oneshot::channel();
    thread.spawn(async move |connector| {
        let mut examined = Examined::default();
        let limit = Depth::Catalogs.time_limit();
        let work = Box::pin(serving::run(&context, &connector, &mut examined));
        let late = |_| Err(Place::of(&context.target).unchecked(ExecutorError::Timeout(limit)));
        let result = tokio::time::timeout(limit, work).await.unwrap_or_else(late);
        examined.findings.extend(result.err());
        examined.findings = capped_at(examined.findings, MAX_EARLY_FINDINGS);
        let _ = answer.send(examined);
    });
    answered.await.map_err(|_| FAILED.into())
}

/// The input of the checks, and the receiver of their requests for a census.
fn context(
    holder: &Holder,
    view: &DomainView,
    target: &ServerAddress,
    access: Access,
) -> (Context, mpsc::Receiver<oneshot::Sender<Census>>) {
    let protocol = view.domain.id.protocol;
    let effective = holder.effective();
    let (censuses, requests) = mpsc::channel(1);
    let monitor = (holder.node.runtime.targets().borrow())
        .get(&(protocol, target.clone()))
        .map(|target| target.settings.account.as_ref().clone());
    let context = Context {
        view: view.clone(),
        target: target.clone(),
        access,
        timeout: holder.node.variables().executor_timeout,
        effective,
        users: listed_users(holder, view),
        monitor,
        censuses,
        equal_schemas: holder.equal_schemas.clone(),
    };
    (context, requests)
}

pub(super) fn listed_users(holder: &Holder, view: &DomainView) -> Users {
    let protocol = view.domain.id.protocol;
    Users::of(
        &view.domain,
        holder.node.dataplane.config().side(protocol),
        &holder.effective().committed.side(protocol).rules.rows,
    )
}

/// Repeats the checks whose result clients may have changed before the fence, and returns the
/// findings that are not `accepted`. Both sides must have entered the moved databases.
pub(super) async fn recheck(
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
        return Err(ExecutorError::precondition(
            "a database's connection has ended",
        ));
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
