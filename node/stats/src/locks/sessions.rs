//! Finds the sessions behind a server's connections, on all members.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quorumsql_observe::stats::inventory::SessionRow;
use quorumsql_topology::ServerId;
use serde::{Deserialize, Serialize};

use crate::members::StatsRequest;
use crate::{PROTOCOLS, Statistics};

/// The most sessions that a member offers for a guess.
const MAX_SUSPECTS: usize = 50;
/// The most characters of a text that a client has chosen.
const MAX_TEXT: usize = 400;

/// Asks a member for the sessions that hold certain connections of one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionsRequest {
    /// The protocol's index.
    protocol: usize,
    host: String,
    port: u16,
    backend_ids: BTreeSet<u64>,
    /// Also wanted are the sessions that may hold a lock, because the server does not say who does.
    wants_suspects: bool,
}

/// A session that holds a server connection.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(super) backend_id: u64,
    pub(super) node: String,
    pub(super) id: u32,
    pub(super) user: String,
    pub(super) client: String,
    pub(super) application: String,
    /// The digest text of the running or the last statement.
    pub(super) statement: Option<String>,
    /// How long the session has had the connection.
    pub(super) held: Duration,
    /// See [`SessionRow::busy_time`].
    pub(super) busy: Option<Duration>,
    /// The time since the session's statement began or ended.
    pub(super) time: Duration,
    pub(super) is_idle: bool,
    pub(super) in_transaction: bool,
    pub(super) has_table_lock: bool,
    pub(super) has_named_lock: bool,
}

/// The answers of the members.
#[derive(Default)]
pub(super) struct Holders {
    pub(super) sessions: Vec<Holder>,
    /// All members have answered.
    pub(super) is_complete: bool,
}

impl Statistics {
    pub(super) async fn holders_of(
        &self,
        (protocol, server): &ServerId,
        backend_ids: BTreeSet<u64>,
        wants_suspects: bool,
    ) -> Holders {
        let request = StatsRequest::LockSessions(SessionsRequest {
            protocol: protocol.index(),
            host: server.host.to_string(),
            port: server.port,
            backend_ids,
            wants_suspects,
        });
        let members = self.consensus.status().expected_members().into_iter();
        let answers = join_all(members.map(|member| self.ask(member, request.clone()))).await;
        let is_complete = answers.iter().all(Result::is_ok);
        let answers = answers.into_iter().flatten();
        Holders {
            sessions: (answers.flat_map(|(_, sessions, _): (_, Vec<_>, _)| sessions)).collect(),
            is_complete,
        }
    }

    pub(crate) async fn own_holders(&self, request: SessionsRequest) -> Vec<Holder> {
        let Some(protocol) = PROTOCOLS.get(request.protocol) else {
            return Vec::new();
        };
        let node = &self.consensus.identity().name;
        let sessions = self.dataplane.active_sessions(*protocol, 0).await;
        let holders = sessions.iter().filter_map(|session| {
            let server = session.server.as_ref()?;
            let address = &server.address;
            let is_there = *address.host == request.host && address.port == request.port;
            Some(holder(session, server.id.filter(|_| is_there)?, node))
        });
        let (mut wanted, mut others): (Vec<_>, Vec<_>) =
            holders.partition(|holder| request.backend_ids.contains(&holder.backend_id));
        if request.wants_suspects {
            others.sort_by_key(|holder| {
                Reverse((holder.has_table_lock || holder.has_named_lock, holder.busy))
            });
            wanted.extend(others.into_iter().take(MAX_SUSPECTS));
        }
        wanted
    }
}

fn holder(session: &SessionRow, backend_id: u32, node: &str) -> Holder {
    let cut = |text: &str| String::from_iter(text.chars().take(MAX_TEXT));
    let statement = (session.statement.as_deref()).or(session.last_statement.as_deref());
    Holder {
        backend_id: backend_id.into(),
        node: node.into(),
        id: session.id,
        user: cut(session.origin.as_deref().map_or("", |origin| &origin.user)),
        client: session.client.to_string(),
        application: cut(&session.application_name),
        statement: statement.map(cut),
        held: session.held,
        busy: session.busy_time(),
        time: session.time,
        is_idle: session.command == "Sleep",
        in_transaction: session.summary.in_transaction,
        has_table_lock: session.has_table_lock(),
        has_named_lock: session.has_named_lock(),
    }
}
