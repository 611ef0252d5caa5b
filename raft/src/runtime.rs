//! The tokio runtime of consensus. It has its own thread, so that a data plane that uses every core
//! cannot delay a leader's heartbeats.

use tokio::runtime::{Builder, Runtime};

use crate::error::StartError;

pub(crate) fn own_runtime() -> Result<Runtime, StartError> {
    // One thread is enough, because the log, the proposer, blocking reads and apply have their own.
    // A second one would wake at every heartbeat, for a third of an idle node's wake-ups and CPU.
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("consensus")
        .enable_all()
        .build();
    runtime.map_err(|e| StartError::Consensus(format!("threads: {e}")))
}

/// Runs a command such as `init` or `join` on a new runtime of this kind.
pub(crate) async fn on_own_runtime<T: Send + 'static>(
    work: impl Future<Output = Result<T, StartError>> + Send + 'static,
) -> Result<T, StartError> {
    let runtime = own_runtime()?;
    let result = runtime.spawn(work).await;
    runtime.shutdown_background();
    result.unwrap_or_else(|_| Err(StartError::Consensus("panicked".into())))
}
