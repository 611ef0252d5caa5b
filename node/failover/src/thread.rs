//! Runs an operator's check on a thread of its own, so that a slow server delays no failover.

use quorumsql_dataplane::DataPlane;
use quorumsql_servers::probe::ProbeConnector;
use tokio::sync::oneshot;

/// Why a check has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ThreadError {
    #[error(transparent)]
    Start(#[from] std::io::Error),
    #[error("the check has failed; see the log of this node, and the leader's")]
    Panicked,
}

/// Returns the result of `work`. Dropping the future ends the thread, and closes its connections.
pub(crate) async fn on_own_thread<F>(
    dataplane: &DataPlane,
    work: impl FnOnce(ProbeConnector) -> F + Send + 'static,
) -> Result<F::Output, ThreadError>
where
    F: Future<Output: Send + 'static> + 'static,
{
    let thread = dataplane.start_executor()?;
    let (answer, answered) = oneshot::channel();
    thread.spawn(move |connector| async move { drop(answer.send(work(connector).await)) });
    answered.await.map_err(|_| ThreadError::Panicked)
}
