//! Checks a cutover on the leader, and commits its first entry. The checks run outside the domain's
//! turn, so that they delay no failover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::ServerAddress;
use quorumsql_cutover::checks::{Checked, Depth};
use quorumsql_proto::admin::{CutoverFinding, Plan};
use quorumsql_runtime::Runtime;
use quorumsql_topology::cutover::{self, Cause, Cutover, Failure, Finding, Level, Request, Stage};
use quorumsql_topology::{Domain, DomainId};
use tokio::time::{Instant, timeout, timeout_at};

use super::change::{author, earlier, evidence, member};
use super::checks::check;
use super::report::{dry_run, plan_header};
use crate::command::{ChangeOrder, CommandError, Outcome, Reply};
use crate::entry::DomainChange;
use crate::holder::Holder;
use crate::turn::{CommitError, DecisionTurn};
use crate::view::DomainView;

/// The longest time from the leader's receipt of `CUTOVER` to the end of the checks.
pub(crate) const CHECK_TIME: Duration = Duration::from_secs(120);
/// The longest wait for the last stage of a cutover, which normally takes milliseconds.
const TIDY_TIME: Duration = Duration::from_secs(10);

/// Gives a cutover in its last stage the time to end, so that the next command can follow at once.
pub(crate) async fn await_tidy(runtime: &Runtime, domain: &Domain) {
    runtime.current().await;
    let mut effective = runtime.watch();
    let is_tidying = |record: &Cutover| record.stage == Stage::Tidy;
    let end = effective.wait_for(|now| {
        !now.states
            .of(domain)
            .cutover
            .as_ref()
            .is_some_and(is_tidying)
    });
    drop(timeout(TIDY_TIME, end).await);
}

/// The rows of `PREPARE … TO`.
pub(super) async fn findings(
    holder: &Holder,
    id: DomainId,
    server: &str,
    depth: Depth,
) -> Result<Vec<CutoverFinding>, CommandError> {
    let view = settled_view(holder, id).await?;
    // Before the copy, the target has no row.
    let target =
        member(&view, server).or_else(|error| ServerAddress::parse(server).ok_or(error))?;
    let checked = check(holder, &view, &target, depth).await?;
    Ok(checked.findings.into_iter().map(row).collect())
}

/// Answers one question about the `COMPARE` with this `key`.
pub(super) async fn compare(
    holder: &Arc<Holder>,
    id: DomainId,
    server: String,
    key: String,
) -> Reply {
    holder.held(id).ok_or(CommitError::NotHolder)?;
    let own = Arc::clone(holder);
    let work = Box::pin(async move { findings(&own, id, &server, Depth::Data).await });
    holder.comparisons.poll(id, key, work).await
}

/// A finding as operators get it.
pub(super) fn row(finding: Finding) -> CutoverFinding {
    CutoverFinding {
        server: finding.server.to_string(),
        problem: finding.problem,
        remedy: finding.remedy,
        cause: finding.cause.to_string(),
        level: finding.cause.level().to_string(),
    }
}

/// Answers `CUTOVER`.
pub(super) async fn begin(
    holder: &Holder,
    id: DomainId,
    order: &ChangeOrder,
    server: &str,
    accept: &BTreeSet<Cause>,
) -> Reply {
    let deadline = Instant::now() + CHECK_TIME;
    let mut last_check: Option<(u64, Checked)> = None;
    loop {
        let turn = holder.turn(id).await?;
        if let Some(outcome) = earlier(&turn, order) {
            return Ok(outcome);
        }
        let state = &turn.view().state;
        let target = member(turn.view(), server)?;
        order.options.check_version(state.role_version)?;
        if state.cutover.is_none() && state.writers().eq([&target]) {
            return Ok(unchanged(turn.view(), order, server));
        }
        // After any decision the checks are repeated: they may have read a former writer, or taken
        // the fence of another cutover for the databases' own limits. A running cutover refuses
        // this one at once.
        if let Some((version, checked)) = last_check
            && (version == state.role_version || state.cutover.is_some())
        {
            return commit(turn, order, request(target, checked, accept)?).await;
        }
        drop(turn);
        let view = settled_view(holder, id).await?;
        let checked = timeout_at(deadline, check(holder, &view, &target, Depth::Catalogs)).await;
        let late = |_| Failure::new(Cause::Setup, "the roles kept changing during the checks");
        last_check = Some((view.state.role_version, checked.map_err(late)??));
    }
}

async fn settled_view(holder: &Holder, id: DomainId) -> Result<DomainView, CommitError> {
    let view = || holder.view(id).ok_or(CommitError::NoDomain);
    await_tidy(&holder.node.runtime, &view()?.domain).await;
    view()
}

fn unchanged(view: &DomainView, order: &ChangeOrder, server: &str) -> Outcome {
    let mut plan = Plan {
        summary: format!("{server} is the primary already"),
        ..plan_header(view.domain.id, view.state.role_version)
    };
    if !order.options.dry_run {
        plan.result = "unchanged".into();
    }
    Outcome::Plans(vec![plan])
}

fn request(
    target: ServerAddress,
    checked: Checked,
    accept: &BTreeSet<Cause>,
) -> Result<Request, CommandError> {
    if let Some(refusal) = refusal(&checked.findings, accept) {
        return Err(refusal);
    }
    let mut accepted = accept.clone();
    // Accepting other types ends all sessions, which equal types do not call for.
    if checked
        .findings
        .iter()
        .all(|finding| finding.cause != Cause::Types)
    {
        accepted.remove(&Cause::Types);
    }
    Ok(Request {
        target,
        identity: checked.identity,
        databases: checked.databases,
        accepted,
    })
}

/// The error for the findings that stand in the way, with the first finding of each cause. The
/// causes and the clause to add come first, because MySQL's clients cut a message at 512 bytes.
fn refusal(findings: &[Finding], accept: &BTreeSet<Cause>) -> Option<CommandError> {
    let causes: BTreeSet<Cause> = (findings.iter().map(|finding| finding.cause))
        .filter(|cause| cause.level() != Level::Note && !accept.contains(cause))
        .collect();
    let reason = causes.first()?.to_string();
    let names =
        |causes: &BTreeSet<Cause>| Vec::from_iter(causes.iter().map(|cause| cause.as_str()));
    let mut text = format!("the cutover is refused for {}", names(&causes).join(", "));
    let acceptable = &causes & &BTreeSet::from(Cause::ACCEPTABLE);
    if !acceptable.is_empty() {
        let clause = names(&(&acceptable | accept)).join(",");
        text += &format!(
            ". To accept the consequences of {}, say ACCEPT '{clause}'",
            names(&acceptable).join(", ")
        );
    }
    for cause in causes {
        let mut own = findings.iter().filter(|finding| finding.cause == cause);
        text += &format!(". {}", own.next()?);
        if let more @ 1.. = own.count() {
            text += &format!(" (and {more} more)");
        }
    }
    text += ". FAILOVER PREPARE with the same target lists the remedies";
    Some(CommandError::Refused { reason, text })
}

async fn commit(turn: DecisionTurn<'_>, order: &ChangeOrder, request: Request) -> Reply {
    let view = turn.view();
    let entry = cutover::request(&view.situation(&view.sightings()), request)?;
    let decision = entry.decision.clone();
    let plan = entry.plan(&view.state, &view.plan);
    let answer = dry_run(view, &plan);
    if order.options.dry_run {
        return Ok(Outcome::Plans(vec![answer]));
    }
    let author = author(order, evidence(order, &answer));
    let change = DomainChange::Roles(decision, Box::new(plan));
    Ok(Outcome::Committed(turn.commit(change, &author).await?.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_each_cause_and_the_whole_clause() {
        use Cause::{Sessions, Settings, Tables, Unlogged};
        let findings = [Tables, Tables, Sessions, Unlogged, Settings].map(|cause| Finding {
            server: ServerAddress {
                host: "a".into(),
                port: 1,
            },
            problem: format!("bad {cause}"),
            remedy: String::new(),
            cause,
        });
        let text = refusal(&findings, &[Unlogged].into()).unwrap().to_string();
        assert!(
            text.starts_with("tables: the cutover is refused for tables, sessions."),
            "{text}"
        );
        assert!(
            text.contains("'sessions,unlogged'. a:1: bad tables (and 1 more). a:1: bad sessions."),
            "{text}"
        );
        assert_eq!(refusal(&findings[2..], &[Sessions, Unlogged].into()), None);
    }
}
