//! The tokio runtime of consensus. A separate thread keeps a data plane that uses every core from
//! delaying a leader's heartbeats.

use tokio::runtime::{Builder, Runtime};

use crate::error::StartError;

pub(crate) fn own_runtime() -> Result<Runtime, StartError> {
    // A single thread is enough: the log, the proposer, blocking reads and apply run on other
    // threads. A second thread would wake at every heartbeat, and cost a third of an idle node's
    // wake-ups and CPU.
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
