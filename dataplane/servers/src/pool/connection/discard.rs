//! Discards the answers of reads that run again on another connection.

use std::pin::pin;
use std::time::Duration;

use quorumsql_io::driver;

use crate::pool::{Dialect, PooledConnection};

impl<D: Dialect> PooledConnection<D> {
    /// Takes the connection from its session. In the background, `skip` reads the answers and says
    /// whether the connection may return to the pool. If that takes longer than `limit`, `stop` ends
    /// the reads on the server.
    pub fn discard_answers(
        mut self,
        limit: Duration,
        skip: impl AsyncFnOnce(&mut Self) -> bool + 'static,
        stop: impl FnOnce(&Self) + 'static,
    ) {
        self.detach();
        let ticker = self.pool.worker.ticker().clone();
        driver::spawn(async move {
            let is_clean = {
                let skipping = pin!(skip(&mut self));
                ticker.guard(limit, skipping).await
            };
            match is_clean {
                Ok(true) => self.release(),
                Ok(false) => {}
                Err(_) => stop(&self),
            }
        });
    }
}
