//! A member's side of cluster formation: tells empty seeds about the cluster, and issues join tokens.

use std::{io, sync::Arc, time::Duration};

use quorumsql_store::command::{
    Channel, Op, Origin, Outcome, ReadLevel, Request, RequestId, now_ms, random_id,
};
use quorumsql_store::members::MemberRole;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::exchange::{self, Answer, Invitation, Question, SeedState};
use crate::{core::Core, membership::JoinToken, network::roster::Rows};

/// The time limit of each read barrier and write.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The token's lifetime. The token is used at once, but the leader's clock may differ.
const TOKEN_TTL_MS: u64 = 10 * 60_000;

/// Answers one question of a node that has shown the secret.
pub(crate) async fn answer_as_member(
    core: Arc<Core>,
    stream: TlsStream<TcpStream>,
) -> io::Result<()> {
    let answer = |question| async move {
        match question {
            Question::State => Answer::State {
                address: core.options.advertise.clone(),
                state: SeedState::Member {
                    cluster_id: core.identity.cluster_id.clone(),
                },
            },
            Question::Invitation { name, address } => invite(&core, &name, &address)
                .await
                .map_or_else(Answer::Refused, Answer::Invited),
        }
    };
    tokio::time::timeout(exchange::TIMEOUT, exchange::serve(stream, answer)).await?
}

async fn invite(core: &Core, name: &str, address: &str) -> Result<Invitation, String> {
    // The message is constant, so that the waiting node logs the message only once.
    core.barrier(ReadLevel::Linearizable, STEP_TIMEOUT)
        .await
        .map_err(|_| "its cluster has no quorum (docs/operate/backup.md#lost-majority, if that is for good)")?;
    let rows = core.refresh_roster().map_err(|e| e.to_string())?;
    let replaces = match former_selves(&rows, name, address)?[..] {
        [] => None,
        [old] => Some(old),
        // The node has lost a second disk before its first replacement was complete.
        [old, .., successor] => {
            let membership = core.metrics().membership_config;
            if membership.voter_ids().any(|voter| voter == successor) {
                return Err(format!("node {successor} is still replacing node {old}"));
            }
            let removal = Op::RemoveNode {
                node_id: successor,
                force: false,
            };
            submit(core, removal).await?;
            Some(old)
        }
    };
    let token =
        JoinToken::new(&core.identity.cluster_id, core.voters_keys()).map_err(|e| e.to_string())?;
    let grant = Op::JoinToken {
        sha256: token.secret_sha256(),
        role: replaces
            .and_then(|old| rows.get(&old))
            .map_or(MemberRole::Voter, |row| {
                MemberRole::of_flags(row.voter, row.satellite)
            }),
        expires_ms: now_ms() + TOKEN_TTL_MS,
    };
    submit(core, grant).await?;
    tracing::info!(name, address, replaces, "an empty seed is invited");
    let token = token.encode().ok_or("the cluster id is no UUID")?;
    Ok(Invitation { token, replaces })
}

/// The members with this name and this address, oldest first. A member that matches only one of the two is another
/// node, which is an error.
fn former_selves(rows: &Rows, name: &str, address: &str) -> Result<Vec<u64>, String> {
    let mut found = Vec::new();
    for (id, row) in rows.iter().filter(|(_, row)| row.is_member()) {
        let its_name = &row.member.name;
        let its_address = &row.member.raft_addr;
        match (its_name == name, its_address == address) {
            (true, true) => found.push(*id),
            (false, false) => {}
            _ => {
                return Err(format!(
                    "node {id} is {its_name} at {its_address}: give this node both that name and that address, or neither"
                ));
            }
        }
    }
    Ok(found)
}

async fn submit(core: &Core, op: Op) -> Result<(), String> {
    let request = Request {
        id: RequestId {
            client: random_id()?,
            seq: 1,
        },
        origin: Origin {
            actor: "join".into(),
            channel: Channel::Internal,
            node: core.identity.node_id,
            client_addr: String::new(),
        },
        op,
        timeout: STEP_TIMEOUT,
    };
    match core.submit(request).await {
        Outcome::Committed(_) => Ok(()),
        Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => Err(rejection.message),
    }
}
