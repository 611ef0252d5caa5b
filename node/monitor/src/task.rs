//! A task that ends when its handle is dropped.

use std::future::Future;

use futures::future::{AbortHandle, Abortable, FutureExt as _, abortable};
use quorumsql_servers::probe::{ProbeConnector, Prober};

/// Aborts its task when dropped. A panic in the task stays in the task.
#[derive(Debug)]
pub(super) struct AbortOnDrop(AbortHandle);

impl AbortOnDrop {
    pub(super) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let (work, handle) = abortable(work);
        quorumsql_tasks::spawn(work);
        Self(handle)
    }

    /// Spawns `work` on the thread that owns the monitor's sockets.
    pub(super) fn spawn_on<F: Future<Output = ()> + 'static>(
        prober: &Prober,
        work: impl FnOnce(ProbeConnector) -> F + Send + 'static,
    ) -> Self {
        let (handle, registration) = AbortHandle::new_pair();
        prober.spawn(|connector| Abortable::new(work(connector), registration).map(drop));
        Self(handle)
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
