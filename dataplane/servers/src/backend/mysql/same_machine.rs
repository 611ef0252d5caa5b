//! A second connection to the machine of an open one.
//!
//! A thread id is valid on one machine. Behind a load balancer or a name that has moved, a `KILL`
//! on just any new connection would end the statement of another client.

use std::net::IpAddr;

use quorumsql_config::Server;
use quorumsql_descriptors::Share;

use super::{Backend, Mysql, ServerLogin, login};
use crate::machine::Machine;
use crate::pool::{ConnectError, Dialect as _, PoolKey, WorkerResources};

/// Most logins in search of one machine. A load balancer that takes 16 machines in turn, or 4 at
/// random, almost always gets there.
const MAX_LOGINS: usize = 32;

/// The way to the machine that a connection has reached.
#[derive(Debug)]
pub struct SameMachine {
    server: Server,
    ip: Option<IpAddr>,
    machine: Option<Machine>,
}

impl SameMachine {
    /// The way to the machine that `connection` has reached at the address of `server`.
    pub fn of(server: Server, connection: &Backend) -> Self {
        Self {
            server,
            ip: connection.link.peer_addr().ip(),
            machine: connection.state.machine,
        }
    }

    /// Whether `other` is a connection to this machine.
    pub fn is_reached_by(&self, other: &Backend) -> bool {
        other.link.peer_addr().ip() == self.ip
            && other.state.machine.map(Machine::server) == self.machine.map(Machine::server)
    }

    /// Logs in until a connection reaches the machine. The caller sets the deadline.
    pub async fn connect(
        &self,
        worker: &WorkerResources,
        key: &PoolKey,
        login: &ServerLogin,
    ) -> Result<Backend, ConnectError> {
        for _ in 0..MAX_LOGINS {
            let way = (&self.server, self.ip, Share::Brief);
            let mut other = login::connect(worker, way, key, login).await?;
            if self.is_reached_by(&other) {
                return Ok(other);
            }
            other.link.send_bytes(Mysql::quit_message());
        }
        Err(ConnectError::Unusable(format!(
            "{MAX_LOGINS} logins to {} have all reached other machines",
            self.server.address
        )))
    }
}
