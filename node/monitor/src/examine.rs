//! Runs the role check once on the caller's connection, so that `ctl setup` sees a server as the
//! monitor will.

use quorumsql_config::Protocol;
use quorumsql_runtime::RoleCheck;
use quorumsql_servers::probe::ProbeConnection;
use quorumsql_topology::ServerFacts;
use tokio::time::Instant;

use super::check::CheckAnswer;
use super::querier::{Abandoned, Querier};
use super::{galera, group, mysql, pgsql};

/// The result of one role check.
pub struct Examination {
    /// The answer to the role check.
    pub facts: ServerFacts,
    /// An identity that is unique to the server; `None` if the server does not tell.
    pub machine: Option<String>,
}

/// Why a role check gave no facts.
#[derive(Debug, thiserror::Error)]
pub enum ExaminationError {
    /// The statement has failed, with this error of the server or the network.
    #[error("{0}")]
    Failed(String),
    /// The answer is not that of a role check.
    #[error("the role check gave no role")]
    NoRole,
}

/// Checks a server once. The caller enforces `deadline`.
///
/// # Errors
/// Why the role check failed.
pub async fn examine(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    check: RoleCheck,
    channels: &[String],
    deadline: Instant,
) -> Result<Examination, ExaminationError> {
    let server = &mut Querier {
        protocol,
        connection,
        abandoned: &mut Abandoned::new(),
        machine: None,
        synchrony: None,
    };
    let role = match (protocol, check) {
        (Protocol::Pgsql, _) => pgsql::Recovery::default().role(server).await,
        (Protocol::Mysql, RoleCheck::ReadOnly(flags)) => {
            let mut replication = mysql::Replication::default();
            replication.role(server, flags, channels, deadline).await
        }
        (Protocol::Mysql, RoleCheck::Galera) => galera::role(server).await,
        (Protocol::Mysql, RoleCheck::Group) => group::role(server).await,
    };
    let CheckAnswer::Role(facts, _) =
        role.map_err(|failure| ExaminationError::Failed(failure.text))?
    else {
        return Err(ExaminationError::NoRole);
    };
    Ok(Examination {
        facts,
        machine: server.machine.take(),
    })
}
