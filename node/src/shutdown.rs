//! Handles signals, and drains the node before it stops.

use std::time::Duration;

use quorumsql_dataplane::DataPlane;
use quorumsql_host::config::DrainSection;
use quorumsql_host::lifecycle::{Lifecycle, ProcessCommand, Stage};
use quorumsql_host::telemetry::Telemetry;
use quorumsql_runtime::tls::Certificates;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// After SIGINT, no wait of the drain is longer than this.
const INTERRUPTED_WAIT: Duration = Duration::from_secs(5);
/// The time that sessions get to cancel their statements on servers.
const CUT_WAIT: Duration = Duration::from_secs(2);
/// The time for the steps after the waits of `[drain]`: cutting sessions, stopping consensus and
/// sending the last spans.
const AFTER_DRAIN: Duration = Duration::from_secs(15);

/// Turns signals into requests to stop. Installed early, so that a signal during the start is not lost.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    reopen: Signal,
    restart: Signal,
    hangup: Signal,
}

impl Signals {
    pub(crate) fn install() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            reopen: signal(SignalKind::user_defined1())?,
            restart: signal(SignalKind::user_defined2())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for a signal that ends the process, while there is nothing to drain yet.
    pub(crate) async fn any_stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.quit.recv() => {}
        }
    }

    /// Handles signals for as long as the process runs.
    pub(crate) async fn follow(
        mut self,
        life: &Lifecycle,
        telemetry: &Telemetry,
        certificates: &Certificates,
    ) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => life.request_shutdown(),
                _ = self.interrupt.recv() => {
                    life.cut_waits(INTERRUPTED_WAIT);
                    life.request_shutdown();
                }
                _ = self.quit.recv() => {
                    tracing::info!("SIGQUIT: exit without drain");
                    std::process::exit(0);
                }
                _ = self.reopen.recv() => {
                    telemetry.reopen();
                    certificates.key_log().reopen();
                }
                // The service logs a refusal.
                _ = self.restart.recv() => drop(life.carry_out(ProcessCommand::Restart)),
                _ = self.hangup.recv() => {
                    tracing::info!("SIGHUP: TLS files are read again; the file of --config is read at start only");
                    // `reload` logs an error, and the former files stay in use.
                    let _ = certificates.reload();
                }
            }
        }
    }
}

/// How long a node may take from SIGTERM to its end.
pub(crate) fn grace_period(limits: &DrainSection) -> Duration {
    *limits.initial_wait + *limits.idle_spread + *limits.transactions + AFTER_DRAIN
}

/// Drains the data plane. A second request to stop ends every wait.
pub(crate) async fn drain(limits: &DrainSection, life: &Lifecycle, dataplane: &DataPlane) {
    life.enter(Stage::Draining);
    let mut requests = life.shutdown_requests();
    let first = *requests.borrow_and_update();
    let most = life.longest_wait();
    let limit = |wait: Duration| most.map_or(wait, |most| wait.min(most));
    let sessions = |stats: quorumsql_observe::stats::Stats| {
        stats
            .sessions
            .iter()
            .map(|side| side.connected)
            .sum::<u64>()
    };
    tracing::info!(sessions = sessions(dataplane.stats()), "node drains");
    // Wait even without sessions, because load balancers need time to notice.
    let announced = tokio::time::sleep(limit(*limits.initial_wait));
    let drained = async {
        announced.await;
        tokio::task::block_in_place(|| dataplane.begin_drain_over(limit(*limits.idle_spread)));
        let left = dataplane
            .drained(limit(*limits.idle_spread) + limit(*limits.transactions))
            .await;
        if left > 0 {
            tracing::warn!(left, "sessions did not end in time and are cut");
            dataplane.kill_sessions().await;
            dataplane.drained(CUT_WAIT).await;
        }
    };
    tokio::select! {
        () = drained => {}
        () = hurried(&mut requests, first) => tracing::info!("asked again: the drain is cut short"),
    }
}

async fn hurried(requests: &mut watch::Receiver<u32>, first: u32) {
    if requests
        .wait_for(|count| *count > first.max(1))
        .await
        .is_err()
    {
        std::future::pending::<()>().await;
    }
}
