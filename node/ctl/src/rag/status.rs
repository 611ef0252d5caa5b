//! `ctl rag status`.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use quorumsql_proto::admin::{RetrievalStatus, SourceStatus};
use serde_json::json;

use crate::exit::ExitError;
use crate::output::write;
use crate::{columns, line};

const HEADER: [&str; 10] = [
    "id", "source", "mode", "state", "lag", "docs", "chunks", "embedded", "skipped", "model",
];

pub(super) fn show(status: &RetrievalStatus, as_json: bool, checks: bool) -> anyhow::Result<()> {
    if as_json {
        write(&format!("{}\n", json!(status)))?;
    } else {
        write(&table(status, UNIX_EPOCH.elapsed()?.as_millis() as u64))?;
    }
    let has_error = status.sources.iter().any(|it| !it.last_error.is_empty());
    if checks && (has_error || status.worker != "running") {
        return Err(ExitError::differences("retrieval is impaired").into());
    }
    Ok(())
}

fn table(status: &RetrievalStatus, now_ms: u64) -> String {
    let mut text = line(&format!("worker    {}", status.worker));
    if !status.worker_last_end.is_empty() {
        text += &line(&format!("last end  {}", status.worker_last_end));
    }
    let rows = status.sources.iter().map(|source| row(source, now_ms));
    text += &format!("\n{}", columns(&HEADER, rows));
    let notes: String = status.sources.iter().flat_map(notes).collect();
    if !notes.is_empty() {
        text += &format!("\n{notes}");
    }
    text
}

fn row(source: &SourceStatus, now_ms: u64) -> Vec<String> {
    let known = |count: u64| match source.file_bytes {
        0 => "-".into(),
        _ => count.to_string(),
    };
    let lag = match now_ms.saturating_sub(source.synced_ms) / 1000 {
        _ if source.synced_ms == 0 => "-".into(),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    };
    vec![
        source.source_id.to_string(),
        source.name.clone(),
        source.mode.clone(),
        source.state.clone(),
        lag,
        known(source.docs),
        known(source.chunks),
        known(source.embedded),
        known(source.skipped.values().sum()),
        source.model.clone(),
    ]
}

/// Returns the details of a source that are too long for a column.
fn notes(source: &SourceStatus) -> Vec<String> {
    let skipped: BTreeMap<_, _> = source.skipped.iter().collect();
    let skipped = skipped
        .iter()
        .map(|(why, count)| format!("{count} skipped as {why}"));
    let mut notes: Vec<_> = skipped.collect();
    if !source.refused_chunks.is_empty() {
        notes.push(format!(
            "the model has refused {}",
            source.refused_chunks.join(", ")
        ));
    }
    if source.truncated > 0 {
        let count = source.truncated;
        notes.push(format!(
            "{count} chunks are truncated by the model: lower chunking_json.chunk_size"
        ));
    }
    if !source.next_model.is_empty() {
        let model = &source.next_model;
        let done = source.next_embedded;
        let all = source.chunks;
        notes.push(format!("{model} has embedded {done} of {all} chunks"));
    }
    notes.push(source.last_error.clone());
    notes.retain(|note| !note.is_empty());
    let named = |note: &String| line(&format!("{}: {note}", source.name));
    notes.iter().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_shows_lag_and_errors_and_invents_no_counts() {
        let source = SourceStatus {
            name: "notes".into(),
            state: "unknown".into(),
            synced_ms: 1000,
            last_error: "no column \u{1b}[2J".into(),
            ..SourceStatus::default()
        };
        assert_eq!(row(&source, 301_000)[3..6], ["unknown", "5 min", "-"]);
        assert_eq!(notes(&source), ["notes: no column \\u001b[2J\n"]);
    }
}
