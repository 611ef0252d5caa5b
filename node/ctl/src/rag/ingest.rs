//! `ctl rag ingest`.

use std::io::IsTerminal as _;
use std::time::Instant;

use quorumsql_proto::admin::{GetIngestRequest, IngestRun, StartIngestRequest};
use serde_json::json;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::Code;

use super::{Client, get_status};
use crate::args::rag::IngestArgs;
use crate::exit::ExitError;
use crate::line;
use crate::output::write;

const FAILED: u8 = 1;
const PARTIAL: u8 = 3;
const UNAVAILABLE: u8 = 5;
const INTERRUPTED: u8 = 130;

/// The JSON keys and labels of a run's counters, in display order.
const COUNTS: [(&str, &str); 14] = [
    ("rows_read", "rows read"),
    ("new", "new"),
    ("changed", "changed"),
    ("unchanged", "unchanged"),
    ("deleted", "deleted"),
    ("skipped_too_large", "too large"),
    ("skipped_not_text", "not text"),
    ("chunks", "chunks"),
    ("embedded", "embedded"),
    ("reused", "vectors reused"),
    ("refused", "refused by the model"),
    ("embedding_calls", "requests"),
    ("retries", "retries"),
    ("tokens_est", "tokens"),
];

pub(super) async fn run(
    client: &mut Client,
    args: &IngestArgs,
    as_json: bool,
) -> anyhow::Result<()> {
    let names = names(client, &args.sources).await?;
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut failed = Vec::new();
    let mut is_partial = false;
    for source in names {
        let request = StartIngestRequest {
            source,
            full: args.full,
            dry_run: args.dry_run,
            limit: args.limit.unwrap_or_default(),
            no_embed: args.no_embed,
        };
        let started = client.start_ingest(request).await.map_err(lost)?;
        let run = follow(client, started.into_inner(), &mut interrupts).await?;
        if as_json {
            write(&format!("{}\n", json!(run)))?;
        } else {
            write(&summary(&run, args.dry_run))?;
        }
        match run.state.as_str() {
            "done" => {}
            "partial" => is_partial = true,
            "cancelled" => return Err(interrupted().into()),
            _ => failed.push(run.source),
        }
    }
    let (code, message) = match (failed.is_empty(), is_partial) {
        (false, _) => (FAILED, format!("not up to date: {}", failed.join(", "))),
        (true, true) => (PARTIAL, "--limit was reached before the last row".into()),
        (true, false) => return Ok(()),
    };
    Err(ExitError::new(code, &message).into())
}

/// Returns the sources to ingest. Checks all names before the first source is read.
async fn names(client: &mut Client, wanted: &[String]) -> anyhow::Result<Vec<String>> {
    let status = get_status(client).await?;
    anyhow::ensure!(
        status.worker != "off",
        "retrieval is off: genai-rag_enabled is false"
    );
    let enabled = status
        .sources
        .into_iter()
        .filter(|it| it.state != "disabled");
    let enabled: Vec<_> = enabled.map(|source| source.name).collect();
    if let Some(name) = wanted.iter().find(|name| !enabled.contains(name)) {
        anyhow::bail!("runtime_rag_sources has no enabled source {name:?}");
    }
    anyhow::ensure!(
        !enabled.is_empty(),
        "runtime_rag_sources has no enabled source"
    );
    Ok(if wanted.is_empty() {
        enabled
    } else {
        wanted.to_vec()
    })
}

/// Shows progress on standard error until the run ends. Ctrl-C cancels the run.
async fn follow(
    client: &mut Client,
    mut run: IngestRun,
    interrupts: &mut Signal,
) -> Result<IngestRun, ExitError> {
    let began = Instant::now();
    let is_terminal = std::io::stderr().is_terminal();
    let mut cancel = false;
    loop {
        let run_id = run.run_id.clone();
        let answer = tokio::select! {
            answer = client.get_ingest(GetIngestRequest { run_id, cancel }) => answer,
            _ = interrupts.recv() => match std::mem::replace(&mut cancel, true) {
                true => return Err(interrupted()),
                false => continue,
            },
        };
        if is_terminal {
            eprint!("\r\x1b[K");
        }
        let before = std::mem::replace(&mut run, answer.map_err(lost)?.into_inner());
        if run.state != "running" {
            return match &*run.state {
                // The run finished before the cancellation arrived, but the next source must not
                // start.
                "done" | "partial" | "failed" if cancel => Err(interrupted()),
                _ => Ok(run),
            };
        }
        let rows = count(&run, "rows_read");
        let seconds = began.elapsed().as_secs().max(1);
        let rate = rows / seconds;
        let embedded = count(&run, "embedded");
        let progress = format!(
            "{}: {rows} rows read, {rate}/s, {embedded} embedded",
            run.source
        );
        if is_terminal {
            eprint!("{}", line(&progress).trim_end());
        } else if run.counts != before.counts {
            eprint!("{}", line(&progress));
        }
    }
}

fn interrupted() -> ExitError {
    ExitError::new(INTERRUPTED, "interrupted; what is indexed so far stays")
}

/// Converts a failed call. A run can always be repeated, so an unknown outcome needs no separate
/// exit code.
fn lost(status: tonic::Status) -> ExitError {
    use Code::{Cancelled, DeadlineExceeded, NotFound, Unavailable, Unknown};
    if ![Cancelled, DeadlineExceeded, NotFound, Unavailable, Unknown].contains(&status.code()) {
        return status.into();
    }
    let why = status.message();
    let message = format!("{why}; what is indexed stays, and another run goes on from there");
    ExitError::new(UNAVAILABLE, &message)
}

fn count(run: &IngestRun, name: &str) -> u64 {
    run.counts.get(name).copied().unwrap_or_default()
}

fn summary(run: &IngestRun, is_dry: bool) -> String {
    let shown = COUNTS
        .iter()
        .filter(|(name, _)| *name == "rows_read" || count(run, name) > 0);
    let counts: Vec<_> = shown
        .map(|(name, words)| format!("{} {words}", count(run, name)))
        .collect();
    let dry = if is_dry { " (dry run)" } else { "" };
    let mut text = line(&format!(
        "{}: {}{dry}: {}",
        run.source,
        run.state,
        counts.join(", ")
    ));
    if !run.error.is_empty() {
        text += &line(&format!("{}: {}", run.source, run.error));
    }
    text
}
