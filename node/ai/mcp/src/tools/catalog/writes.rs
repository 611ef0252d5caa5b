//! Storing and removing entries.

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::feed::WriteRequest;
use serde_json::json;

use super::agents;
use super::drafts::Draft;
use super::search::{named_entry, no_such_entry};
use super::view::{View, id, read};
use crate::call::Call;
use crate::catalog::entry::{Status, StoredEntry};
use crate::catalog::replica::row_request;
use crate::catalog::store::Error;
use crate::output::Output;
use crate::scope::Scope;

/// The bytes of curated rows that agents must leave free, so that a harvest can still start when
/// the catalog is full.
pub(super) const RESERVE: u64 = 256 << 10;
/// How often a write is tried while other writers change the same entry.
const ATTEMPTS: usize = 3;

/// A function that builds a tool's entry.
type Drafter = fn(&View<'_>) -> Result<Draft, Error>;

/// Stores the entry that `drafter` makes of the call.
pub(super) async fn store(call: &Call, drafter: Drafter) -> Result<Output, ToolError> {
    let expected = id(&call.arguments, "expected_revision");
    let mut outcome = try_to_store(call, drafter).await;
    for _ in 1..ATTEMPTS {
        if expected.is_none() && matches!(&outcome, Err(error) if error.code == ErrorCode::Conflict)
        {
            outcome = try_to_store(call, drafter).await;
        }
    }
    let (id, version) = outcome?;
    Ok(Output::own(json!({"id": id, "version": version})))
}

/// Returns the entry's id and version. The write succeeds only if the entry is unchanged since it
/// was read.
async fn try_to_store(call: &Call, drafter: Drafter) -> Result<(u64, u64), ToolError> {
    let (mut draft, old) = read(call, move |view| {
        let draft = drafter(view)?;
        let old = view
            .store
            .entry_by_key(&view.target.id, draft.kind, &draft.key)?;
        Ok((draft, old))
    })
    .await?;
    draft.entry.agent_run_id = id(&call.arguments, "agent_run_id");
    draft.entry.status = match call.arguments.text("status") {
        Some("reviewed") => Status::Reviewed,
        Some("stale") => Status::Stale,
        _ => Status::Draft,
    };
    if draft.entry.status == Status::Reviewed && !call.user.has(Scope::CatalogReview) {
        let message = "the status reviewed takes the scope catalog:review";
        return Err(ToolError::new(ErrorCode::Forbidden, message));
    }
    let version = check_change(call, old.as_ref())?;
    if let Some(old) = old.as_ref().filter(|old| old.entry == draft.entry) {
        return Ok((old.id, old.version));
    }
    if let Some(run) = draft.entry.agent_run_id {
        let is_new = old.is_none_or(|old| old.entry.agent_run_id != Some(run));
        agents::charge(call, run, is_new).await?;
    }
    let request = WriteRequest {
        body: Some(serde_json::to_string(&draft.entry).map_err(ToolError::internal)?),
        expected_version: Some(version),
        reserve: RESERVE,
        ..row_request(&call.target()?.id, draft.kind, &draft.key, call.user.name())
    };
    match call.services.catalog.replica.write(request).await {
        Ok(written) => Ok((written.id, written.version)),
        Err(error) if error.code == ErrorCode::LimitExceeded => {
            Err(error.hint("write less, or make room with llm.delete"))
        }
        Err(error) => Err(error),
    }
}

/// Checks that the caller may replace or remove `old`, and returns its version.
fn check_change(call: &Call, old: Option<&StoredEntry>) -> Result<u64, ToolError> {
    let is_reviewed = old.is_some_and(|old| old.entry.status == Status::Reviewed);
    if is_reviewed && !call.user.has(Scope::CatalogReview) {
        let message = "the entry is reviewed; changing it takes the scope catalog:review";
        return Err(ToolError::new(ErrorCode::Forbidden, message));
    }
    let version = old.map_or(0, |old| old.version);
    match id(&call.arguments, "expected_revision") {
        Some(expected) if expected != version => {
            let message =
                format!("version {expected} was expected, but the entry has version {version}");
            Err(ToolError::new(ErrorCode::Conflict, message)
                .detail("expected", expected)
                .detail("present", version))
        }
        _ => Ok(version),
    }
}

/// `llm.delete`. A reviewer may also remove an entry that `schemas_deny` hides.
pub(super) async fn delete(call: &Call) -> Result<Output, ToolError> {
    let is_reviewer = call.user.has(Scope::CatalogReview);
    let old = read(call, move |view| {
        let entry = Some(named_entry(view)?);
        entry
            .filter(|it| is_reviewer || view.shows(it))
            .ok_or_else(no_such_entry)
    })
    .await?;
    let request = WriteRequest {
        expected_version: Some(check_change(call, Some(&old))?),
        ..row_request(&call.target()?.id, &old.kind, &old.key, call.user.name())
    };
    call.services.catalog.replica.write(request).await?;
    Ok(Output::own(json!({"id": old.id, "deleted": true})))
}
