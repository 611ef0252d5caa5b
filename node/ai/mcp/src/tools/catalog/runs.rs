//! The tools `discovery.run_static` and `catalog.init`.

use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::view::id;
use crate::call::Call;
use crate::catalog::discovery;
use crate::catalog::store::LAYOUT;
use crate::config::target_unavailable;
use crate::output::Output;

/// How many seconds a call waits for its run, unless it gives `wait_sec`.
const DEFAULT_WAIT_SECONDS: f64 = 30.0;
/// How often a call polls the status of a run.
const POLL: Duration = Duration::from_millis(250);

/// Starts a run, or takes the run with the given `run_id`, and waits for its end.
pub(super) async fn run_static(call: &Call) -> Result<Output, ToolError> {
    let wait = Duration::from_secs_f64(
        call.arguments
            .number("wait_sec")
            .unwrap_or(DEFAULT_WAIT_SECONDS),
    );
    // The caller must get the id before the call's time is over.
    let until = (Instant::now() + wait).min(call.deadline - call.limits.time / 5);
    let run_id = match id(&call.arguments, "run_id") {
        Some(run_id) => run_id,
        None => start(call, until).await?,
    };
    call.set_run_id(run_id);
    let last_moment = call.deadline - call.limits.time / 20;
    loop {
        let Ok(status) = timeout_at(last_moment, status(call, run_id)).await else {
            return Ok(Output::own(json!({"run_id": run_id, "status": "running"})));
        };
        let status = status?;
        if status["status"] != "running" || Instant::now() + POLL > until {
            return Ok(Output::data(status));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn start(call: &Call, until: Instant) -> Result<u64, ToolError> {
    let target = call.target()?;
    if !target.allow_discovery {
        let message = format!("target {} has allow_discovery=0", target.id);
        return Err(ToolError::new(ErrorCode::Forbidden, message));
    }
    if !target.skip_reason.is_empty() {
        return Err(target_unavailable(target));
    }
    call.services.accounts.admit(target).await?;
    // The harvest connects apart from the call, so only a check shows whether logins fail.
    call.services.accounts.suspect(&target.id);
    let arguments = &call.arguments;
    let mut filter = arguments.texts("schema_filter");
    filter.extend(
        arguments
            .text("schema_filter")
            .filter(|glob| !glob.is_empty()),
    );
    let filter = filter.into_iter().map(Into::into).collect();
    let notes = arguments.text("notes").unwrap_or_default().into();
    let catalog = &call.services.catalog;
    let caller = (call.id.as_str(), call.user.name());
    let (run_id, task) = discovery::start(
        catalog,
        call.config.clone(),
        target.clone(),
        caller,
        filter,
        notes,
    )
    .await?;
    if let Ok(ended) = timeout_at(until, task).await {
        ended.map_err(ToolError::internal)?;
    }
    Ok(run_id)
}

async fn status(call: &Call, run_id: u64) -> Result<Value, ToolError> {
    let replica = &call.services.catalog.replica;
    let target = &call.target()?.id;
    // The run's row is read before the harvests, because the row is removed only after the harvest
    // is committed.
    replica.refresh().await?;
    let row = replica.with(move |store| store.entry(run_id)).await?;
    let harvests = replica.refresh().await?;
    if let Some(harvest) = harvests
        .iter()
        .find(|it| it.run_id == run_id && it.target == *target)
        && replica.load(harvest).await?
        && let Some(run) = replica.with(move |store| store.run(run_id)).await?
    {
        return Ok(json!({
            "run_id": run_id,
            "status": "finished",
            "started_at": run.started_at,
            "finished_at": run.finished_at,
            "counts": run.counts,
            "errors": [],
        }));
    }
    match row {
        Some((of, row)) if of == *target && row.kind == discovery::KIND => {
            Ok(match discovery::failure(&row) {
                Some(error) => json!({"run_id": run_id, "status": "failed", "errors": [error]}),
                None => {
                    json!({"run_id": run_id, "status": "running", "started_at": row.updated_at})
                }
            })
        }
        _ => Err(
            ToolError::new(ErrorCode::NotFound, "the target has no such run")
                .hint("leave run_id out to start one"),
        ),
    }
}

/// `catalog.init`, which older clients call first. The catalog needs no initialisation.
pub(super) async fn init(call: &Call) -> Result<Output, ToolError> {
    call.services.catalog.replica.refresh().await?;
    Ok(Output::own(
        json!({"layout_version": LAYOUT, "ready": true}),
    ))
}
