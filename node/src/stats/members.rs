//! What nodes ask each other for an operator: process lists, totals, and KILL. It needs neither a leader nor a quorum.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_dataplane::config::Protocol;
use quorumsql_dataplane::worker::session::Signal;
use quorumsql_raft::MemberStatus;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::Statistics;
use super::checksums::ModuleChecksum;
use super::processes::ProcessList;

/// How long another member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A KILL has no partial result to show instead.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// What KILL ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum KillScope {
    Connection,
    Query,
}

/// A request to one member, sent as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum StatsRequest {
    /// Answered by a [`ProcessList`].
    MysqlProcesses,
    PgsqlProcesses,
    /// Answered by [`NodeTotals`].
    Totals,
    /// Answered by a list of [`ModuleChecksum`].
    Checksums,
    /// Answered by whether the node has the session.
    Kill(u32, KillScope),
}

/// The counters of `stats_proxysql_servers_metrics`, both protocols together.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeTotals {
    pub(super) uptime: u64,
    pub(super) queries: u64,
    pub(super) connected: u64,
    pub(super) created: u64,
}

/// A member that gave no usable answer.
#[derive(Debug, thiserror::Error)]
#[error("member {name} does not answer ({cause})")]
pub(crate) struct SilentMember {
    name: String,
    cause: String,
}

/// A member, its answer, and how long that took.
pub(super) type MemberAnswer<T> = (MemberStatus, T, Duration);

impl Statistics {
    pub(super) fn answer_members(self: &Arc<Self>) {
        let statistics = Arc::downgrade(self);
        self.consensus.stats_by(Box::new(move |request| {
            let statistics = statistics.upgrade();
            Box::pin(async move {
                let statistics = statistics.ok_or_else(|| Status::unavailable("it is stopping"))?;
                let request = serde_json::from_str(&request).map_err(|error| Status::unimplemented(error.to_string()))?;
                // A long list must not hold up the threads of consensus or of failover.
                let control = statistics.control.clone();
                let answer = control.spawn_blocking(move || statistics.control.block_on(statistics.answer(request, ProcessList::cut)));
                answer.await.map_err(|error| Status::internal(error.to_string()))?
            })
        }));
    }

    async fn answer(&self, request: StatsRequest, limit: fn(ProcessList) -> ProcessList) -> Result<String, Status> {
        let list = |protocol, sessions| serde_json::to_string(&limit(ProcessList::new(protocol, sessions)));
        let answer = async {
            match request {
                StatsRequest::MysqlProcesses => list(Protocol::Mysql, self.dataplane.sessions(Protocol::Mysql).await),
                StatsRequest::PgsqlProcesses => list(Protocol::Pgsql, self.dataplane.sessions(Protocol::Pgsql).await),
                StatsRequest::Checksums => {
                    let modules = self.consensus.reader().and_then(|state| ModuleChecksum::all(&state));
                    serde_json::to_string(&modules.map_err(serde_json::Error::custom)?)
                }
                StatsRequest::Totals => serde_json::to_string(&self.totals()),
                StatsRequest::Kill(id, scope) => {
                    let signal = if scope == KillScope::Query { Signal::KillQuery } else { Signal::Kill };
                    serde_json::to_string(&self.dataplane.signal_session(id, signal).await)
                }
            }
        };
        let answer =
            tokio::time::timeout(2 * TIMEOUT, answer).await.map_err(|_| Status::deadline_exceeded("one of its workers is stuck"))?;
        answer.map_err(|error| Status::internal(error.to_string()))
    }

    fn totals(&self) -> NodeTotals {
        let [mysql, pgsql] = self.dataplane.stats().sessions;
        NodeTotals {
            uptime: self.life.uptime_seconds(),
            queries: mysql.queries + pgsql.queries,
            connected: mysql.connected + pgsql.connected,
            created: mysql.created + pgsql.created,
        }
    }

    /// Asks one member, which may be this node.
    async fn ask<T: DeserializeOwned>(&self, member: MemberStatus, request: StatsRequest) -> Result<MemberAnswer<T>, SilentMember> {
        let started = Instant::now();
        let answer = if member.node_id == self.consensus.identity().node_id {
            self.answer(request, |whole| whole).await
        } else {
            let limit = if matches!(request, StatsRequest::Kill(..)) { KILL_TIMEOUT } else { TIMEOUT };
            self.consensus.stats_of(&member, serde_json::json!(request).to_string(), limit).await
        };
        let cause = match answer.map(|text| serde_json::from_str(&text)) {
            Ok(Ok(answer)) => return Ok((member, answer, started.elapsed())),
            Ok(Err(error)) => error.to_string(),
            Err(status) if status.code() == Code::Unimplemented => "it runs an older build".into(),
            Err(status) => status.message().into(),
        };
        Err(SilentMember { name: member.name, cause })
    }

    /// Asks all members at once.
    pub(super) async fn ask_all<T: DeserializeOwned>(&self, request: StatsRequest) -> Vec<Result<MemberAnswer<T>, SilentMember>> {
        join_all(self.consensus.status().members.into_iter().map(|member| self.ask(member, request))).await
    }

    /// Ends a client's session or statement on the member whose slot is in its id; `false` = there is no such session.
    pub(crate) async fn kill(&self, id: u32, scope: KillScope) -> Result<bool, SilentMember> {
        let [slot, ..] = id.to_be_bytes();
        let Some(member) = self.consensus.status().members.into_iter().find(|member| member.slot == slot) else { return Ok(false) };
        self.ask(member, StatsRequest::Kill(id, scope)).await.map(|(_, is_found, _)| is_found)
    }
}
