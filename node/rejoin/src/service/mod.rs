//! `quorumsql rejoin-service`: brings a former primary or a crashed server back without an operator.
//!
//! ```text
//! observe the server ─► ask a quorum ─► next_action ─► stop, discard or start ─┐
//!         ▲────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The rules are in [`quorumsql_topology::rejoin`]. The only state between two steps is a file that
//! says that the service has begun, so a new process continues where the last process ended.
//! An order to `rebuild` the server goes before all this.
//!
//! A service manager restarts a crashed server automatically, and MariaDB can drop commits only in
//! that first start. So `--before-start` runs ahead of each start. A lock keeps `--before-start`
//! and the service from acting at the same time.

mod archiver;
mod binlog;
mod cluster;
mod config;
mod host;
mod lost_and_found;
mod mysql;
mod orphans;
mod pgsql;
mod rebuild;
mod state;

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_host::config::LogSection;
use quorumsql_host::systemd::Notice;
use quorumsql_host::telemetry::Telemetry;
use quorumsql_tasks::LocalBoxFuture;
use quorumsql_topology::rejoin::{
    HostAction, HostView, LocalServer, Standing, next_action, start_waits,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use self::archiver::Archiver;
use self::cluster::Cluster;
use self::config::{Config, Product};
use self::host::Host;
use self::rebuild::{Attempts, Automatic, Journal};
use self::state::State;

/// The time between two checks of the server.
const POLL: Duration = Duration::from_secs(1);
/// The longest that the start of a crashed MariaDB waits for the cluster.
const START_WAIT: Duration = Duration::from_secs(60);
/// The longest pause after failures.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// `rejoin-service`
#[derive(Args, Debug)]
pub struct ServiceArgs {
    /// The service's configuration file.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The server's systemd unit, which gives the commands `stop` and `start` their defaults.
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Prepares a crashed server for its start, and exits. Run this before each start of the server.
    #[arg(long)]
    before_start: bool,
}

/// Runs `quorumsql rejoin-service`.
pub fn run(args: &ServiceArgs) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        let config = Config::load(&args.config, args.unit.as_deref())?;
        let _log = Telemetry::start_log(&LogSection::default())?;
        let mut service = Service {
            state: State::open(&config)?,
            cluster: Cluster::new(&config),
            config: &config,
            terminate: signal(SignalKind::terminate())?,
            archiver: Archiver::default(),
            is_terminated: false,
            attempts: Attempts::default(),
            automatic: Automatic::default(),
            backoff: Backoff::default(),
            last_report: String::new(),
        };
        if args.before_start {
            service.before_start().await
        } else {
            service.serve().await
        }
    })
}

struct Service<'a> {
    config: &'a Config,
    state: State,
    cluster: Cluster<'a>,
    terminate: Signal,
    is_terminated: bool,
    attempts: Attempts,
    automatic: Automatic,
    archiver: Archiver,
    backoff: Backoff,
    last_report: String,
}

impl Service<'_> {
    async fn serve(&mut self) -> anyhow::Result<()> {
        let mut paused_until = Instant::now();
        loop {
            if self.cluster.is_outdated(false) {
                self.cluster.ask().await;
            }
            let outcome = match self.tend_rebuild().await {
                Ok(true) => {
                    (paused_until, self.backoff) = (Instant::now(), Backoff::default());
                    Ok(None)
                }
                _ if self.is_terminated || Instant::now() < paused_until => Ok(None),
                Ok(false) => self.step().await,
                Err(error) => Err(error),
            };
            let pause = match outcome {
                Ok(Some(_)) => Duration::ZERO,
                Ok(None) => POLL,
                Err(error) => {
                    let pause = self.backoff.count(Instant::now());
                    let text = format!("{error:#}; next attempt in {} s", pause.as_secs());
                    tracing::error!("{text}");
                    set_status(&text);
                    self.last_report = text;
                    paused_until = Instant::now() + pause;
                    POLL
                }
            };
            if self.is_terminated_within(pause).await {
                return Ok(());
            }
        }
    }

    /// Waits for `pause`, or for SIGTERM. SIGTERM takes effect only between two steps, because a
    /// rewind that a reboot interrupts cannot be repeated.
    async fn is_terminated_within(&mut self, pause: Duration) -> bool {
        self.is_terminated =
            self.is_terminated || timeout(pause, self.terminate.recv()).await.is_ok();
        self.is_terminated
    }

    /// Takes the next action, if there is one, and returns that action.
    async fn step(&mut self) -> anyhow::Result<Option<HostAction>> {
        let host = Host::new(self.config)?;
        let mut view = self.observe(&host).await?;
        let has_crashed = matches!(
            view.server,
            LocalServer::Down {
                has_crashed: true,
                ..
            }
        );
        if self.cluster.standing().is_some() && self.cluster.is_outdated(has_crashed) {
            self.cluster.ask().await;
        }
        view.standing = self.cluster.standing();
        let runs = matches!(view.server, LocalServer::Attachable | LocalServer::Primary);
        let is_in_use = matches!(
            view.standing,
            Some(Standing::Replica | Standing::Replaceable | Standing::Needed)
        );
        if runs && is_in_use {
            self.backoff = Backoff::default();
            if let Product::Postgres(settings) = &self.config.product {
                lost_and_found::open_empty(&host);
                self.archiver.poll(&host, settings, &self.state)?;
            }
        }
        if view.server == LocalServer::Attachable {
            // A rebuild asks again, and a rejoin does not depend on the answer.
            let _is_repeated = self.note_writes().await;
        }
        if self.rebuild_if_hopeless(&host, view).await {
            return Ok(None);
        }
        if next_action(view).is_none() || self.backoff.is_waiting(Instant::now()) {
            self.report(view);
            return Ok(None);
        }

        let lock = self.state.lock()?;
        let Some(action) = next_action(self.confirm(&host).await?) else {
            return Ok(None);
        };
        self.automatic.count(action);
        match action {
            HostAction::Stop => self.stop(&host).await?,
            HostAction::Discard => self.discard(&host)?,
            HostAction::Start if self.cluster.is_need_new() => return Ok(None),
            HostAction::Start => self.start(&host, lock)?,
            HostAction::Finish => self.state.finish()?,
        }
        Ok(Some(action))
    }

    async fn before_start(&mut self) -> anyhow::Result<()> {
        let (host, began) = (Host::new(self.config)?, Instant::now());
        let is_mariadb = matches!(self.config.product, Product::MariaDb(_));
        let may_discard = |view| {
            let standing = Some(Standing::Replaced);
            next_action(HostView { standing, ..view }) == Some(HostAction::Discard)
        };
        // An ordinary restart must wait for neither the service nor the cluster.
        let Some(view) = self.observe_unless_rebuilt(&host).await? else {
            return Ok(());
        };
        if !view.has_begun && !may_discard(view) {
            return Ok(());
        }
        loop {
            let lock = self.state.lock()?;
            if Journal::load(&self.state)?.phase.is_incomplete()
                || !may_discard(self.observe(&host).await?)
            {
                return Ok(());
            }
            let view = self.confirm(&host).await?;
            if next_action(view) == Some(HostAction::Discard) {
                return self.discard(&host);
            }
            self.report(view);
            if !start_waits(view, is_mariadb) || began.elapsed() > START_WAIT {
                tracing::info!("the server starts as it is");
                return Ok(());
            }
            drop(lock);
            if self.is_terminated_within(POLL).await {
                return Ok(());
            }
        }
    }

    /// Waits for a running step of a rebuild. Returns `None` for a new copy, which may lack the files
    /// that show a crash.
    async fn observe_unless_rebuilt(&self, host: &Host<'_>) -> anyhow::Result<Option<HostView>> {
        let phase = || Journal::load(&self.state).map(|journal| journal.phase);
        if phase()?.is_incomplete() {
            let _lock = self.state.lock()?;
            anyhow::ensure!(
                !phase()?.is_incomplete(),
                "the server is being rebuilt, and must not start"
            );
        }
        match self.observe(host).await {
            Err(_) if phase()?.is_new() => Ok(None),
            view => view.map(Some),
        }
    }

    fn is_postgres(&self) -> bool {
        matches!(self.config.product, Product::Postgres(_))
    }

    /// Observes the local server. The view lacks the cluster's answer.
    async fn observe(&self, host: &Host<'_>) -> anyhow::Result<HostView> {
        let has_begun = self.state.has_begun();
        let server = match &self.config.product {
            Product::Postgres(_) => pgsql::observe(host, has_begun)?,
            Product::MariaDb(settings) => mysql::observe(host, settings, true).await?,
            Product::Mysql(settings) => mysql::observe(host, settings, false).await?,
        };
        Ok(HostView {
            server,
            has_begun,
            standing: None,
        })
    }

    /// Builds a view that is safe to act on. The cluster is asked after the server is observed, so
    /// a server that was down cannot have become the writer since the answer.
    async fn confirm(&mut self, host: &Host<'_>) -> anyhow::Result<HostView> {
        let mut view = self.observe(host).await?;
        self.cluster.ask().await;
        view.standing = self.cluster.standing();
        Ok(view)
    }

    fn start(&mut self, host: &Host<'_>, lock: File) -> anyhow::Result<()> {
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

    async fn stop(&mut self, host: &Host<'_>) -> anyhow::Result<()> {
        host.require_own_address()?;
        if let Product::Postgres(settings) = &self.config.product {
            pgsql::check(host, settings, &self.state, self.cluster.writer())?;
            // The checks take a while, in which an operator may have objected.
            if next_action(self.confirm(host).await?) != Some(HostAction::Stop) {
                return Ok(());
            }
        }
        let writer = self.cluster.writer();
        tracing::info!("stopping the server, which {writer} has replaced");
        self.state.begin()?;
        match self.config.product {
            Product::Postgres(_) => pgsql::stop(host),
            Product::MariaDb(_) | Product::Mysql(_) => mysql::kill(host),
        }
    }

    fn discard(&self, host: &Host<'_>) -> anyhow::Result<()> {
        let writer = self.cluster.writer();
        host.require_own_address()?;
        tracing::info!("discarding the commits that {writer} may lack");
        self.state.begin()?;
        let outcome = match &self.config.product {
            Product::Postgres(settings) => pgsql::rewind(host, settings, &self.state, writer)?,
            Product::MariaDb(settings) => mysql::recover(host, settings, &self.state)?,
            Product::Mysql(_) => anyhow::bail!("MySQL cannot discard commits"),
        };
        tracing::info!("{outcome}");
        Ok(())
    }

    /// Logs why nothing is done, once for each reason.
    fn report(&mut self, view: HostView) {
        let server = match view.server {
            LocalServer::Busy => "is starting or stopping, or its owner works in its directory",
            LocalServer::Restored => "is being restored from a backup, and is left alone",
            LocalServer::Rewinding => "has an unfinished rewind, and must not be started",
            LocalServer::Attachable | LocalServer::Primary => "runs",
            LocalServer::Down { has_crashed, .. } if has_crashed || view.has_begun => "is down",
            LocalServer::Down { .. } => "is stopped, and stays so until it is started",
        };
        let reason = format!("the server {server}; {}", self.cluster.explanation());
        if reason != self.last_report {
            // The nodes' errors change with each question, so they are not part of the reason.
            let errors = self.cluster.errors().map(|errors| format!(" ({errors})"));
            let text = format!("{reason}{}", errors.unwrap_or_default());
            match view.standing {
                None | Some(Standing::Unproven) => tracing::warn!("{text}"),
                Some(_) => tracing::info!("{text}"),
            }
            set_status(&text);
            self.last_report = reason;
        }
    }
}

/// Sets the line that `systemctl status` shows.
fn set_status(text: &str) {
    Notice::Status(&quorumsql_host::escape::one_line(text)).send();
}

/// Pauses that double with each attempt, until the server is in use again.
#[derive(Default)]
struct Backoff {
    attempts: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Counts an attempt, and returns the pause that begins at `now`.
    fn count(&mut self, now: Instant) -> Duration {
        let pause = POLL.saturating_mul(2_u32.saturating_pow(self.attempts));
        let pause = pause.min(LONGEST_PAUSE);
        (self.attempts, self.until) = (self.attempts.saturating_add(1), Some(now + pause));
        pause
    }

    fn is_waiting(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_their_cap() {
        let (mut backoff, now) = (Backoff::default(), Instant::now());
        let pauses: Vec<_> = (0..40).map(|_| backoff.count(now).as_secs()).collect();
        assert_eq!((&pauses[..3], pauses[39]), (&[1, 2, 4][..], 300));
        assert!(backoff.is_waiting(now) && !backoff.is_waiting(now + LONGEST_PAUSE));
    }
}
