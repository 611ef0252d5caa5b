//! What this process is doing with its life: starting, serving, draining. Read by health checks, metrics and gRPC.

use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

/// The stages, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// Traffic listeners are not open yet, or a server of a pair has not been probed.
    Starting,
    /// In service.
    Serving,
    /// An operator has closed the traffic listeners.
    Paused,
    /// Finishing what runs; load balancers shall go elsewhere.
    Draining,
    /// Finishing what runs, while a new process serves on the same ports.
    HandedOver,
    /// Stopping now.
    Stopping,
}

/// What an operator can tell a process besides to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessCommand {
    /// Close the traffic listeners.
    Pause,
    /// As `Pause`, and end all sessions.
    Stop,
    /// Takes clients again after a pause.
    Resume,
    /// The same as `Resume`, but for the words of its refusal.
    Start,
    /// Hand over to a new process.
    Restart,
}

/// A command, and where its answer goes.
type Order = (ProcessCommand, oneshot::Sender<Result<(), String>>);

/// The stage of this process, for all who ask.
#[derive(Debug)]
pub struct Lifecycle {
    stage: watch::Sender<Stage>,
    started: Instant,
    started_at: SystemTime,
    shutdown: watch::Sender<u32>,
    longest_wait: Mutex<Option<Duration>>,
    failure: Mutex<Option<String>>,
    orders: mpsc::Sender<Order>,
    inbox: Mutex<Option<mpsc::Receiver<Order>>>,
}

impl Default for Lifecycle {
    fn default() -> Self {
        Self::new()
    }
}

impl Lifecycle {
    /// At the start of the process.
    pub fn new() -> Self {
        let (orders, inbox) = mpsc::channel(4);
        Self {
            orders,
            inbox: Mutex::new(Some(inbox)),
            stage: watch::Sender::new(Stage::Starting),
            started: Instant::now(),
            started_at: SystemTime::now(),
            shutdown: watch::Sender::new(0),
            longest_wait: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Where it is.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Goes on to `stage`; never back, but from a pause.
    pub fn enter(&self, stage: Stage) {
        self.stage.send_if_modified(|current| {
            let forward = stage > *current || (*current, stage) == (Stage::Paused, Stage::Serving);
            if forward {
                *current = stage;
            }
            forward
        });
    }

    /// Waits for the end of the start.
    pub async fn started(&self) {
        let mut stages = self.stage.subscribe();
        drop(stages.wait_for(|stage| *stage > Stage::Starting).await);
    }

    /// Waits until another process has the ports.
    pub async fn handed_over(&self) {
        drop(
            self.stage
                .subscribe()
                .wait_for(|stage| *stage == Stage::HandedOver)
                .await,
        );
    }

    /// Queues `command` at once; the future has its answer.
    pub fn carry_out(
        &self,
        command: ProcessCommand,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let (answer, answered) = oneshot::channel();
        drop(self.orders.try_send((command, answer)));
        async {
            answered
                .await
                .unwrap_or_else(|_| Err("this node is restarting or shutting down".into()))
        }
    }

    /// The commands, for the one who carries them out.
    pub fn commands(&self) -> Option<mpsc::Receiver<Order>> {
        self.inbox.lock().take()
    }

    /// Asks for an orderly end, as SIGTERM does; asking again hurries it.
    pub fn request_shutdown(&self) {
        self.shutdown.send_modify(|count| *count += 1);
    }

    /// Ends the process without a drain, and with `reason` as its error.
    pub fn fail(&self, reason: String) {
        *self.failure.lock() = Some(reason);
        self.cut_waits(Duration::ZERO);
        self.request_shutdown();
    }

    /// The reason given to [`Self::fail`].
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// No wait of the drain is to be longer than `most`.
    pub fn cut_waits(&self, most: Duration) {
        *self.longest_wait.lock() = Some(most);
    }

    /// What [`Self::cut_waits`] said.
    pub fn longest_wait(&self) -> Option<Duration> {
        *self.longest_wait.lock()
    }

    /// Follows the number of requests to stop.
    pub fn shutdown_requests(&self) -> watch::Receiver<u32> {
        self.shutdown.subscribe()
    }

    /// Seconds since the start.
    pub fn uptime_seconds(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// Wall clock of the start, seconds since 1970.
    pub fn started_at_seconds(&self) -> u64 {
        self.started_at
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_never_goes_back() {
        let life = Lifecycle::new();
        life.enter(Stage::Draining);
        life.enter(Stage::Serving);
        assert_eq!(life.stage(), Stage::Draining);
    }
}
