//! `admin_audit`: who logged in, changed or tried what, and from where.
//!
//! Changes come from the replicated state and are the same on all nodes. The other events must be recorded without a quorum too, so
//! they stay on the node where they happened, in memory and in the log of the process. The table asks all members for them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_raft::Draft;
use quorumsql_raft::command::{Origin, now_ms};
use quorumsql_raft::tables::Schema;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::stats::Statistics;
use crate::stats::members::Excerpt;

/// Events that are kept of each kind: a flood of logins does not push out the commands.
const KEPT_EVENTS: usize = 5_000;
/// Longest text in a column.
const MAX_TEXT_CHARS: usize = 256;

/// The columns of `admin_audit`.
pub(super) const COLUMNS: &str = "time VARCHAR NOT NULL , event VARCHAR NOT NULL , username VARCHAR NOT NULL , client_addr VARCHAR NOT NULL , \
    node_id INT NOT NULL , channel VARCHAR NOT NULL , statement VARCHAR NOT NULL , result VARCHAR NOT NULL , comment VARCHAR NOT NULL , \
    log_index INT , revision INT";

/// What happened on this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum AuditEvent {
    /// An account logged in.
    Login,
    /// A command that changes no table: KILL, PROXYSQL ….
    Command,
    /// A change or a command ended with an error.
    Error,
    /// Somebody tried to log in. It is the last, so strangers cannot push the others out of a list that is cut.
    LoginRefused,
}

impl AuditEvent {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::LoginRefused => "login refused",
            Self::Command => "command",
            Self::Error => "error",
        }
    }
}

/// An event, as it is kept and sent to other members.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AuditRecord {
    at_ms: u64,
    event: String,
    actor: String,
    client: String,
    channel: String,
    statement: String,
    result: String,
}

/// The events of this node. Cheap to clone; all clones are one.
#[derive(Clone, Default)]
pub(crate) struct Audit(Arc<Mutex<BTreeMap<AuditEvent, VecDeque<AuditRecord>>>>);

impl Audit {
    /// Adds an event. The caller has removed secrets from the texts.
    pub(crate) fn record(&self, event: AuditEvent, origin: &Origin, statement: &str, result: &str) {
        let [actor, statement, result] = [&origin.actor, statement, result]
            .map(|text| text.chars().take(MAX_TEXT_CHARS).collect::<String>());
        let (client, channel) = (origin.client_addr.clone(), origin.channel.as_str());
        // Strangers must not be able to fill the log. The SQL ports log refused logins themselves, at a limited rate.
        if event != AuditEvent::LoginRefused {
            tracing::info!(
                user = actor,
                client,
                channel,
                statement,
                result,
                "admin {}",
                event.as_str()
            );
        }
        let mut events = self.0.lock();
        let records = events.entry(event).or_default();
        if records.len() == KEPT_EVENTS {
            records.pop_front();
        }
        records.push_back(AuditRecord {
            at_ms: now_ms(),
            event: event.as_str().into(),
            actor,
            client,
            channel: channel.into(),
            statement,
            result,
        });
    }

    /// All events, the newest of each kind first.
    pub(crate) fn records(&self) -> Excerpt<AuditRecord> {
        Excerpt::whole(
            self.0
                .lock()
                .values()
                .flat_map(|records| records.iter().rev().cloned())
                .collect(),
        )
    }
}

/// Fills `table`, which has [`COLUMNS`], with the cluster's changes and the events of all members. Blocks.
pub(super) fn fill(
    statistics: &Statistics,
    connection: &Connection,
    table: &str,
    warnings: &mut Vec<String>,
) -> rusqlite::Result<()> {
    if Schema::of(connection)?.version >= Draft::LEVEL {
        connection.execute_batch(&format!(
            "INSERT INTO {table} SELECT {}, 'change', actor, client_addr, node, channel, statement, result, reason, log_index, revision
             FROM main.config_audit ORDER BY id",
            utc_time("at_ms")
        ))?;
    }
    let sql = format!(
        "INSERT INTO {table} VALUES ({}, ?2, ?3, ?4, ?5, ?6, ?7, ?8, '', NULL, NULL)",
        utc_time("?1")
    );
    let mut insert = connection.prepare(&sql)?;
    for (member, records) in statistics.audit_of_members(warnings) {
        for AuditRecord {
            at_ms,
            event,
            actor,
            client,
            channel,
            statement,
            result,
        } in records.into_iter().rev()
        {
            insert.execute((
                at_ms.cast_signed(),
                event,
                actor,
                client,
                member.node_id.cast_signed(),
                channel,
                statement,
                result,
            ))?;
        }
    }
    Ok(())
}

/// The SQL expression that shows milliseconds since 1970 as date and time.
pub(super) fn utc_time(milliseconds: &str) -> String {
    format!("strftime('%Y-%m-%d %H:%M:%f', {milliseconds} / 1000.0, 'unixepoch')")
}

#[cfg(test)]
mod tests {
    use quorumsql_raft::command::Channel;

    use super::*;

    #[test]
    fn a_flood_of_refused_logins_is_bounded_and_pushes_out_nothing_else() {
        let audit = Audit::default();
        let origin = Origin {
            actor: "x".repeat(1000),
            channel: Channel::Mysql,
            node: 1,
            client_addr: "10.0.0.7".into(),
        };
        audit.record(AuditEvent::Login, &origin, "", "");
        (0..=KEPT_EVENTS)
            .for_each(|n| audit.record(AuditEvent::LoginRefused, &origin, "", &n.to_string()));
        let events = audit.0.lock();
        let refused = &events[&AuditEvent::LoginRefused];
        assert_eq!(
            (events[&AuditEvent::Login].len(), refused.len()),
            (1, KEPT_EVENTS)
        );
        assert_eq!(
            (refused[0].result.as_str(), refused[0].actor.len()),
            ("1", MAX_TEXT_CHARS)
        );
    }
}
