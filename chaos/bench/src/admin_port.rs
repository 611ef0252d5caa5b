//! An admin connection that outlasts errors and restarts.

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use parking_lot::Mutex;
use quorumsql_harness::admin;

/// The admin port of one node.
pub(crate) struct AdminPort {
    pub(crate) host: String,
    idle: Mutex<Option<Conn>>,
}

impl AdminPort {
    pub(crate) fn new(host: String) -> Self {
        Self {
            host,
            idle: Mutex::default(),
        }
    }

    /// Returns the statement's first row. After an error, the next call logs in anew.
    pub(crate) async fn ask<T: FromRow + Send + 'static>(
        &self,
        sql: &str,
    ) -> anyhow::Result<Option<T>> {
        let idle = self.idle.lock().take();
        let mut connection = match idle {
            Some(connection) => connection,
            None => admin::connect(&self.host).await?,
        };
        let row = connection.query_first(sql).await?;
        *self.idle.lock() = Some(connection);
        Ok(row)
    }
}
