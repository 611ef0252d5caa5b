//! A database server of any product.

use super::{MariaDb, Mysql9, Postgres};
use crate::client::Protocol;

/// The server of a test that runs the same cases on several products.
#[derive(Debug)]
pub enum Server {
    /// Speaks the MySQL protocol.
    MariaDb(MariaDb),
    /// Speaks the MySQL protocol.
    Mysql9(Mysql9),
    /// Speaks the PostgreSQL protocol.
    Postgres(Postgres),
}

impl Server {
    /// The port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            Self::MariaDb(server) => server.port,
            Self::Mysql9(server) => server.port,
            Self::Postgres(server) => server.port,
        }
    }

    /// The protocol that the server speaks.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        match self {
            Self::MariaDb(_) | Self::Mysql9(_) => Protocol::Mysql,
            Self::Postgres(_) => Protocol::Pgsql,
        }
    }

    /// Runs statements as the superuser in the database `demo`, and returns their trimmed output.
    pub fn root(&self, sql: &str) -> String {
        let output = match self {
            Self::MariaDb(server) => server.root(&format!("USE demo; {sql}")),
            Self::Mysql9(server) => server.root(&format!("USE demo; {sql}")),
            Self::Postgres(server) => server.root("demo", sql),
        };
        output.trim().to_owned()
    }
}
