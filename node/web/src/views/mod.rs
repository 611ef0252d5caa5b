//! `/stats/{view}`: rows of all members in one list. No SQL is involved.

pub(crate) mod own;
mod roles;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use quorumsql_stats::Statistics;
use quorumsql_stats::views::View;
use quorumsql_store::command::now_ms;
use serde_json::json;
use tonic::Code;

use crate::cache::Cache;
use crate::error::ApiError;
use crate::reply::{JSON, SharedBody, text_of};

/// The cache time of lists that are built from counters, without the workers.
const SHORT: Duration = Duration::from_millis(1500);
/// The cache time of long lists, and of lists that the workers must copy between two statements.
const LONG: Duration = Duration::from_secs(5);

/// Each view's name in the path, the view, and the cache time.
pub(crate) const VIEWS: [(&str, View, Duration); 14] = [
    ("servers", View::Servers, SHORT),
    ("errors", View::Errors, LONG),
    ("statements", View::Statements, LONG),
    ("sessions", View::Sessions, LONG),
    ("pins", View::Pins, LONG),
    ("rules", View::Rules, SHORT),
    ("classes", View::Classes, SHORT),
    ("limits", View::Limits, SHORT),
    ("tenants", View::Tenants, SHORT),
    ("breakers", View::Breakers, SHORT),
    ("breaker-events", View::BreakerEvents, LONG),
    ("mcp-calls", View::McpCalls, LONG),
    ("mcp-users", View::McpUsers, LONG),
    ("sources", View::Sources, LONG),
];

/// The last answer of each view.
#[derive(Default)]
pub(crate) struct Views([Cache<SharedBody>; VIEWS.len()]);

impl Views {
    /// The rows of the view `name`. With `Cache-Control: no-cache` among `headers`, the rows are
    /// collected after this call has begun.
    pub(crate) async fn get(
        &self,
        statistics: &Arc<Statistics>,
        name: &str,
        headers: &HeaderMap,
    ) -> Result<Arc<SharedBody>, ApiError> {
        let found = VIEWS.into_iter().zip(&self.0).find(|(of, _)| of.0 == name);
        let ((_, view, max_age), cache) = found.ok_or_else(|| {
            let names = VIEWS.map(|(name, ..)| name).join(", ");
            ApiError::new(Code::NotFound, format!("the views are {names}"))
        })?;
        let statistics = statistics.clone();
        let make = async move {
            let body = quorumsql_tasks::spawn_blocking(move || collect(&statistics, view));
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

fn collect(statistics: &Statistics, view: View) -> SharedBody {
    let time_ms = now_ms();
    let mut rows = Vec::new();
    let mut warnings = Vec::new();
    for (member, list) in statistics.view(view, &mut warnings) {
        rows.extend(list.into_iter().map(|mut row| {
            row.insert("node".into(), member.name.as_str().into());
            row
        }));
    }
    let answer = json!({ "time_ms": time_ms, "rows": rows, "warnings": warnings });
    let body = SharedBody::new(JSON, format!("{answer}\n"));
    body.gzipped();
    body
}
