//! `quorumsql rejoin-service`: brings a former primary, a broken standby or a crashed server back
//! without an operator.
//!
//! ```text
//! observe the server ─► ask a quorum ─► next_action ─► stop, discard or start ─┐
//!         ▲────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The rules are in [`quorumsql_topology::rejoin`]. The only state between two `actions` is a file
//! that says that the service has begun, so a new process continues where the last process ended.
//! An order to `rebuild` the server goes before all this.
//!
//! `before_start` runs as a second process ahead of each start of the server. A lock keeps the two
//! processes from acting at the same time.

mod actions;
mod activity;
mod archiver;
mod backoff;
mod before_start;
mod binlog;
mod cluster;
mod config;
mod host;
mod lost_and_found;
mod mysql;
mod orphans;
mod owner;
mod pgsql;
mod rebuild;
pub mod setup;
mod standby;
mod state;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_host::config::LogSection;
use quorumsql_host::systemd::Notice;
use quorumsql_host::telemetry::Telemetry;
use quorumsql_tasks::LocalBoxFuture;
use quorumsql_topology::rejoin::{Fork, HostAction, HostView, LocalServer, Standing, next_action};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use self::archiver::Archiver;
use self::backoff::RetryTimer;
use self::cluster::{Cluster, Urgency};
use self::config::{Config, Product};
use self::host::Host;
use self::rebuild::{Attempts, Automatic, Custody};
use self::state::State;

/// The time between two checks of the server.
const POLL: Duration = Duration::from_secs(1);

/// `rejoin-service`
#[derive(Args, Debug)]
pub struct ServiceArgs {
    /// The agent's configuration file.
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
            backoff: RetryTimer::default(),
            paused_until: Instant::now(),
            last_report: String::new(),
            password_file_error: None,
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
    /// Paces the actions, until the server is in use again.
    backoff: RetryTimer,
    /// The end of the pause after an error. Only a rebuild goes on meanwhile.
    paused_until: Instant,
    last_report: String,
    /// Why the password file could not be written in the last turn.
    password_file_error: Option<String>,
}

/// The result of one turn of the agent's loop.
enum Turn {
    /// The agent has taken an action, and the next action may be due at once.
    Acted,
    /// Nothing is due now.
    Idle,
}

impl Service<'_> {
    async fn serve(&mut self) -> anyhow::Result<()> {
        // The operator should learn this now, and not in the first repair.
        if let Err(error) = crate::files::require_writable_mount(&self.config.data_dir) {
            tracing::warn!("{error:#}");
        }
        if let Some(warning) = config::account_warning(&self.config.cluster.user) {
            tracing::warn!("{warning}");
        }
        loop {
            let pause = match self.take_turn().await {
                Ok(Turn::Acted) => Duration::ZERO,
                Ok(Turn::Idle) => POLL,
                Err(error) => {
                    self.pause_after(&error);
                    POLL
                }
            };
            if self.is_terminated_within(pause).await {
                return Ok(());
            }
        }
    }

    async fn take_turn(&mut self) -> anyhow::Result<Turn> {
        if self.cluster.is_outdated(Urgency::Routine) {
            self.cluster.ask().await;
        }
        let custody = self.tend_rebuild().await;
        let is_paused = self.is_terminated || Instant::now() < self.paused_until;
        match custody {
            Ok(Custody::Rebuild) => {
                // The errors so far were about the old data.
                self.paused_until = Instant::now();
                self.backoff = RetryTimer::default();
                Ok(Turn::Idle)
            }
            _ if is_paused => Ok(Turn::Idle),
            Ok(Custody::Rejoin) => self.tend_server().await,
            Err(error) => Err(error),
        }
    }

    fn pause_after(&mut self, error: &anyhow::Error) {
        let now = Instant::now();
        let pause = self.backoff.count(now);
        self.paused_until = now + pause;
        let text = format!("{error:#}; next attempt in {} s", pause.as_secs());
        tracing::error!("{text}");
        set_status(&text);
        self.last_report = text;
    }

    /// Waits for `pause`, or for SIGTERM. SIGTERM takes effect only between two turns, because a
    /// rewind that a reboot interrupts cannot be repeated.
    async fn is_terminated_within(&mut self, pause: Duration) -> bool {
        self.is_terminated =
            self.is_terminated || timeout(pause, self.terminate.recv()).await.is_ok();
        self.is_terminated
    }

    /// Looks at the server with the cluster's last answer, and acts if that view calls for it.
    async fn tend_server(&mut self) -> anyhow::Result<Turn> {
        let host = Host::new(self.config)?;
        let observed = self.observe(&host).await?;
        if matches!(
            observed.server,
            LocalServer::Attachable | LocalServer::Primary
        ) {
            self.provide_password_file(&host);
        }
        let has_answer = self.cluster.standing().is_some();
        if has_answer && self.cluster.is_outdated(Urgency::of(observed.server)) {
            self.cluster.ask().await;
        }
        let view = self.with_answer(&host, observed)?;
        if view.is_in_use() {
            self.backoff = RetryTimer::default();
            self.keep_house(&host)?;
        }
        if view.server == LocalServer::Attachable {
            // A rebuild asks again, and a rejoin does not depend on the answer.
            let _is_repeated = self.note_writes().await;
        }
        if self.rebuild_if_hopeless(&host, view).await {
            return Ok(Turn::Idle);
        }
        if next_action(view).is_none() || self.backoff.is_waiting(Instant::now()) {
            self.report(view);
            return Ok(Turn::Idle);
        }
        self.act(&host).await
    }

    /// Needs no quorum, because the cluster should find the file when it takes the server over. A
    /// failure is logged once, and holds up no rejoin.
    fn provide_password_file(&mut self, host: &Host<'_>) {
        let Product::Postgres(settings) = &self.config.product else {
            return;
        };
        let outcome = pgsql::provide_password_file(host, settings);
        let error = outcome.err().map(|error| format!("{error:#}"));
        if error != self.password_file_error
            && let Some(error) = &error
        {
            tracing::warn!("the server has no password file: {error}");
        }
        self.password_file_error = error;
    }

    /// Keeps a working PostgreSQL server ready for a rewind, and completes its archive.
    fn keep_house(&mut self, host: &Host<'_>) -> anyhow::Result<()> {
        if let Product::Postgres(settings) = &self.config.product {
            lost_and_found::open_empty(host);
            self.archiver.poll(host, settings, &self.state)?;
        }
        Ok(())
    }

    /// Takes the action that a new view calls for. The last view may be 20 s old.
    async fn act(&mut self, host: &Host<'_>) -> anyhow::Result<Turn> {
        let lock = self.state.lock()?;
        let view = self.confirm(host).await?;
        let Some(action) = next_action(view) else {
            return Ok(Turn::Idle);
        };
        self.automatic.count(action);
        match action {
            HostAction::Stop => self.stop(host, view).await?,
            HostAction::Discard => self.discard(host)?,
            HostAction::Start if self.cluster.is_need_new() => return Ok(Turn::Idle),
            HostAction::Start => self.start(host, lock)?,
            HostAction::Finish => self.state.finish()?,
        }
        Ok(Turn::Acted)
    }

    fn is_postgres(&self) -> bool {
        matches!(self.config.product, Product::Postgres(_))
    }

    /// Observes the local server. The view lacks the cluster's answer.
    async fn observe(&self, host: &Host<'_>) -> anyhow::Result<HostView> {
        anyhow::ensure!(
            crate::files::has_data(&self.config.data_dir),
            "the server has no data yet. To do, on a node: quorumsql ctl failover rebuild {}",
            self.config.server
        );
        let has_begun = self.state.has_begun();
        let server = match &self.config.product {
            Product::Postgres(_) => pgsql::observe(host, has_begun)?,
            Product::MariaDb(settings) => mysql::observe(host, settings, true).await?,
            Product::Mysql(settings) => mysql::observe(host, settings, false).await?,
        };
        Ok(HostView::new(server, has_begun, None))
    }

    /// Completes an `observed` view with the cluster's last answer.
    fn with_answer(&self, host: &Host<'_>, observed: HostView) -> anyhow::Result<HostView> {
        let mut view = HostView {
            standing: self.cluster.standing(),
            fault: self.cluster.fault(),
            ..observed
        };
        if let Product::Postgres(settings) = &self.config.product
            && let Some(lossless) = self.cluster.lossless_timelines()
        {
            view.fork = standby::passed_fork(host, settings, view, &lossless)?;
        }
        Ok(view)
    }

    /// Builds a view that is safe to act on. The cluster is asked after the server is observed, so
    /// a server that was down cannot have become the primary since the answer.
    async fn confirm(&mut self, host: &Host<'_>) -> anyhow::Result<HostView> {
        let observed = self.observe(host).await?;
        self.cluster.ask().await;
        self.with_answer(host, observed)
    }

    /// Logs why nothing is done, once for each reason.
    fn report(&mut self, view: HostView) {
        let server = match view.server {
            LocalServer::Busy => "is starting or stopping, or its owner works in its directory",
            LocalServer::Frozen => "is frozen: it neither answers nor works",
            LocalServer::Restored => "is being restored from a backup, and is left alone",
            LocalServer::Rewinding => "has an unfinished rewind, and must not be started",
            LocalServer::Attachable | LocalServer::Primary => "runs",
            LocalServer::Down { has_crashed, .. } if has_crashed || view.has_begun => "is down",
            LocalServer::Down { .. } => "is stopped, and stays so until it is started",
        };
        let fault = match (view.fork, view.fault) {
            (Some(Fork::Unproven), _) => {
                "; it is past a fork that FORCE may have made, so it is not rewound".into()
            }
            (_, Some(fault)) => format!("; {}, see SHOW FAILOVER STATUS", fault.explanation()),
            (_, None) => String::new(),
        };
        let explanation = self.cluster.explanation();
        let reason = format!("the server {server}; {explanation}{fault}");
        if reason == self.last_report {
            return;
        }
        // The nodes' errors change with each question, so they are not part of the reason.
        let errors = self.cluster.errors().map(|errors| format!(" ({errors})"));
        let text = format!("{reason}{}", errors.unwrap_or_default());
        if matches!(view.standing, None | Some(Standing::Unproven)) || !fault.is_empty() {
            tracing::warn!("{text}");
        } else {
            tracing::info!("{text}");
        }
        set_status(&text);
        self.last_report = reason;
    }
}

/// Sets the line that `systemctl status` shows.
fn set_status(text: &str) {
    Notice::Status(&quorumsql_host::escape::one_line(text)).send();
}
