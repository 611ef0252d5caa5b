//! The lists that the web console shows for the whole cluster. Each member builds its own rows.

use std::sync::Arc;

use quorumsql_raft::MemberStatus;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use super::Statistics;
use super::excerpt::Excerpt;
use super::members::StatsRequest;

/// Values by column name.
pub type Row = serde_json::Map<String, serde_json::Value>;

/// Builds this node's rows of a view. The function may block.
pub type ViewSource = Arc<dyn Fn(View) -> Result<Vec<Row>, String> + Send + Sync>;

/// A list of the web console. The variant names travel between builds, and must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum View {
    /// A single row with the node's counters and troubles.
    Traffic,
    /// Pools, with the reason for each status.
    Servers,
    /// Errors of servers.
    Errors,
    /// The statements that took the most time.
    Statements,
    /// Clients.
    Sessions,
    /// Statements that have pinned sessions.
    Pins,
    /// Hits of query rules.
    Rules,
    /// Workload classes.
    Classes,
    /// Workload limits.
    Limits,
    /// Tenants.
    Tenants,
    /// Breakers.
    Breakers,
    /// Changes of breakers.
    BreakerEvents,
    /// The newest MCP calls.
    McpCalls,
    /// MCP users.
    McpUsers,
    /// Sources of retrieval.
    Sources,
    /// The alerts that have stopped writes, and have ended.
    WriteStops,
    /// The statements that took the most time in the saved digests of the last day.
    DayStatements,
}

impl Statistics {
    /// Sets the function that builds this node's rows. Only the first call has an effect.
    pub fn make_views_by(&self, source: ViewSource) {
        self.views.get_or_init(|| source);
    }

    /// The rows of each member that answers. Adds a warning for each other member. Blocks.
    pub fn view(&self, view: View, warnings: &mut Vec<String>) -> Vec<(MemberStatus, Vec<Row>)> {
        self.lists(StatsRequest::View(view), warnings)
    }

    pub(super) async fn own_view(&self, view: View) -> serde_json::Result<Excerpt<Row>> {
        let source = self.views.get().cloned();
        let source = source.ok_or_else(|| serde_json::Error::custom("it is starting"))?;
        let rows = quorumsql_tasks::spawn_blocking(move || source(view)).await;
        let rows = rows.map_err(serde_json::Error::custom)?;
        rows.map(Excerpt::whole).map_err(serde_json::Error::custom)
    }
}
