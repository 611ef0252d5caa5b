//! The tokio runtime of consensus. A separate thread keeps a data plane that uses every core from
//! delaying a leader's heartbeats.

use quorumsql_tasks::boxed;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::StartError;

/// Ends its threads without waiting when it is dropped. A plain runtime would panic if that happens
/// in a task, as when a signal ends the start of a node.
pub(crate) struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    /// Runs `last_work`, and then blocks until all threads have ended, such as one that applies an entry.
    pub(crate) fn finish(mut self, last_work: impl Future<Output = ()>) {
        if let Some(runtime) = self.0.take() {
            runtime.block_on(last_work);
        }
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) fn own_runtime() -> Result<(OwnRuntime, Handle), StartError> {
    // A single thread is enough: the log, the proposer, blocking reads and apply run on other
    // threads. A second thread would wake at every heartbeat, and cost a third of an idle node's
    // wake-ups and CPU.
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("consensus")
        .enable_all()
        .build()
        .map_err(|e| StartError::Consensus(format!("threads: {e}")))?;
    let handle = runtime.handle().clone();
    Ok((OwnRuntime(Some(runtime)), handle))
}

/// Runs a command such as `init` or `join` on a new runtime of this kind.
pub(crate) async fn on_own_runtime<T: Send + 'static>(
    work: impl Future<Output = Result<T, StartError>> + Send + 'static,
) -> Result<T, StartError> {
    let (_runtime, handle) = own_runtime()?;
    let result = handle.spawn(boxed(work)).await;
    result.unwrap_or_else(|_| Err(StartError::Consensus("panicked".into())))
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_that_is_given_up_ends_without_a_panic() {
        let (started, has_started) = oneshot::channel();
        let task = tokio::spawn(on_own_runtime::<()>(async {
            started.send(()).unwrap();
            std::future::pending().await
        }));
        has_started.await.unwrap();
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
    }
}
