//! This node's part of a process list, in the form that is sent to the asking node.

use quorumsql_config::{Protocol, StatsSettings};
use quorumsql_observe::stats::inventory::SessionRow;
use serde_json::{Value, json};

use super::excerpt::Excerpt;

/// The sessions in the columns of `stats_*_processlist`, without `node`. Sessions that use or wait
/// for a server come first.
pub(super) fn list(
    protocol: Protocol,
    settings: StatsSettings,
    mut sessions: Vec<SessionRow>,
) -> Excerpt<Vec<Value>> {
    sessions.sort_by_key(|session| session.summary.hostgroup.is_none());
    Excerpt::whole(
        sessions
            .iter()
            .map(|session| row(protocol, settings, session))
            .collect(),
    )
}

/// The sessions that hold a server connection, the longest first, in the columns of
/// `stats_*_connection_holders` without `node`.
pub(super) fn holders(mut sessions: Vec<SessionRow>) -> Excerpt<Vec<Value>> {
    sessions.sort_by_key(|session| std::cmp::Reverse(session.held));
    let rows = sessions.iter().filter_map(holder);
    Excerpt::whole(rows.collect())
}

fn holder(session: &SessionRow) -> Option<Vec<Value>> {
    let (origin, server) = session.origin.as_deref().zip(session.server.as_ref())?;
    let is_idle = session.command == "Sleep";
    let activity = match (session.summary.in_transaction, is_idle) {
        (true, true) => Some("idle in transaction"),
        (true, false) => Some("transaction"),
        (false, false) => Some("statement"),
        (false, true) => session
            .pins
            .is_empty()
            .then_some("kept for the next statement"),
    };
    let pin = |(reason, digest): &(&str, u64)| format!("pinned: {reason} by 0x{digest:016X}");
    let reasons = activity
        .map(String::from)
        .into_iter()
        .chain(session.pins.iter().map(pin));
    let application = Some(&session.application_name).filter(|name| !name.is_empty());
    Some(vec![
        json!(session.id),
        json!(&*origin.user),
        json!(&*origin.schema),
        json!(session.client.host()),
        json!(session.client.port()),
        json!(session.summary.hostgroup.map(|hostgroup| hostgroup.0)),
        json!(&*server.address.host),
        json!(server.address.port),
        json!(server.id),
        json!(session.held.as_millis()),
        json!(session.transaction_time.map(|time| time.as_millis())),
        json!(is_idle.then_some(session.time.as_millis())),
        json!(reasons.collect::<Vec<_>>().join("; ")),
        json!(session.statement),
        json!(application),
        json!(session.last_statement),
        json!(session.busy_time().map(|time| time.as_millis())),
    ])
}

fn row(protocol: Protocol, settings: StatsSettings, session: &SessionRow) -> Vec<Value> {
    let origin = session.origin.as_deref();
    let server = session.server.as_ref();
    let summary = session.summary;
    let mut row = vec![
        json!(session.worker),
        json!(session.id),
        json!(origin.map_or("unauthenticated user", |origin| &origin.user)),
        // Never NULL, because Percona's exporter fails on NULL.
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
    let pin = |(reason, digest): &(&str, u64)| {
        let digest = format!("0x{digest:016X}");
        json!({ "reason": reason, "digest": digest })
    };
    let extended = server.map(|server| {
        let mut info = json!({ "backend_id": server.id, "in_transaction": summary.in_transaction });
        if !session.pins.is_empty() {
            info["pins"] = session.pins.iter().map(pin).collect();
        }
        if settings.indents_extended_info {
            format!("{info:#}")
        } else {
            info.to_string()
        }
    });
    let statement = session.statement.as_deref().map(|text| {
        let mut ends = (0..=text.len().min(settings.process_text_bytes)).rev();
        ends.find_map(|end| text.get(..end))
    });
    row.extend([
        json!(session.command),
        json!(session.time.as_millis()),
        json!(statement),
        json!(session.status_flags),
        json!(extended),
    ]);
    row
}

#[cfg(test)]
mod tests {
    use quorumsql_config::HostgroupId;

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
        let list = list(Protocol::Mysql, StatsSettings::default(), sessions).cut(500);
        assert_eq!(
            (list.rows.len(), list.omitted, &list.rows[0][1]),
            (2, 3, &json!(4))
        );
    }
}
