//! `max_transaction_time`. A sweep each second finds old transactions, so no statement arms a timer
//! for them.

use quorumsql_config::Protocol;

use super::WorkerContext;
use super::session::{SessionEntry, Signal};

impl WorkerContext {
    /// Kills the sessions whose transactions are too old, whether they are idle or not.
    pub(super) fn end_long_transactions(&self) {
        let config = self.config();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let limit = config.variables(protocol).max_transaction_time;
            let look = |entry: &SessionEntry| {
                let age = self.ticker().since(entry.transaction_began.get());
                if entry.holder().row() == 0
                    || age <= limit
                    || !entry.view.summary().in_transaction
                    || entry.is_overdue.replace(true)
                {
                    return;
                }
                let origin = entry.origin();
                tracing::warn!(
                    session = entry.id(),
                    user = origin.as_ref().map(|origin| &*origin.user),
                    "Killing client connection {} because of (possible) transaction running for {}ms",
                    entry.view.client.get(),
                    age.as_millis()
                );
                self.stats(protocol).long_transactions.add(1);
                entry.signal(Signal::Kill);
            };
            self.sessions().each_active(protocol, look);
        }
    }
}
