//! This node's part of a process list, in the form in which it is sent to the node that asks.

use quorumsql_dataplane::config::Protocol;
use quorumsql_dataplane::stats::inventory::SessionRow;
use serde_json::{Value, json};

use super::members::Excerpt;

/// The sessions in the columns of `stats_*_processlist`, without `node`. Those that use a server or wait for one come first.
pub(super) fn list(protocol: Protocol, mut sessions: Vec<SessionRow>) -> Excerpt<Vec<Value>> {
    sessions.sort_by_key(|session| session.summary.hostgroup.is_none());
    Excerpt::whole(
        sessions
            .iter()
            .map(|session| row(protocol, session))
            .collect(),
    )
}

fn row(protocol: Protocol, session: &SessionRow) -> Vec<Value> {
    let (origin, server, summary) = (
        session.origin.as_deref(),
        session.server.as_ref(),
        session.summary,
    );
    let mut row = vec![
        json!(session.worker),
        json!(session.id),
        json!(origin.map_or("unauthenticated user", |origin| &origin.user)),
        // Never NULL, on which Percona's exporter fails.
        json!(origin.map_or("", |origin| &origin.schema)),
        json!(session.client.host()),
        json!(session.client.port()),
        json!(
            summary
                .hostgroup
                .map_or(-1, |hostgroup| i64::from(hostgroup.0))
        ),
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
    let extended = server.map(|server| {
        let mut info = json!({ "backend_id": server.id, "in_transaction": summary.in_transaction });
if !session.pins.is_empty() {
let pin = |(reason, digest): &(&str, u64)| json!({ "reason": reason, "digest": format!("0x{digest:016X}") });
info["pins"] = session.pins.iter().map(pin).collect();
}
info.to_string()
    });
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
        let session = |id| SessionRow {
            id,
            statement: Some("x".repeat(100)),
            ..SessionRow::default()
        };
        let mut sessions: Vec<_> = (0..5).map(session).collect();
        sessions[4].summary.hostgroup = Some(HostgroupId(1));
        let list = list(Protocol::Mysql, sessions).cut(500);
        assert_eq!(
            (list.rows.len(), list.omitted, &list.rows[0][1]),
            (2, 3, &json!(4))
        );
    }
}
