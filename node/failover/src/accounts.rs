//! The accounts with which the leader's work logs in to a domain's servers.

use std::sync::Arc;

use quorumsql_config::ServerAddress;
use quorumsql_readiness::Users;
use quorumsql_replication::{ExecutorError, Login, Logins};
use quorumsql_runtime::Effective;
use quorumsql_servers::probe::ProbedServer;
use quorumsql_topology::{Domain, DomainId};

use crate::local::LocalNode;

/// The executor's login for `server`.
pub(crate) fn login(
    effective: &Effective,
    id: DomainId,
    server: &ServerAddress,
) -> Result<Login, ExecutorError> {
    let account = effective.executor_account(id.protocol);
    let account = account.ok_or(ExecutorError::NoAccount(id.protocol_name()))?;
    let server = ProbedServer {
        protocol: id.protocol,
        address: server.clone(),
        tls: effective.tls_in_use(id.protocol, server),
    };
    Ok(Login::new(server, account, effective.committed.domain(id)))
}

/// The executor's logins under one configuration.
pub(crate) fn logins(effective: Arc<Effective>, id: DomainId) -> Box<Logins<'static>> {
    Box::new(move |server| login(&effective, id, server))
}

/// The accounts with which clients can write to `domain`.
pub(crate) fn users(node: &LocalNode, domain: &Domain) -> Users {
    let protocol = domain.id.protocol;
    Users::of(
        domain,
        node.dataplane.config().side(protocol),
        &node.runtime.effective().committed.side(protocol).rules.rows,
    )
}
