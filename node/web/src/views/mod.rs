//! `/stats/{view}`: rows of all members in one list. No SQL is involved.

mod digests;
pub(crate) mod own;
mod roles;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use quorumsql_stats::masking::MaskedColumn;
use quorumsql_stats::spelling::spell;
use quorumsql_stats::views::{Row, View};
use quorumsql_stats::{PROTOCOLS, Statistics};
use quorumsql_store::command::now_ms;
use serde_json::{Value, json};
use tonic::Code;

use self::Source::{Day, Locks, Members};
use crate::cache::Cache;
use crate::error::ApiError;
use crate::reply::{JSON, SharedBody, text_of};

/// The cache time of lists that are built from counters, without the workers.
const SHORT: Duration = Duration::from_millis(1500);
/// The cache time of long lists, and of lists that the workers must copy between two statements.
const LONG: Duration = Duration::from_secs(5);

/// Where the rows of a view come from.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// Each member has rows of its own.
    Members(View),
    /// The history of all members, summed.
    Day,
    /// The newest lock waits of each server that any member has read.
    Locks,
}

/// Each view's name in the path, its source, and the cache time.
pub(crate) const VIEWS: [(&str, Source, Duration); 18] = [
    ("servers", Members(View::Servers), SHORT),
    ("errors", Members(View::Errors), LONG),
    ("statements", Members(View::Statements), LONG),
    ("sessions", Members(View::Sessions), LONG),
    ("pins", Members(View::Pins), LONG),
    ("rules", Members(View::Rules), SHORT),
    ("classes", Members(View::Classes), SHORT),
    ("limits", Members(View::Limits), SHORT),
    ("tenants", Members(View::Tenants), SHORT),
    ("breakers", Members(View::Breakers), SHORT),
    ("breaker-events", Members(View::BreakerEvents), LONG),
    ("mcp-calls", Members(View::McpCalls), LONG),
    ("mcp-users", Members(View::McpUsers), LONG),
    ("sources", Members(View::Sources), LONG),
    ("write-stops", Members(View::WriteStops), LONG),
    ("day", Day, LONG),
    ("day-statements", Members(View::DayStatements), LONG),
    ("locks", Locks, SHORT),
];

/// The last answer of each view.
#[derive(Default)]
pub(crate) struct Views {
    whole: [Cache<SharedBody>; VIEWS.len()],
    /// For stats accounts, of the views that have a masked column.
    masked: [Cache<SharedBody>; VIEWS.len()],
}

impl Views {
    /// The rows of the view `name`. With `Cache-Control: no-cache` among `headers`, the rows are
    /// collected after this call has begun.
    pub(crate) async fn get(
        &self,
        statistics: &Arc<Statistics>,
        name: &str,
        is_admin: bool,
        headers: &HeaderMap,
    ) -> Result<Arc<SharedBody>, ApiError> {
        let found = VIEWS.iter().position(|(known, ..)| *known == name);
        let at = found.ok_or_else(|| {
            let names = VIEWS.map(|(name, ..)| name).join(", ");
            ApiError::new(Code::NotFound, format!("the views are {names}"))
        })?;
        let (_, source, max_age) = VIEWS[at];
        let masked = match source {
            Members(view) if !is_admin => view.masked_column(),
            Members(_) | Day | Locks => None,
        };
        let cache = match masked {
            Some(_) => &self.masked[at],
            None => &self.whole[at],
        };
        let statistics = statistics.clone();
        let make = async move {
            let body =
                quorumsql_tasks::spawn_blocking(move || collect(&statistics, source, masked));
            body.await.map_err(ApiError::internal)
        };
        let max_age = if refuses_cache(headers) {
            Duration::ZERO
        } else {
            max_age
        };
        cache.get(max_age, make).await
    }
}

/// Whether a request has the directive `no-cache` (RFC 9111, section 5.2.1.4).
fn refuses_cache(headers: &HeaderMap) -> bool {
    let value = text_of(headers, "cache-control").unwrap_or_default();
    let mut directives = value.split(',');
    directives.any(|directive| directive.trim().eq_ignore_ascii_case("no-cache"))
}

fn collect(statistics: &Statistics, source: Source, masked: Option<MaskedColumn>) -> SharedBody {
    let time_ms = now_ms();
    let mut warnings = Vec::new();
    let rows = match source {
        Members(view) => json!(of_members(statistics, view, masked, &mut warnings)),
        Day => json!(statistics.day(&mut warnings)),
        Locks => json!(locks(statistics, &mut warnings)),
    };
    let answer = json!({ "time_ms": time_ms, "rows": rows, "warnings": warnings });
    let body = SharedBody::new(JSON, format!("{answer}\n"));
    body.gzipped();
    body
}

/// A row for each connection in the lock trees, in their order.
fn locks(statistics: &Statistics, warnings: &mut Vec<String>) -> Vec<Value> {
    let mut rows = Vec::new();
    for protocol in PROTOCOLS {
        for (server, tree) in statistics.lock_trees(protocol, warnings) {
            rows.extend(tree.connections.iter().map(|connection| {
                let mut row = json!(connection);
                row["protocol"] = spell("{mysql|pgsql}", protocol).into();
                row["server"] = server.to_string().into();
                row
            }));
        }
    }
    rows
}

fn of_members(
    statistics: &Statistics,
    view: View,
    masked: Option<MaskedColumn>,
    warnings: &mut Vec<String>,
) -> Vec<Row> {
    let mut rows = Vec::new();
    for (member, list) in statistics.view(view, warnings) {
        for mut row in list {
            if let Some(column) = masked
                && let Some(Value::String(text)) = row.get_mut(column.name)
            {
                *text = (column.mask)(text);
            }
            row.insert("node".into(), member.name.as_str().into());
            rows.push(row);
        }
    }
    rows
}
