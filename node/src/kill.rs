//! Carries requests between the data planes of different nodes, over the peer port: to end sessions
//! and statements (KILL, cancel requests), to close idle connections to a database that is being
//! dropped, and to tell of changed stored code.

use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_dataplane::worker::find::Found;
use quorumsql_dataplane::worker::kill::{KillAuthority, KillOutcome, KillRequest};
use quorumsql_proto::peer::{self as pb, kill_request::Authority};
use quorumsql_raft::Consensus;

/// Connects the data plane and the peer port in both directions.
pub(crate) fn connect(consensus: &Consensus, dataplane: &DataPlane) {
    connect_sessions(consensus, dataplane);
    connect_pools(consensus, dataplane);
    connect_catalogs(consensus, dataplane);
}

fn connect_catalogs(consensus: &Consensus, dataplane: &DataPlane) {
    let peers = consensus.clone();
    dataplane.notify_elsewhere_by(Box::new(move |json| peers.notify_others(json)));
    let catalogs = dataplane.clone();
    consensus.notices_by(Box::new(move |json| {
        (catalogs.take_notice(json)).map_err(|error| error.to_string())
    }));
}

fn connect_pools(consensus: &Consensus, dataplane: &DataPlane) {
    let peers = consensus.clone();
    let pools = dataplane.clone();
    dataplane.vacate_elsewhere_by(Box::new(move |database| {
        let peers = peers.clone();
        Box::pin(async move { peers.vacate_elsewhere(database).await })
    }));
    consensus.vacate_by(Box::new(move |database| {
        let pools = pools.clone();
        Box::pin(async move { pools.vacate(database).await })
    }));
}

fn connect_sessions(consensus: &Consensus, dataplane: &DataPlane) {
    let peers = consensus.clone();
    dataplane.kill_elsewhere_by(Box::new(move |request| {
        let peers = peers.clone();
        Box::pin(async move {
            let [slot, ..] = request.session.to_be_bytes();
            match peers.kill_at(slot, to_peer(request)).await {
                pb::KillOutcome::Killed => KillOutcome::Killed,
                pb::KillOutcome::Denied => KillOutcome::Denied,
                pb::KillOutcome::NoSession => KillOutcome::NoSession,
            }
        })
    }));
    let peers = consensus.clone();
    dataplane.find_elsewhere_by(Box::new(move |session, user, limit| {
        let peers = peers.clone();
        let authority = Some(Authority::FindForUser(user));
        Box::pin(async move {
            let answers = peers.find_sessions(pb::KillRequest { session, authority }, limit);
            let found = |answer: pb::KillAnswer| Found {
                sessions: answer.sessions,
                has_other_user: answer.has_other_user,
            };
            answers.await.into_iter().map(found).collect()
        })
    }));
    let dataplane = dataplane.clone();
    consensus.kill_by(Box::new(move |request| {
        Box::pin(answer(dataplane.clone(), request))
    }));
}

async fn answer(dataplane: DataPlane, request: pb::KillRequest) -> pb::KillAnswer {
    let mut answer = pb::KillAnswer::default();
    if let Some(Authority::FindForUser(user)) = &request.authority {
        let found = dataplane.find_sessions(request.session, user.clone()).await;
        (answer.sessions, answer.has_other_user) = (found.sessions, found.has_other_user);
    } else if let Some(request) = from_peer(request) {
        answer.set_outcome(match dataplane.kill(request).await {
            KillOutcome::Killed => pb::KillOutcome::Killed,
            KillOutcome::Denied => pb::KillOutcome::Denied,
            KillOutcome::NoSession => pb::KillOutcome::NoSession,
        });
    }
    answer
}

fn to_peer(KillRequest { session, authority }: KillRequest) -> pb::KillRequest {
    let authority = match authority {
        KillAuthority::CancelKey(key) => Authority::CancelKey(key.into()),
        KillAuthority::User {
            protocol: Protocol::Mysql,
            name,
            query_only,
        } => Authority::User(pb::KillByUser { name, query_only }),
        KillAuthority::User {
            protocol: Protocol::Pgsql,
            name,
            query_only,
        } => Authority::PgsqlUser(pb::KillByUser { name, query_only }),
        KillAuthority::Holder {
            name,
            query_only,
            server_id,
            listed_at,
        } => Authority::Holder(pb::KillHolder {
            name,
            query_only,
            server_id,
            listed_micros_ago: listed_at.map(|at| at.elapsed().as_micros() as u64),
        }),
    };
    pb::KillRequest {
        session,
        authority: Some(authority),
    }
}

/// Converts a peer's request; `None` if the request ends nothing, or has an authority that only a
/// later build knows.
fn from_peer(pb::KillRequest { session, authority }: pb::KillRequest) -> Option<KillRequest> {
    let authority = match authority? {
        Authority::CancelKey(key) => KillAuthority::CancelKey(key.into()),
        Authority::User(pb::KillByUser { name, query_only }) => KillAuthority::User {
            protocol: Protocol::Mysql,
            name,
            query_only,
        },
        Authority::PgsqlUser(pb::KillByUser { name, query_only }) => KillAuthority::User {
            protocol: Protocol::Pgsql,
            name,
            query_only,
        },
        Authority::Holder(pb::KillHolder {
            name,
            query_only,
            server_id,
            listed_micros_ago,
        }) => KillAuthority::Holder {
            name,
            query_only,
            server_id,
            listed_at: listed_micros_ago
                .and_then(|ago| Instant::now().checked_sub(Duration::from_micros(ago))),
        },
        Authority::FindForUser(_) => return None,
    };
    Some(KillRequest { session, authority })
}
