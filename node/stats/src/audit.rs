//! This node's logins, commands and errors for `admin_audit`. Events must also be recorded without
//! a quorum, so they are kept in memory and in the process's log, and are not replicated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_store::command::{Origin, now_ms};
use serde::{Deserialize, Serialize};

use super::excerpt::Excerpt;

/// The most events that are kept of each kind. Separate limits keep a flood of logins from pushing
/// out the commands.
const KEPT_EVENTS: usize = 5_000;
/// Longest text in a column.
const MAX_TEXT_CHARS: usize = 256;

/// How often the log repeats the login of one stats account from one address.
const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// The kind of an audited event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditEvent {
    /// An account logged in.
    Login,
    /// A stats account logged in. Agents and exporters do so every few seconds.
    StatsLogin,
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
            Self::Login | Self::StatsLogin => "login",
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
pub struct Audit {
    events: Arc<Mutex<BTreeMap<AuditEvent, VecDeque<AuditRecord>>>>,
    /// When the log last got a login, by stats account and address.
    logged: Arc<Mutex<BTreeMap<(String, String), Instant>>>,
}

impl Audit {
    /// Adds an event. The caller has removed secrets from the texts.
    pub fn record(&self, event: AuditEvent, origin: &Origin, statement: &str, result: &str) {
        let [actor, statement, result] = [&origin.actor, statement, result]
            .map(|text| text.chars().take(MAX_TEXT_CHARS).collect::<String>());
        let client = origin.client_addr.clone();
        let channel = origin.channel.as_str();
        if self.is_logged(event, origin, Instant::now()) {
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
        let mut events = self.events.lock();
        let records = events.entry(event).or_default();
        if records.len() == KEPT_EVENTS {
            // Services log in with each call, which must not push out an operator's logins.
            let oldest = match event {
                AuditEvent::Login | AuditEvent::StatsLogin => oldest_of_busiest_account(records),
                _ => 0,
            };
            records.remove(oldest);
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

    /// Whether the process's log gets the event too.
    fn is_logged(&self, event: AuditEvent, origin: &Origin, now: Instant) -> bool {
        match event {
            AuditEvent::Login | AuditEvent::Command | AuditEvent::Error => true,
            // Unauthenticated clients must not be able to fill the log. The SQL ports log refused
            // logins separately, at a limited rate.
            AuditEvent::LoginRefused => false,
            AuditEvent::StatsLogin => {
                let mut logged = self.logged.lock();
                let key = (origin.actor.clone(), origin.client_addr.clone());
                let is_recent = |at: &Instant| now - *at < LOGIN_LOG_INTERVAL;
                if logged.get(&key).is_some_and(is_recent) {
                    return false;
                }
                logged.retain(|_, at| is_recent(at));
                if logged.len() < KEPT_EVENTS {
                    logged.insert(key, now);
                }
                true
            }
        }
    }

    /// All events, the newest of each kind first.
    pub(crate) fn records(&self) -> Excerpt<AuditRecord> {
        Excerpt::whole(
            self.events
                .lock()
                .values()
                .flat_map(|records| records.iter().rev().cloned())
                .collect(),
        )
    }
}

/// The index of the oldest record of the account that has the most records.
fn oldest_of_busiest_account(records: &VecDeque<AuditRecord>) -> usize {
    let mut accounts = BTreeMap::new();
    for (index, record) in records.iter().enumerate() {
        let (count, _) = accounts.entry(&record.actor).or_insert((0, index));
        *count += 1;
    }
    let busiest = accounts
        .into_values()
        .min_by_key(|&(count, oldest)| (Reverse(count), oldest));
    busiest.map_or(0, |(_, oldest)| oldest)
}

#[cfg(test)]
mod tests {
    use quorumsql_store::command::Channel;

    use super::*;

    fn origin(actor: &str) -> Origin {
        Origin {
            actor: actor.into(),
            channel: Channel::Mysql,
            node: 1,
            client_addr: "10.0.0.7".into(),
        }
    }

    #[test]
    fn the_logins_of_a_service_push_out_only_its_own() {
        let audit = Audit::default();
        audit.record(AuditEvent::Login, &origin("dba"), "", "");
        for n in 0..KEPT_EVENTS {
            audit.record(AuditEvent::Login, &origin("rejoin"), "", &n.to_string());
        }
        audit.record(AuditEvent::Login, &origin("dba"), "", "");
        let logins = &audit.events.lock()[&AuditEvent::Login];
        let of_dba = logins.iter().filter(|login| login.actor == "dba");
        assert_eq!((logins.len(), of_dba.count()), (KEPT_EVENTS, 2));
        assert_eq!(logins[1].result, "2");
    }

    #[test]
    fn the_log_gets_a_stats_account_once_an_hour_and_an_admin_every_time() {
        let audit = Audit::default();
        let start = Instant::now();
        for (event, actor, address, minutes, expected) in [
            (AuditEvent::StatsLogin, "rejoin", "10.0.0.7", 0, true),
            (AuditEvent::StatsLogin, "rejoin", "10.0.0.7", 59, false),
            (AuditEvent::StatsLogin, "rejoin", "10.0.0.8", 59, true),
            (AuditEvent::StatsLogin, "exporter", "10.0.0.7", 59, true),
            (AuditEvent::StatsLogin, "rejoin", "10.0.0.7", 60, true),
            (AuditEvent::Login, "dba", "10.0.0.7", 60, true),
            (AuditEvent::Login, "dba", "10.0.0.7", 60, true),
        ] {
            let origin = Origin {
                client_addr: address.into(),
                ..origin(actor)
            };
            let now = start + Duration::from_secs(60 * minutes);
            let is_logged = audit.is_logged(event, &origin, now);
            assert_eq!(is_logged, expected, "{actor} {address} {minutes}");
        }
    }

    #[test]
    fn a_flood_of_refused_logins_is_bounded_and_pushes_out_nothing_else() {
        let audit = Audit::default();
        let origin = origin(&"x".repeat(1000));
        audit.record(AuditEvent::Login, &origin, "", "");
        (0..=KEPT_EVENTS)
            .for_each(|n| audit.record(AuditEvent::LoginRefused, &origin, "", &n.to_string()));
        let events = audit.events.lock();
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
