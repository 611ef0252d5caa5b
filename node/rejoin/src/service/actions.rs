//! The actions that change the server. The caller holds the lock, and has confirmed the action with
//! a quorum.

use std::fs::File;
use std::time::Instant;

use quorumsql_topology::rejoin::{HostAction, HostView, LocalServer, Standing, next_action};

use super::config::Product;
use super::host::{self, Host};
use super::{Service, mysql, orphans, pgsql};
use crate::files;

impl Service<'_> {
    pub(super) async fn stop(&mut self, host: &Host<'_>, view: HostView) -> anyhow::Result<()> {
        host.require_own_address()?;
        if let Product::Postgres(settings) = &self.config.product {
            files::require_writable_mount(&self.config.data_dir)?;
            pgsql::check(host, settings, &self.state, &self.cluster)?;
            // The checks take a while, in which an operator may have objected.
            if next_action(self.confirm(host).await?) != Some(HostAction::Stop) {
                return Ok(());
            }
        }
        let writer = self.cluster.writer();
        if view.fork.is_some() {
            tracing::info!(
                "stopping the standby, which is past the fork to the timeline of {writer}"
            );
        } else if view.server == LocalServer::Frozen {
            tracing::warn!("killing the frozen server, which {writer} has replaced");
        } else {
            tracing::info!("stopping the server, which {writer} has replaced");
        }
        self.state.begin()?;
        match self.config.product {
            Product::Postgres(_) => pgsql::stop(host),
            Product::MariaDb(_) | Product::Mysql(_) => mysql::kill(host),
        }
    }

    pub(super) fn discard(&self, host: &Host<'_>) -> anyhow::Result<()> {
        let writer = self.cluster.writer();
        host.require_own_address()?;
        files::require_writable_mount(&self.config.data_dir)?;
        tracing::info!("discarding the commits that {writer} may lack");
        self.state.begin()?;
        let outcome = match &self.config.product {
            Product::Postgres(settings) => {
                pgsql::rewind(host, settings, &self.state, &self.cluster)?
            }
            Product::MariaDb(settings) => mysql::recover(host, settings, &self.state)?,
            Product::Mysql(_) => anyhow::bail!("MySQL cannot discard commits"),
        };
        tracing::info!("{outcome}");
        Ok(())
    }

    pub(super) fn start(&mut self, host: &Host<'_>, lock: File) -> anyhow::Result<()> {
        host.require_own_address()?;
        if self.is_postgres() {
            orphans::end(host)?;
        }
        if self.cluster.standing() == Some(Standing::Replaced) {
            self.state.begin()?;
        }
        // The start runs `--before-start`, which takes the lock.
        drop(lock);
        tracing::info!("starting the server; {}", self.cluster.explanation());
        host::run_command(&self.config.start)?;
        // Back off even after a good start, because the server may crash after each start.
        self.backoff.count(Instant::now());
        Ok(())
    }
}
