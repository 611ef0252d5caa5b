//! The requests between nodes on behalf of an operator: process lists, totals, the audit, KILL and
//! flushes. The requests need neither a leader nor a quorum.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::Protocol;
use quorumsql_dataplane::worker::session::Signal;
use quorumsql_proto::admin::{GetDigestsRequest, ReadTailRequest};
use quorumsql_raft::MemberStatus;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::Statistics;
use super::checksums::ModuleChecksum;
use super::processes;
use crate::audit::AuditRecord;
use crate::excerpt::Excerpt;
use crate::problems::DoubtedServer;

/// How long another member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a KILL, which is longer because a KILL has no partial result to show.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes of a list. A message between nodes may have 8 MiB.
pub const MAX_BYTES: usize = 7 << 20;
/// The prefix of the requests of PgBouncer's console, which the admin interface answers.
pub const PGBOUNCER_PREFIX: &str = "pgbouncer ";
/// The prefix of the requests of `ctl setup` and `ctl doctor`, which `node/setup` answers.
pub const SETUP_PREFIX: &str = "setup ";

/// Answers a prefixed request, which is passed without the prefix. The handler may block.
pub type PrefixHandler = Box<dyn Fn(&str) -> Result<String, String> + Send + Sync>;

/// The scope of a KILL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KillScope {
    /// The whole session.
    Connection,
    /// Only the session's running statement.
    Query,
}

/// A request to one member, sent as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum StatsRequest {
    /// Answered by an [`Excerpt`] of `DigestTotals`.
    Digests(GetDigestsRequest),
    /// Answered by a `TailPage`.
    Tail(Box<ReadTailRequest>),
    /// Answered by an [`Excerpt`] of [`processes::list`].
    MysqlProcesses,
    PgsqlProcesses,
    /// Answered by an [`Excerpt`] of [`processes::holders`].
    MysqlHolderDetails,
    PgsqlHolderDetails,
    /// Answered by the node's own problems, and by its view of the quorum, the time and the given
    /// servers.
    Report(Vec<DoubtedServer>),
    /// Answered by the [`crate::day::Steps`] of each protocol.
    Day,
    /// Answered by [`NodeTotals`].
    Totals,
    /// A leader of level 11 asks for guessed blockers. Answered by an empty list.
    Blockers,
    /// Answered by the sessions behind some connections of a server.
    LockSessions(crate::locks::SessionsRequest),
    /// Answered by an [`Excerpt`] of the lock trees of the protocol with this index.
    LockTrees(usize),
    /// Answered by a list of [`ModuleChecksum`].
    Checksums,
    /// Answered by an [`Excerpt`] of [`AuditRecord`]s.
    Audit,
    /// Answered by an [`Excerpt`] of [`crate::firewall::LearnedRule`]s.
    MysqlStatements,
    PgsqlStatements,
    /// Answered by an [`Excerpt`] of [`crate::views::Row`]s.
    View(crate::views::View),
    /// Answered by whether the node has the session.
    Kill(u32, KillScope),
    /// Answered by `()` when the idle connections are closed.
    FlushMysqlPool,
    FlushPgsqlPool,
    /// Answered by `()` when the query cache is empty.
    FlushMysqlQueryCache,
    FlushPgsqlQueryCache,
    /// Answered by `()` when failed logins are forgotten.
    FlushMysqlHosts,
    FlushPgsqlHosts,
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
pub struct SilentMember {
    name: String,
    cause: Silence,
}

/// The reason why a member gave no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Silence {
    /// The member's build does not know the request.
    #[error("it runs an older build")]
    OlderBuild,
    #[error("{0}")]
    Unreadable(serde_json::Error),
    #[error("{0}")]
    CallFailed(String),
}

/// A member, its answer, and the time that the answer took.
pub(super) type MemberAnswer<T> = (MemberStatus, T, Duration);

impl Statistics {
    pub(super) fn answer_members(self: &Arc<Self>) {
        let statistics = Arc::downgrade(self);
        self.consensus.stats_by(Box::new(move |request| {
            let statistics = statistics.upgrade();
            Box::pin(async move {
                let statistics = statistics.ok_or_else(|| Status::unavailable("it is stopping"))?;
                if let Some(request) = request.strip_prefix(PGBOUNCER_PREFIX) {
                    return statistics.delegate(|all| &all.pgbouncer, request).await;
                }
                if let Some(request) = request.strip_prefix(SETUP_PREFIX) {
                    return statistics.delegate(|all| &all.setup, request).await;
                }
                let request = serde_json::from_str(&request)
                    .map_err(|error| Status::unimplemented(error.to_string()))?;
                // A long list must not hold up the threads of consensus or of failover.
                let control = statistics.control.clone();
                let answer = control.spawn_blocking(move || {
                    statistics
                        .control
                        .block_on(statistics.answer(request, MAX_BYTES))
                });
                answer
                    .await
                    .map_err(|error| Status::internal(error.to_string()))?
            })
        }));
    }

    async fn delegate(
        self: Arc<Self>,
        handler: fn(&Self) -> &OnceLock<PrefixHandler>,
        request: &str,
    ) -> Result<String, Status> {
        let request = request.to_owned();
        let answer = self.control.clone().spawn_blocking(move || {
            let handler = handler(&self).get().ok_or("it is starting")?;
            handler(&request)
        });
        let answer = answer.await.unwrap_or_else(|error| Err(error.to_string()));
        answer.map_err(Status::internal)
    }

    async fn answer(&self, request: StatsRequest, max_bytes: usize) -> Result<String, Status> {
        let list = |protocol, sessions| {
            let settings = self.dataplane.config().side(protocol).variables.stats;
            serde_json::to_string(&processes::list(protocol, settings, sessions).cut(max_bytes))
        };
        let holders =
            |sessions| serde_json::to_string(&processes::holders(sessions).cut(max_bytes));
        let answer = async {
            match request {
                StatsRequest::Digests(wanted) => {
                    serde_json::to_string(&self.own_digests(wanted).await.cut(max_bytes))
                }
                StatsRequest::Tail(wanted) => serde_json::to_string(
                    &self.own_tail(*wanted).map_err(serde_json::Error::custom)?,
                ),
                StatsRequest::MysqlProcesses => list(
                    Protocol::Mysql,
                    self.dataplane.sessions(Protocol::Mysql).await,
                ),
                StatsRequest::PgsqlProcesses => list(
                    Protocol::Pgsql,
                    self.dataplane.sessions(Protocol::Pgsql).await,
                ),
                StatsRequest::MysqlHolderDetails => {
                    holders(self.dataplane.active_sessions(Protocol::Mysql, 0).await)
                }
                StatsRequest::PgsqlHolderDetails => {
                    holders(self.dataplane.active_sessions(Protocol::Pgsql, 0).await)
                }
                StatsRequest::Checksums => {
                    let modules = self
                        .consensus
                        .reader()
                        .and_then(|state| ModuleChecksum::all(&state));
                    serde_json::to_string(&modules.map_err(serde_json::Error::custom)?)
                }
                StatsRequest::Blockers => Ok("[]".into()),
                StatsRequest::LockSessions(wanted) => {
                    serde_json::to_string(&self.own_holders(wanted).await)
                }
                StatsRequest::LockTrees(protocol) => serde_json::to_string(
                    &Excerpt::whole(self.own_lock_trees(protocol)).cut(max_bytes),
                ),
                StatsRequest::Audit => serde_json::to_string(&self.audit.records().cut(max_bytes)),
                StatsRequest::MysqlStatements => serde_json::to_string(
                    &self.own_learned_rules(Protocol::Mysql).await.cut(max_bytes),
                ),
                StatsRequest::PgsqlStatements => serde_json::to_string(
                    &self.own_learned_rules(Protocol::Pgsql).await.cut(max_bytes),
                ),
                StatsRequest::View(view) => {
                    serde_json::to_string(&self.own_view(view).await?.cut(max_bytes))
                }
                StatsRequest::Report(doubted) => serde_json::to_string(&self.report(&doubted)),
                StatsRequest::Day => {
                    serde_json::to_string(&self.own_day().await.map_err(serde_json::Error::custom)?)
                }
                StatsRequest::Totals => serde_json::to_string(&self.totals()),
                StatsRequest::FlushMysqlQueryCache => self.flush_own_cache(Protocol::Mysql).await,
                StatsRequest::FlushPgsqlQueryCache => self.flush_own_cache(Protocol::Pgsql).await,
                StatsRequest::FlushMysqlHosts => self.flush_own_hosts(Protocol::Mysql),
                StatsRequest::FlushPgsqlHosts => self.flush_own_hosts(Protocol::Pgsql),
                StatsRequest::FlushMysqlPool => {
                    serde_json::to_string(&self.dataplane.retire_connections(Protocol::Mysql).await)
                }
                StatsRequest::FlushPgsqlPool => {
                    serde_json::to_string(&self.dataplane.retire_connections(Protocol::Pgsql).await)
                }
                StatsRequest::Kill(id, scope) => {
                    let signal = if scope == KillScope::Query {
                        Signal::KillQuery
                    } else {
                        Signal::Kill
                    };
                    serde_json::to_string(&self.dataplane.signal_session(id, signal).await)
                }
            }
        };
        let answer = tokio::time::timeout(2 * TIMEOUT, answer)
            .await
            .map_err(|_| Status::deadline_exceeded("one of its workers is stuck"))?;
        answer.map_err(|error| Status::internal(error.to_string()))
    }

    async fn flush_own_cache(&self, protocol: Protocol) -> serde_json::Result<String> {
        let dataplane = self.dataplane.clone();
        let flushed =
            quorumsql_tasks::spawn_blocking(move || dataplane.flush_query_cache(protocol));
        serde_json::to_string(&flushed.await.map_err(serde_json::Error::custom)?)
    }

    fn flush_own_hosts(&self, protocol: Protocol) -> serde_json::Result<String> {
        self.dataplane.client_hosts(protocol, true);
        serde_json::to_string(&())
    }

    pub(super) fn totals(&self) -> NodeTotals {
        let [mysql, pgsql] = self.dataplane.stats().sessions;
        NodeTotals {
            uptime: self.life.uptime_seconds(),
            queries: mysql.queries + pgsql.queries,
            connected: mysql.connected + pgsql.connected,
            created: mysql.created + pgsql.created,
        }
    }

    /// Asks one member, which may be this node.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        member: MemberStatus,
        request: StatsRequest,
    ) -> Result<MemberAnswer<T>, SilentMember> {
        let started = Instant::now();
        let answer = if member.node_id == self.consensus.identity().node_id {
            self.answer(request, usize::MAX).await
        } else {
            let limit = if matches!(request, StatsRequest::Kill(..)) {
                KILL_TIMEOUT
            } else {
                TIMEOUT
            };
            self.consensus
                .stats_of(&member, serde_json::json!(request).to_string(), limit)
                .await
        };
        let cause = match answer.map(|text| serde_json::from_str(&text)) {
            Ok(Ok(answer)) => return Ok((member, answer, started.elapsed())),
            Ok(Err(error)) => Silence::Unreadable(error),
            Err(status) if status.code() == Code::Unimplemented => Silence::OlderBuild,
            Err(status) => Silence::CallFailed(status.message().into()),
        };
        Err(SilentMember {
            name: member.name,
            cause,
        })
    }

    /// Asks all members at once, and adds a warning for each member that gives no answer. Blocks.
    pub(super) fn ask_all<T: DeserializeOwned>(
        &self,
        request: StatsRequest,
        warnings: &mut Vec<String>,
    ) -> Vec<MemberAnswer<T>> {
        let answers = self.control.block_on(join_all(
            self.consensus
                .status()
                .expected_members()
                .into_iter()
                .map(|member| self.ask(member, request.clone())),
        ));
        answers
            .into_iter()
            .filter_map(|answer| {
                answer
                    .map_err(|silent| warnings.push(format!("{silent}: its rows are missing")))
                    .ok()
            })
            .collect()
    }

    /// Like [`Self::ask_all`], for lists. Also adds a warning for each list that was cut.
    pub(super) fn lists<Row: DeserializeOwned>(
        &self,
        request: StatsRequest,
        warnings: &mut Vec<String>,
    ) -> Vec<(MemberStatus, Vec<Row>)> {
        let mut lists = Vec::new();
        for (member, Excerpt { rows, omitted }, _) in self.ask_all(request, warnings) {
            warnings.extend((omitted > 0).then(|| {
                format!(
                    "member {} has {omitted} more rows; its own admin port lists all",
                    member.name
                )
            }));
            lists.push((member, rows));
        }
        lists
    }

    /// The events of `admin_audit` that each member keeps locally. Blocks.
    pub fn audit_of_members(
        &self,
        warnings: &mut Vec<String>,
    ) -> Vec<(MemberStatus, Vec<AuditRecord>)> {
        self.lists(StatsRequest::Audit, warnings)
    }

    /// Empties a protocol's pools on all members. Returns the members that have not confirmed.
    pub async fn flush_pools(&self, protocol: Protocol) -> Vec<SilentMember> {
        let request = match protocol {
            Protocol::Mysql => StatsRequest::FlushMysqlPool,
            Protocol::Pgsql => StatsRequest::FlushPgsqlPool,
        };
        self.tell_all(request).await
    }

    /// Clears a protocol's counts of failed logins on all members. Returns the members that have
    /// not confirmed.
    pub async fn flush_client_hosts(&self, protocol: Protocol) -> Vec<SilentMember> {
        let request = match protocol {
            Protocol::Mysql => StatsRequest::FlushMysqlHosts,
            Protocol::Pgsql => StatsRequest::FlushPgsqlHosts,
        };
        self.tell_all(request).await
    }

    /// Empties a protocol's query cache on all members. Returns the members that have not
    /// confirmed.
    pub async fn flush_query_cache(&self, protocol: Protocol) -> Vec<SilentMember> {
        let request = match protocol {
            Protocol::Mysql => StatsRequest::FlushMysqlQueryCache,
            Protocol::Pgsql => StatsRequest::FlushPgsqlQueryCache,
        };
        self.tell_all(request).await
    }

    async fn tell_all(&self, request: StatsRequest) -> Vec<SilentMember> {
        let members = self.consensus.status().expected_members().into_iter();
        let answers = join_all(members.map(|member| self.ask::<()>(member, request.clone()))).await;
        answers.into_iter().filter_map(Result::err).collect()
    }

    /// Ends a client's session or statement. The first byte of `id` is the slot of the session's
    /// member. Returns false if there is no such session.
    pub async fn kill(&self, id: u32, scope: KillScope) -> Result<bool, SilentMember> {
        let [slot, ..] = id.to_be_bytes();
        let Some(member) = self
            .consensus
            .status()
            .members
            .into_iter()
            .find(|member| member.slot == slot)
        else {
            return Ok(false);
        };
        self.ask(member, StatsRequest::Kill(id, scope))
            .await
            .map(|(_, is_found, _)| is_found)
    }
}
