//! The lock waits in `ctl top`: each blocker, with the statements that wait for it beneath.

use std::collections::HashMap;

use quorumsql_proto::admin::ExecuteRequest;
use quorumsql_proto::admin::sql_client::SqlClient;
use serde::Serialize;

use crate::connection::Connection;
use crate::table::Table;

/// The most blockers in the text.
const MAX_TOPS: usize = 10;
/// The most lines beneath one blocker.
const MAX_BELOW: usize = 5;
/// Deeper waiters are indented no further.
const MAX_INDENT: usize = 4;

/// A row of `stats_*_lock_waits`.
#[derive(Debug, Serialize)]
pub(crate) struct LockRow {
    protocol: String,
    server: String,
    backend_id: u64,
    depth: usize,
    blocks: u64,
    waits_for: Option<String>,
    blocked_by: Option<u64>,
    is_guess: bool,
    origin: String,
    node: Option<String>,
    session: Option<u64>,
    user: String,
    client: String,
    application: String,
    state: String,
    busy_ms: Option<u64>,
    /// The digest text of the running statement, or of an idle session's last one.
    text: String,
}

/// The rows of both protocols, and what the servers have left out.
pub(crate) async fn read(
    client: &mut SqlClient<Connection>,
) -> Result<(Vec<LockRow>, Vec<String>), tonic::Status> {
    let select = |protocol| {
        format!(
            "SELECT '{protocol}', srv_host || ':' || srv_port, backend_id, depth, blocks, waits_for, \
             blocked_by, is_guess, origin, node, SessionID, user, client, application_name, state, \
             busy_ms, info FROM stats_{protocol}_lock_waits"
        )
    };
    let request = ExecuteRequest {
        sql: ["mysql", "pgsql"].map(select).join(" UNION ALL "),
        ..ExecuteRequest::default()
    };
    let mut rows = Vec::new();
    let mut warnings = Vec::new();
    for result in client.execute(request).await?.into_inner().results {
        warnings.extend(result.warnings);
        for row in result.rows {
            let mut cells = row.values.into_iter();
            let mut next = || cells.next().and_then(|cell| cell.text);
            let number = |text: Option<String>| text?.parse::<u64>().ok();
            rows.push(LockRow {
                protocol: next().unwrap_or_default(),
                server: next().unwrap_or_default(),
                backend_id: number(next()).unwrap_or_default(),
                depth: number(next()).unwrap_or_default() as usize,
                blocks: number(next()).unwrap_or_default(),
                waits_for: next(),
                blocked_by: number(next()),
                is_guess: number(next()) == Some(1),
                origin: next().unwrap_or_default(),
                node: next(),
                session: number(next()),
                user: next().unwrap_or_default(),
                client: next().unwrap_or_default(),
                application: next().unwrap_or_default(),
                state: next().unwrap_or_default(),
                busy_ms: number(next()),
                text: next().unwrap_or_default(),
            });
        }
    }
    Ok((rows, warnings))
}

/// The kind of lock that each waiting session waits for, by the session's id.
pub(crate) fn waits(rows: &[LockRow]) -> HashMap<u64, &str> {
    let pairs = (rows.iter()).filter_map(|row| row.session.zip(row.waits_for.as_deref()));
    pairs.collect()
}

/// The table of the trees and an empty line. Empty if nobody waits.
pub(crate) fn describe(rows: &[LockRow]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header = [
        "locks",
        "session",
        "node",
        "busy s",
        "server",
        "user",
        "client",
        "application",
        "running or last statement",
    ];
    let note = |text: String| {
        let mut cells = vec![String::new(); header.len()];
        cells[0] = text;
        cells
    };
    let trees = Vec::from_iter(rows.chunk_by(|_, next| next.depth > 0));
    let mut lines = Vec::new();
    for tree in trees.iter().take(MAX_TOPS) {
        lines.extend(tree.iter().take(1 + MAX_BELOW).map(cells));
        let more = tree.len().saturating_sub(1 + MAX_BELOW);
        lines.extend((more > 0).then(|| note(format!("> and {more} more"))));
    }
    let more: usize = trees.iter().skip(MAX_TOPS).map(|tree| tree.len()).sum();
    lines.extend((more > 0).then(|| note(format!("and {more} more"))));
    Table::new(&header, lines.into_iter()).aligned() + "\n"
}

fn cells(row: &LockRow) -> Vec<String> {
    let role = match &row.waits_for {
        Some(kind) if row.depth == 0 => format!("waiting ({kind} lock), blocker unknown"),
        Some(kind) => format!(
            "{} waiting ({kind} lock)",
            ">".repeat(row.depth.min(MAX_INDENT))
        ),
        None if row.is_guess => format!("a guess: may block {}, {}", row.blocks, row.state),
        None => format!("blocks {}, {}", row.blocks, row.state),
    };
    let node = match (&row.node, row.origin.as_str()) {
        (Some(node), _) => node,
        (None, "unknown") => "unknown",
        (None, _) => "no node",
    };
    vec![
        role,
        (row.session).map_or_else(
            || format!("server's {}", row.backend_id),
            |id| id.to_string(),
        ),
        node.into(),
        (row.busy_ms).map_or_else(String::new, |ms| (ms / 1000).to_string()),
        row.server.clone(),
        row.user.clone(),
        row.client.clone(),
        row.application.clone(),
        row.text.clone(),
    ]
}
