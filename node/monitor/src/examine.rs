//! The role and lag checks, run once on a connection of the caller's. `ctl setup` thereby sees a
//! server as the monitor will.

use quorumsql_config::Protocol;
use quorumsql_runtime::{MonitorSettings, RoleCheck};
use quorumsql_servers::probe::ProbeConnection;
use quorumsql_topology::ServerFacts;
use tokio::time::Instant;

use super::check::CheckAnswer;
use super::querier::{Abandoned, Querier};
use super::{galera, group, mysql, pgsql};

/// What one round of checks has found.
pub struct Examination {
    /// The answer to the role check.
    pub facts: ServerFacts,
    /// Equal only for the same server; `None` = the server does not say.
    pub machine: Option<String>,
    /// Replication lag in seconds; `None` = unknown, or the server is a member of a group.
    pub lag: Option<u64>,
}

/// Checks a server once. The caller enforces `deadline`.
///
/// # Errors
/// Why the role check failed.
pub async fn examine(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    check: RoleCheck,
    settings: &MonitorSettings,
    deadline: Instant,
) -> Result<Examination, String> {
    let server = &mut Querier {
        protocol,
        connection,
        abandoned: &mut Abandoned::new(),
        machine: None,
    };
    let (role, lag) = match (protocol, check) {
        (Protocol::Pgsql, _) => {
            let mut recovery = pgsql::Recovery::default();
            (recovery.role(server).await, recovery.lag(server).await.ok())
        }
        (Protocol::Mysql, RoleCheck::ReadOnly(flags)) => {
            let mut replication = mysql::Replication::default();
            let role = replication.role(server, flags, &settings.channels, deadline);
            (role.await, replication.lag(server, settings).await.ok())
        }
        (Protocol::Mysql, RoleCheck::Galera) => (galera::role(server).await, None),
        (Protocol::Mysql, RoleCheck::Group) => (group::role(server).await, None),
    };
    let CheckAnswer::Role(facts, _) = role.map_err(|failure| failure.text)? else {
        return Err("the role check gave no role".into());
    };
    Ok(Examination {
        facts,
        machine: server.machine.take(),
        lag: match lag {
            Some(CheckAnswer::Lag(lag)) => lag,
            _ => None,
        },
    })
}
