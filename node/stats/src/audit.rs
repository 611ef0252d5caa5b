//! This node's logins, commands and errors for `admin_audit`. Events must also be recorded without
//! a quorum, so they are kept in memory and in the process's log, and are not replicated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_store::command::{Origin, now_ms};
use serde::{Deserialize, Serialize};

use super::excerpt::Excerpt;

/// The most events that are kept of each kind. Separate limits keep a flood of logins from pushing
/// out the commands.
const KEPT_EVENTS: usize = 5_000;
/// Longest text in a column.
const MAX_TEXT_CHARS: usize = 256;

/// The kind of an audited event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditEvent {
    /// An account logged in.
    Login,
    /// A command that changes no table: KILL, PROXYSQL ….
    Command,
    /// A change or a command ended with an error.
    Error,
    /// A login was refused. This kind sorts last, so that unauthenticated clients cannot push other
    /// events out of a truncated list.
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
pub struct AuditRecord {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The name of an [`AuditEvent`].
    pub event: String,
    /// The account.
    pub actor: String,
    /// The client's address.
    pub client: String,
    /// The port through which the client came.
    pub channel: String,
    /// The statement, without secrets.
    pub statement: String,
    /// The outcome or error.
    pub result: String,
}

/// The events of this node. Cheap to clone; all clones share the events.
#[derive(Clone, Default)]
pub struct Audit(Arc<Mutex<BTreeMap<AuditEvent, VecDeque<AuditRecord>>>>);

impl Audit {
    /// Adds an event. The caller has removed secrets from the texts.
    pub fn record(&self, event: AuditEvent, origin: &Origin, statement: &str, result: &str) {
        let [actor, statement, result] = [&origin.actor, statement, result]
            .map(|text| text.chars().take(MAX_TEXT_CHARS).collect::<String>());
        let (client, channel) = (origin.client_addr.clone(), origin.channel.as_str());
        // Unauthenticated clients must not be able to fill the log. The SQL ports log refused
        // logins separately, at a limited rate.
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

#[cfg(test)]
mod tests {
    use quorumsql_store::command::Channel;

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
