//! Keeps the unchanged copy of a write away from servers that also get the original.
//!
//! Hostgroups and addresses do not show that, so both servers are asked. Every replica is excluded,
//! because a replica does not know where the source of its source gets its writes.

use std::net::IpAddr;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, Server, ServerAddress};
use quorumsql_observe::mirror::CopyError;
use quorumsql_servers::pool::{ConnectError, Dialect, PoolKey};
use quorumsql_servers::probe::{Identity, ProbeConnector, ProbedServer, Replication};
use quorumsql_wire::sql::StatementClass;
use tokio::sync::Mutex;

use super::connections::Connection;
use super::{Job, Request};
use crate::session::parts::SessionDialect as _;
use crate::worker::WorkerContext;

/// The time limit for one server to report its identity, including the logins.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// How long a finding is used.
const MAX_AGE: Duration = Duration::from_secs(3);
/// The most findings that a worker keeps.
const MAX_FINDINGS: usize = 1024;

/// How a copy's server is related to the original's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Relation {
    Independent,
    /// The same server, another member of its cluster, or its source.
    SameData,
    Standby,
    Replica,
    Unknown,
}

#[derive(PartialEq)]
struct FindingKey {
    original: ServerAddress,
    target: ServerAddress,
    /// A host name may move to another machine.
    target_ip: Option<IpAddr>,
    account: PoolKey,
    /// Servers are asked again after a LOAD.
    revision: u64,
}

struct Finding {
    key: FindingKey,
    tick: u64,
    relation: Result<Relation, String>,
}

/// One worker's recent findings. The lock is held while servers are asked, so only one copy asks.
#[derive(Default)]
pub(super) struct WriteGuard(Mutex<Vec<Finding>>);

impl WriteGuard {
    /// Checks that the copy may run on this connection.
    pub(super) async fn check<R: Request>(
        &self,
        ctx: &WorkerContext,
        job: &Job<R>,
        connection: &mut Connection<R>,
    ) -> Result<(), CopyError> {
        if !job.plan.repeats_write {
            return Ok(());
        }
        let relation = if is_in_domain::<R>(ctx, &job.client.server, &connection.server) {
            Relation::SameData
        } else {
            self.find(ctx, job, connection).await?
        };
        let reason = match relation {
            Relation::Independent => return Ok(()),
            // In a read, only a function could write, and on a standby the write would fail.
            Relation::Standby if job.facts.class == StatementClass::Read => return Ok(()),
            Relation::SameData => "has the data of the original's server",
            Relation::Standby | Relation::Replica => "is a replica",
            Relation::Unknown => {
                "may be a replica: the monitor's account cannot read its replica status"
            }
        };
        let target = &connection.server.address;
        Err(CopyError::Skipped(format!(
            "a write is not copied, because {target} {reason}"
        )))
    }

    async fn find<R: Request>(
        &self,
        ctx: &WorkerContext,
        job: &Job<R>,
        connection: &mut Connection<R>,
    ) -> Result<Relation, String> {
        let key = FindingKey {
            original: job.client.server.address.clone(),
            target: connection.server.address.clone(),
            target_ip: R::Dialect::link(&mut connection.backend).peer_addr().ip(),
            account: job.client.account.key.clone(),
            revision: ctx.config().revision,
        };
        let mut findings = self.0.lock().await;
        findings.retain(|finding| ctx.ticker().since(finding.tick) < MAX_AGE);
        if let Some(finding) = findings.iter().find(|finding| finding.key == key) {
            return finding.relation.clone();
        }
        let ask = async |server: &Server| {
            let asking = ctx
                .ticker()
                .guard(ASK_LIMIT, Box::pin(identify(ctx, job, server)));
            let answer = asking.await.unwrap_or(Err(ConnectError::Timeout));
            answer.map_err(|error| format!("cannot identify {}: {error}", server.address))
        };
        let asked = async {
            let target = ask(&connection.server).await?;
            let original = ask(&job.client.server).await?;
            Ok(relation(&original, &target, &key.account.parts().database))
        };
        let relation = asked.await;
        findings.truncate(MAX_FINDINGS - 1);
        findings.push(Finding {
            key,
            tick: ctx.ticker().now(),
            relation: relation.clone(),
        });
        relation
    }
}

/// Whether the configuration has `target` as the original's server, or in that server's domain.
fn is_in_domain<R: Request>(ctx: &WorkerContext, original: &Server, target: &Server) -> bool {
    let config = ctx.config();
    let candidates = ctx.candidates();
    let pairs = &config.side(R::Dialect::PROTOCOL).pairs;
    let mut members = (pairs.of(original.hostgroup).into_iter())
        .flat_map(|pair| [pair.writer, pair.reader])
        .flat_map(|hostgroup| candidates.of(R::Dialect::PROTOCOL, hostgroup));
    original.address == target.address
        || members.any(|member| member.server.address == target.address)
}

/// Asks a server for its identity: as the client, whom both servers know, and as the monitor for
/// values that the client may not see.
async fn identify<R: Request>(
    ctx: &WorkerContext,
    job: &Job<R>,
    server: &Server,
) -> Result<Identity, ConnectError> {
    let connector = ProbeConnector::of_worker(ctx);
    let server = ProbedServer::of(R::Dialect::PROTOCOL, server);
    let client = R::Dialect::catalog_login(&job.client.account);
    let account = ProbeAccount {
        user: client.user,
        password: client.password,
        database: job.client.account.key.parts().database.clone(),
    };
    let login = connector.connect_with(&server, &account, client.proof.as_ref());
    let identity = login.await?.identify().await?;
    if identity.replication == Replication::Unknown
        && let Some(monitor) = &ctx.config().side(server.protocol).monitor
        && let Ok(mut connection) = connector.connect(&server, monitor).await
    {
        return connection.identify().await;
    }
    Ok(identity)
}

fn relation(original: &Identity, target: &Identity, database: &str) -> Relation {
    let is_source = original.replication == Replication::Replica && original.is_replica_of(target);
    match target.replication {
        Replication::Standby => Relation::Standby,
        _ if target.is_peer_of(original) || is_source => Relation::SameData,
        _ if target.subscribers.iter().any(|name| name == database) => Relation::Replica,
        Replication::Replica => Relation::Replica,
        Replication::Unknown => Relation::Unknown,
        Replication::Primary => Relation::Independent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_with_data_of_its_own_is_independent() {
        let original = Identity {
            server: 1,
            cluster: Some("galera".into()),
            replication: Replication::Replica,
            id: Some("1".into()),
            sources: vec!["7".into()],
            ..Identity::default()
        };
        let of_clone = |change: fn(&mut Identity)| {
            let mut clone = Identity {
                server: 2,
                id: original.id.clone(),
                ..Identity::default()
            };
            change(&mut clone);
            relation(&original, &clone, "shop")
        };
        assert_eq!(of_clone(|_| ()), Relation::Independent);
        assert_eq!(of_clone(|it| it.server = 1), Relation::SameData);
        assert_eq!(
            of_clone(|it| (it.server, it.id) = (1, Some("2".into()))),
            Relation::Independent
        );
        assert_eq!(
            of_clone(|it| it.cluster = Some("galera".into())),
            Relation::SameData
        );
        assert_eq!(of_clone(|it| it.id = Some("7".into())), Relation::SameData);
        assert_eq!(
            of_clone(|it| it.subscribers.push("shop".into())),
            Relation::Replica
        );
        assert_eq!(
            of_clone(|it| it.subscribers.push("blog".into())),
            Relation::Independent
        );
        assert_eq!(
            of_clone(|it| it.replication = Replication::Unknown),
            Relation::Unknown
        );
    }
}
