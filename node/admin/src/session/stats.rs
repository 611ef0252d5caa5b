//! KILL, FLUSH POOL, and the commands that empty or save this node's digests.

use std::time::{Duration, UNIX_EPOCH};

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_sql::{Done, SqlError};
use quorumsql_stats::members::KillScope;
use quorumsql_stats::sampler::save_digests;

use super::AdminSession;
use crate::error::handler_error;
use crate::parse::StatsCommand;

impl AdminSession {
    pub(super) async fn stats_command(&mut self, command: StatsCommand) -> Result<Done, SqlError> {
        let (tag, affected) = match command {
            StatsCommand::Kill(id, scope) => self.kill(id, scope).await.map(|()| ("KILL", 0))?,
            StatsCommand::FlushPools(protocols) => {
                self.flush_pools(protocols).await;
                ("FLUSH", 0)
            }
            StatsCommand::FlushQueryCaches(protocols) => {
                self.flush_query_caches(protocols).await;
                ("FLUSH", 0)
            }
            StatsCommand::FlushClientHosts(protocol) => {
                let statistics = self.context.facts.statistics();
                for member in statistics.flush_client_hosts(protocol).await {
                    self.warn(format!("{member}: it may go on blocking addresses"));
                }
                ("FLUSH", 0)
            }
            StatsCommand::DumpEvents(protocol, target) => {
                ("DUMP", self.dump_events(protocol, target).await?)
            }
            StatsCommand::ClearDigests(protocol) => {
                self.context.dataplane.digests(protocol, true).await;
                self.context.facts.statistics().note_digest_reset(protocol);
                ("TRUNCATE", 0)
            }
            StatsCommand::PurgeDigests(protocol, until) => {
                // The purge includes the whole second `until`.
                let age = UNIX_EPOCH
                    .elapsed()
                    .unwrap_or_default()
                    .saturating_sub(Duration::from_secs(until.saturating_add(1)));
                (
                    "PURGE",
                    self.context.dataplane.purge_digests(protocol, age).await,
                )
            }
            StatsCommand::SaveDigests(protocol) => {
                let saved = self
                    .context
                    .read(None, move |context, _| {
                        Ok(save_digests(context.facts.statistics(), protocol))
                    })
                    .await?;
                (
                    "SAVE",
                    saved.map_err(|error| {
                        handler_error(format!(
                            "stats.db: {error}; the digests are kept for the next SAVE"
                        ))
                    })?,
                )
            }
        };
        Ok(Done {
            tag: tag.into(),
            affected: affected as u64,
            ..Done::default()
        })
    }

    async fn flush_pools(&mut self, protocols: &[Protocol]) {
        for protocol in protocols {
            let silent = self.context.facts.statistics().flush_pools(*protocol).await;
            for member in silent {
                self.warn(format!("{member}: it may keep its server connections"));
            }
        }
    }

    async fn flush_query_caches(&mut self, protocols: &[Protocol]) {
        for protocol in protocols {
            let statistics = self.context.facts.statistics();
            for member in statistics.flush_query_cache(*protocol).await {
                self.warn(format!(
                    "{member}: it may keep its cached results until they expire"
                ));
            }
        }
    }

    async fn kill(&mut self, id: u32, scope: KillScope) -> Result<(), SqlError> {
        // On Ctrl-C, the mysql client sends KILL QUERY for its own admin connection.
        if scope == KillScope::Query && self.context.running.interrupt((self.login.face, id)) {
            return Ok(());
        }
        let [slot, ..] = id.to_be_bytes();
        if slot != self.context.consensus.identity().slot {
            self.refuse_on_satellite()?;
        }
        let found = self.context.facts.statistics().kill(id, scope).await;
        if !found.map_err(|silent| {
            handler_error(format!(
                "{silent}: it is unknown whether the KILL has reached session {id}"
            ))
        })? {
            return Err(SqlError::of(
                NodeError::UnknownSession.with(format!("Unknown thread id: {id}")),
            ));
        }
        Ok(())
    }
}
