//! Tells the catalogs of all nodes that a client's DDL has changed stored code.
//!
//! The client hears of its commit only afterwards, so whatever it does next is judged by the new
//! code, on any node.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use quorumsql_servers::sharing::Notice;

use super::WorkerContext;

/// The longest wait, in case this node's own consensus thread hangs. The wait for each other node is
/// shorter.
const LIMIT: Duration = Duration::from_secs(1);

/// Completes when the other nodes have taken a notice. The notice travels even if this is dropped.
pub type Delivery = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Sends an encoded [`Notice`] to all other nodes, if there are any.
pub type RemoteNotify = Box<dyn Fn(String) -> Option<Delivery> + Send + Sync>;

impl WorkerContext {
    /// Applies `notice` to this node's catalogs, and sends it to the other nodes, if there are any.
    #[cold]
    pub(crate) fn announce(&self, notice: &Notice) -> Option<Delivery> {
        let shared = self.shared();
        shared.databases.note_ddl(notice);
        shared.other_catalogs.get()?(notice.encode())
    }

    /// Waits for a `delivery`, for a limited time.
    pub(crate) async fn await_delivery(&self, delivery: Delivery) {
        let _is_late = self.ticker().guard(LIMIT, delivery).await;
    }
}
