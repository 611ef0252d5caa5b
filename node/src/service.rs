//! The main loop of a started node, which pauses, resumes, restarts and stops on command.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use quorumsql_dataplane::DataPlane;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::NodeConfig;
use quorumsql_host::lifecycle::{Lifecycle, ProcessCommand, Stage};
use quorumsql_host::process::PidFile;
use quorumsql_host::systemd::{self, Notice};
use quorumsql_raft::Consensus;
use quorumsql_stats::Statistics;
use tokio::task::JoinSet;

use crate::handover::{Sockets, Successor};
use crate::interfaces::{Interfaces, OnUnbound};
use crate::shutdown;

/// The time for answers on the admin ports to be sent before their sessions end.
const LAST_ANSWERS: Duration = Duration::from_millis(200);
/// The time for the last clients of an old process to log in, even if `[drain]` waits for no load
/// balancer.
const LAST_LOGINS: Duration = Duration::from_secs(1);
/// The pause after a refused [`ProcessCommand::Recover`].
const RECOVERY_PAUSE: Duration = Duration::from_secs(30);

/// A running node.
pub(crate) struct Service<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) life: &'a Lifecycle,
    pub(crate) interfaces: &'a Interfaces,
    pub(crate) statistics: &'a Statistics,
    pub(crate) node: Operator,
    pub(crate) sockets: Sockets,
    /// The tasks that need consensus. These tasks end when another process takes over.
    pub(crate) tasks: JoinSet<()>,
    pub(crate) pid_file: Option<&'a PidFile>,
}

impl Service<'_> {
    /// Runs until the sessions are drained and all parts have ended.
    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let reports = report_to_systemd(self.life, self.node.dataplane.clone());
        // `successor` is dropped last, because the drop tells the new process that nothing is
        // routed here any more.
        let successor = tokio::select! {
            successor = self.obey() => successor,
            never = reports => match never {},
        };
        let Self {
            config,
            life,
            node,
            mut tasks,
            ..
        } = self;
        let drain = shutdown::drain(&config.drain, life, &node.dataplane);
        if let Some(successor) = &successor {
            life.enter(Stage::HandedOver);
            tokio::task::block_in_place(|| node.dataplane.stop_listening());
            tokio::select! {
                () = tokio::time::sleep(LAST_LOGINS).then(|()| drain) => {}
                why = successor.follow(&node) => tracing::error!(why, "the old process cannot follow the cluster: its sessions are cut"),
            }
        } else {
            Notice::Stopping(shutdown::grace_period(&config.drain)).send();
            tokio::join!(node.consensus.stand_down(), drain);
            quorumsql_host::ctl_socket::remove(&config.node.data_dir);
        }
        life.enter(Stage::Stopping);
        tracing::info!(
            "{} stops",
            if successor.is_some() {
                "the old process"
            } else {
                "node"
            }
        );
        if tokio::time::timeout(Duration::from_secs(5), node.consensus.shutdown())
            .await
            .is_err()
        {
            tracing::warn!("consensus did not stop within 5 s");
        }
        tasks.shutdown().await;
        Ok(quorumsql_tasks::spawn_blocking(move || node.dataplane.shutdown()).await?)
    }

    /// Carries out commands one by one, until the node must stop or another process has taken over.
    async fn obey(&mut self) -> Option<Successor> {
        let mut commands = self.life.commands()?;
        let mut shutdown = self.life.shutdown_requests();
        loop {
            let (command, answer) = tokio::select! {
                _ = shutdown.wait_for(|count| *count > 0) => return None,
                () = self.node.consensus.dismissed() => {
                    tokio::time::sleep(LAST_ANSWERS).await;
                    return None;
                }
                next = commands.recv() => next?,
            };
            let outcome = self
                .carry_out(command)
                .await
                .inspect_err(|why| tracing::error!(?command, "refused: {why}"));
            let _gone = answer.send(outcome.as_ref().map(drop).map_err(String::clone));
            let Ok(Some(successor)) = outcome else {
                continue;
            };
            tokio::join!(
                self.node.consensus.stand_down(),
                tokio::time::sleep(LAST_ANSWERS)
            );
            self.tasks.shutdown().await;
            match successor
                .install(&self.node, self.config, &mut self.sockets)
                .await
            {
                Ok(successor) => return Some(successor),
                Err(error) => tracing::error!(
                    "restart failed ({error:#}): this process serves clients on, without consensus and admin ports; \
                     fix what the lines above name, then send SIGUSR2 to process {}",
                    std::process::id()
                ),
            }
            // The failed new process took over the pid file, and removed the file when it ended.
            if let Some(Err(error)) = self.pid_file.map(PidFile::renew) {
                tracing::warn!("{error:#}");
            }
        }
    }

    async fn carry_out(&self, command: ProcessCommand) -> Result<Option<Successor>, String> {
        let life = self.life;
        let dataplane = &self.node.dataplane;
        match (command, life.stage()) {
            (ProcessCommand::Pause, Stage::Serving)
            | (ProcessCommand::Stop, Stage::Serving | Stage::Paused) => {
                life.enter(Stage::Paused);
                tokio::task::block_in_place(|| dataplane.stop_listening());
                if command == ProcessCommand::Stop {
                    dataplane.kill_sessions().await;
                }
            }
            (ProcessCommand::Resume | ProcessCommand::Start, Stage::Paused) => {
                self.interfaces.serve(
                    &self.node,
                    life,
                    self.statistics,
                    &mut Sockets::default(),
                    OnUnbound::Fail,
                )?;
            }
            (ProcessCommand::Restart | ProcessCommand::Recover, Stage::Serving) => {
                // The new process could not write the file either.
                if let Some(file) = self.pid_file {
                    file.renew().map_err(|why| format!("{why:#}"))?;
                }
                let node = &self.node;
                let sockets = &self.sockets;
                let keeps_build = command == ProcessCommand::Recover;
                return Successor::start(node, self.config, self.interfaces, sockets, keeps_build)
                    .await
                    .map(Some)
                    .map_err(|why| format!("{why:#}"));
            }
            (ProcessCommand::Pause, Stage::Paused) => {
                return Err("ProxySQL MySQL module is already paused, impossible to pause".into());
            }
            (ProcessCommand::Resume, Stage::Serving) => {
                return Err("ProxySQL MySQL module is not paused, impossible to resume".into());
            }
            (ProcessCommand::Start, Stage::Serving) => {
                return Err("ProxySQL already started".into());
            }
            (ProcessCommand::Restart | ProcessCommand::Recover, Stage::Paused) => {
                return Err("this node is paused: PROXYSQL RESUME first".into());
            }
            _ => return Err("this node is still starting: /readyz says what it waits for".into()),
        }
        Ok(None)
    }
}

/// Hands over to a new process when a full disk, which has stopped consensus, has room again.
/// Neither openraft nor the log store goes on after a failed write.
pub(crate) async fn recover_from_full_disk(consensus: Consensus, life: Arc<Lifecycle>) {
    consensus.room_regained().await;
    tracing::info!("the disk has room again: the node restarts to take part in consensus");
    // The service logs a refusal.
    while life.carry_out(ProcessCommand::Recover).await.is_err() {
        tokio::time::sleep(RECOVERY_PAUSE).await;
    }
}

/// Reports readiness, and then feeds the watchdog for as long as every worker answers. Quorum, disk
/// and databases do not count: a restart would not fix them, and would cut the sessions that still
/// work.
async fn report_to_systemd(life: &Lifecycle, dataplane: DataPlane) -> ! {
    Notice::Status("catching up with the cluster and checking the servers").send();
    life.started().await;
    Notice::Ready.send();
    let Some(timeout) = systemd::watchdog_timeout() else {
        std::future::pending().await
    };
    loop {
        dataplane.ping_workers().await;
        Notice::Alive.send();
        // Repeat well within the timeout: in a restart, systemd ignores the new process until the
        // old process has named it.
        tokio::time::sleep(timeout / 4).await;
    }
}
