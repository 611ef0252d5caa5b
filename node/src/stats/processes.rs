//! This node's part of a process list, in the form in which it is sent to the node that asks.

use quorumsql_dataplane::config::Protocol;
use quorumsql_dataplane::stats::inventory::SessionRow;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A message between nodes may have 8 MiB.
const MAX_BYTES: usize = 7 << 20;

/// The sessions of one node and protocol.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ProcessList {
    /// In the columns of `stats_*_processlist`, without `node`.
    pub(super) rows: Vec<Vec<Value>>,
    /// Sessions that did not fit.
    pub(super) omitted: usize,
}

impl ProcessList {
    /// Sessions that use a server or wait for one come first.
    pub(super) fn new(protocol: Protocol, mut sessions: Vec<SessionRow>) -> Self {
        sessions.sort_by_key(|session| session.summary.hostgroup.is_none());
        Self { rows: sessions.iter().map(|session| row(protocol, session)).collect(), omitted: 0 }
    }

    /// As much of it as fits into a message.
    pub(super) fn cut(mut self) -> Self {
        let mut bytes = 0;
        let fits = |row: &&Vec<Value>| {
            bytes += serde_json::to_vec(row).map_or(0, |text| text.len() + 1);
            bytes <= MAX_BYTES
        };
        let kept = self.rows.iter().take_while(fits).count();
        self.omitted = self.rows.drain(kept..).len();
        self
    }
}

fn row(protocol: Protocol, session: &SessionRow) -> Vec<Value> {
    let (origin, server, summary) = (session.origin.as_deref(), session.server.as_ref(), session.summary);
    let mut row = vec![
        json!(session.worker),
        json!(session.id),
        json!(origin.map_or("unauthenticated user", |origin| &origin.user)),
        // Never NULL, on which Percona's exporter fails.
        json!(origin.map_or("", |origin| &origin.schema)),
        json!(session.client.host()),
        json!(session.client.port()),
        json!(summary.hostgroup.map_or(-1, |hostgroup| i64::from(hostgroup.0))),
        json!(server.map(|server| server.local.host())),
        json!(server.and_then(|server| server.local.port())),
        json!(server.map(|server| &*server.address.host)),
        json!(server.map(|server| server.address.port)),
    ];
    if protocol == Protocol::Pgsql {
        let state = match session.command {
            "Sleep" if summary.in_transaction => "idle in transaction",
            "Sleep" => "idle",
            _ => "active",
        };
        row.extend([json!(server.and_then(|server| server.id)), json!(state)]);
    }
    let extended = server.map(|server| json!({ "backend_id": server.id, "in_transaction": summary.in_transaction }).to_string());
    row.extend([
        json!(session.command),
        json!(session.time.as_millis()),
        json!(session.statement),
        json!(session.status_flags),
        json!(extended),
    ]);
    row
}

#[cfg(test)]
mod tests {
    use quorumsql_dataplane::config::HostgroupId;

    use super::*;

    #[test]
    fn a_long_list_keeps_the_sessions_that_work() {
        let session = |id| SessionRow { id, statement: Some("x".repeat(MAX_BYTES / 3)), ..SessionRow::default() };
        let mut sessions: Vec<_> = (0..5).map(session).collect();
        sessions[4].summary.hostgroup = Some(HostgroupId(1));
        let list = ProcessList::new(Protocol::Mysql, sessions).cut();
        assert_eq!((list.rows.len(), list.omitted, &list.rows[0][1]), (2, 3, &json!(4)));
    }
}
