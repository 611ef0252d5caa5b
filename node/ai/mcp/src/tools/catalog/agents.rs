//! The tools `agent.*`: an agent's round of describing a schema, and the budget that the agent has
//! set for itself. A run is a curated row, so that every node knows it. A run's events go only to
//! the audit.

use quorumsql_ai_tool::{ErrorCode, ToolError, now_ms};
use quorumsql_proto::feed::{WriteRequest, Written};
use serde_json::{Map, Value, json};

use super::view::{id, read};
use super::writes::RESERVE;
use crate::call::Call;
use crate::catalog::entry::StoredEntry;
use crate::catalog::replica::row_request;
use crate::output::Output;

/// The `kind` of an agent run's curated row.
const KIND: &str = "agent_run";
/// The most runs that a target keeps. A new run removes the oldest, finished runs first.
const KEPT_RUNS: usize = 64;
/// The fact that names the person who has started a run with an OAuth token.
const SUBJECT: &str = "subject";
const BUDGETS: [&str; 3] = ["max_calls", "max_seconds", "max_objects"];

/// An agent run, as its curated row stores it.
struct AgentRun {
    target: String,
    key: String,
    version: u64,
    facts: Map<String, Value>,
}

impl AgentRun {
    fn of(target: String, row: StoredEntry) -> Self {
        Self {
            target,
            key: row.key,
            version: row.version,
            facts: row.entry.content,
        }
    }

    /// The caller's own run with this id.
    async fn find(call: &Call, id: u64) -> Result<Self, ToolError> {
        let replica = &call.services.catalog.replica;
        replica.refresh().await?;
        let is_own = |(target, row): &(String, StoredEntry)| {
            let subject = row.entry.content.get(SUBJECT).and_then(Value::as_str);
            row.kind == KIND
                && row.author == call.user.name()
                && subject.unwrap_or_default() == call.subject
                && call.user.has_target(target)
        };
        let found = replica.with(move |store| store.entry(id)).await?;
        let (target, row) = found.filter(is_own).ok_or_else(no_such_run)?;
        Ok(Self::of(target, row))
    }

    fn is_running(&self) -> bool {
        !self.facts.contains_key("finished_at")
    }

    fn require_running(self) -> Result<Self, ToolError> {
        if self.is_running() {
            return Ok(self);
        }
        Err(ToolError::argument(
            "agent_run_id",
            "a run that has not finished",
        ))
    }

    fn number(&self, fact: &str) -> Option<u64> {
        self.facts.get(fact)?.as_u64()
    }

    fn request(&self, call: &Call) -> WriteRequest {
        row_request(&self.target, KIND, &self.key, call.user.name())
    }

    async fn save(&self, call: &Call) -> Result<Written, ToolError> {
        let request = WriteRequest {
            body: Some(json!({"content": self.facts}).to_string()),
            expected_version: Some(self.version),
            reserve: RESERVE,
            ..self.request(call)
        };
        call.services.catalog.replica.write(request).await
    }
}

fn no_such_run() -> ToolError {
    ToolError::new(ErrorCode::NotFound, "you have no such agent run")
}

/// `agent.run_start`.
pub(super) async fn start(call: &Call) -> Result<Output, ToolError> {
    let mut facts = budget(call)?;
    let (run_id, rows) = read(call, |view| {
        let rows = view
            .store
            .entries(&view.target.id, &[KIND], usize::MAX, |_| true)?;
        Ok((view.run_id()?, rows))
    })
    .await?;
    let target = &call.target()?.id;
    let mut earlier: Vec<_> = rows
        .into_iter()
        .map(|row| AgentRun::of(target.clone(), row))
        .collect();
    earlier.sort_by_key(|run| !run.is_running());
    for run in earlier.iter().skip(KEPT_RUNS - 1) {
        call.services
            .catalog
            .replica
            .write(run.request(call))
            .await?;
    }
    let started_at = now_ms() / 1000;
    facts.extend([
        ("run_id".into(), run_id.into()),
        ("started_at".into(), started_at.into()),
    ]);
    if !call.subject.is_empty() {
        facts.insert(SUBJECT.into(), call.subject.as_str().into());
    }
    facts.extend(call.arguments.pick(&["model_name", "prompt_hash"]));
    let run = AgentRun {
        target: target.clone(),
        key: call.id.clone(),
        version: 0,
        facts,
    };
    let id = run.save(call).await?.id;
    Ok(Output::own(
        json!({"agent_run_id": id, "started_at": started_at}),
    ))
}

fn budget(call: &Call) -> Result<Map<String, Value>, ToolError> {
    let budget = call.arguments.value("budget").and_then(Value::as_object);
    let budget = budget.cloned().unwrap_or_default();
    if budget
        .iter()
        .all(|(name, limit)| BUDGETS.contains(&name.as_str()) && limit.is_u64())
    {
        return Ok(budget);
    }
    let expected = format!("an object with whole numbers for {}", BUDGETS.join(", "));
    Err(ToolError::argument("budget", expected))
}

async fn named_run(call: &Call) -> Result<AgentRun, ToolError> {
    AgentRun::find(
        call,
        id(&call.arguments, "agent_run_id").unwrap_or_default(),
    )
    .await
}

/// `agent.event_append`.
pub(super) async fn append_event(call: &Call) -> Result<Output, ToolError> {
    named_run(call).await?.require_running()?;
    call.note(Value::Object(call.arguments.all().clone()).to_string());
    Ok(Output::own(json!({"event_id": call.id})))
}

/// `agent.run_finish`. A repeated call changes nothing.
pub(super) async fn finish(call: &Call) -> Result<Output, ToolError> {
    let mut run = named_run(call).await?;
    if run.is_running() {
        run.facts
            .insert("finished_at".into(), (now_ms() / 1000).into());
        run.facts.extend(call.arguments.pick(&["status", "error"]));
        run.save(call).await?;
    }
    Ok(Output::own(
        json!({"finished_at": run.number("finished_at")}),
    ))
}

/// Counts a write against the budget of the run `id`. `adds_entry` says that the run has not
/// written that entry before.
pub(super) async fn charge(call: &Call, id: u64, adds_entry: bool) -> Result<(), ToolError> {
    let run = AgentRun::find(call, id).await?.require_running()?;
    if run.target != call.target()?.id {
        return Err(no_such_run());
    }
    let entries = call
        .services
        .catalog
        .replica
        .with(move |store| store.entries_of_run(id));
    let seconds = (now_ms() / 1000).saturating_sub(run.number("started_at").unwrap_or_default());
    // The row's version counts the calls, this one included.
    let used = [run.version, seconds, entries.await? + u64::from(adds_entry)];
    for (budget, used) in BUDGETS.into_iter().zip(used) {
        if let Some(allowed) = run.number(budget).filter(|allowed| used > *allowed) {
            let message = format!("the agent run has used up its {budget} of {allowed}");
            return Err(ToolError::new(ErrorCode::LimitExceeded, message)
                .detail("which", budget)
                .detail("allowed", allowed));
        }
    }
    if run.number("max_calls").is_some() {
        run.save(call).await?;
    }
    Ok(())
}
