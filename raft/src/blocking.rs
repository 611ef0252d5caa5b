//! Runs file and SQLite work off the thread that answers peers.

use std::io;

/// Runs `work` on a thread that may block. Fails if `work` panicked or the runtime has ended.
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    #[cfg(test)]
    if let Some(pause) = crate::tests::sim::blocking_pause() {
        // The simulation has one thread and its own clock.
        tokio::time::sleep(pause).await;
        return Ok(work());
    }
    quorumsql_tasks::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
}
