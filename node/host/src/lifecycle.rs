//! The stage of this process, such as starting, serving or draining. Health checks, metrics and
//! gRPC read the stage.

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
    /// Running work finishes, and load balancers should send new clients elsewhere.
    Draining,
    /// Running work finishes, while a new process serves on the same ports.
    HandedOver,
    /// The process is about to end.
    Stopping,
}

/// An operator's command to the process, other than shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessCommand {
    /// Close the traffic listeners.
    Pause,
    /// Close the traffic listeners, and end all sessions.
    Stop,
    /// Accept clients again after a pause.
    Resume,
    /// Acts like `Resume`, but has a different error message.
    Start,
    /// Hand over to a new process.
    Restart,
    /// Like `Restart`, but with the running build and bootstrap settings. The node gives this
    /// command itself, so it must not put a waiting upgrade or edit into force.
    Recover,
}

/// A command, and the channel for its answer.
type Order = (ProcessCommand, oneshot::Sender<Result<(), String>>);

/// The shared stage of this process, with the requests to change the stage.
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
    /// Begins in [`Stage::Starting`].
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

    /// The current stage.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Advances to `stage`. The only step back is from `Paused` to `Serving`.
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

    /// Queues `command` at once. The future gives the answer.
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

    /// Takes the receiver of commands; `None` after the first call.
    pub fn commands(&self) -> Option<mpsc::Receiver<Order>> {
        self.inbox.lock().take()
    }

    /// Requests an orderly shutdown, as SIGTERM does. A second request cuts the drain short.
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

    /// Limits each wait of the drain to `most`.
    pub fn cut_waits(&self, most: Duration) {
        *self.longest_wait.lock() = Some(most);
    }

    /// The limit given to [`Self::cut_waits`].
    pub fn longest_wait(&self) -> Option<Duration> {
        *self.longest_wait.lock()
    }

    /// Subscribes to the number of shutdown requests.
    pub fn shutdown_requests(&self) -> watch::Receiver<u32> {
        self.shutdown.subscribe()
    }

    /// Seconds since the start.
    pub fn uptime_seconds(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// The start time in seconds since 1970.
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
