//! The route step: chooses between a rule's own answer, the connection that the session holds, the
//! requested hostgroup, and that hostgroup's writer (the routing guard).

use std::fmt;
use std::sync::Arc;

use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::workload::Class;
use quorumsql_config::{GuardMode, HostgroupId, Pairs, ProtocolConfig, ReplicationPair};
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

/// Everything that the route step reads.
#[derive(Clone, Copy, Debug)]
pub struct RouteInput<'a> {
    /// The outcome of the rules and hints.
    pub rules: &'a RuleOutcome,
    /// The hostgroup to use if no rule names one.
    pub default_hostgroup: HostgroupId,
    /// The connection that the session holds.
    pub held: Option<HeldConnection>,
    /// The statement's class.
    pub class: StatementClass,
    /// The statement's effects on session state.
    pub effects: Effects,
    /// A read-only transaction would reject the statement.
    pub writes: bool,
    /// The statement is a SET that the session tracks, so it does not pin the connection.
    pub set_is_tracked: bool,
    /// `autocommit=0` (MySQL): a read opens a transaction, in which writes may follow.
    pub read_opens_transaction: bool,
    /// The statement calls functions that are not known to be read-only.
    pub functions_may_write: bool,
    /// The configured pairs of writer and reader hostgroups.
    pub pairs: &'a Pairs,
    /// The `routing_guard` variable.
    pub guard: GuardMode,
}

/// A server connection that the session holds. Its server is in service: the session checks that
/// before each statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldConnection {
    /// The hostgroup that the connection belongs to.
    pub hostgroup: HostgroupId,
    /// Whether the statement must use this connection, and why.
    pub affinity: Affinity,
}

/// The reason why a statement must run on the connection that its session holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Affinity {
    /// The statement may run anywhere; the session keeps the connection for other statements.
    None,
    /// The statement belongs to the connection's open transaction, or depends on the previous
    /// statement on that connection.
    Transaction,
    /// The connection holds session state, such as a temporary table.
    SessionState,
}

/// The result of the route step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// The client gets OK with this text, a rule's `OK_msg`. No server sees the statement.
    Answer(Arc<str>),
    /// A server runs the statement.
    Server(Destination),
    /// The client gets an error.
    Refuse(RouteError),
}

/// Where a statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Destination {
    /// The hostgroup that runs the statement.
    pub hostgroup: HostgroupId,
    /// The statement uses the connection that the session holds, instead of a pooled one.
    pub on_held: bool,
    /// The reason why the statement was redirected from a reader to the writer, if it was.
    pub guarded: Option<&'static str>,
}

/// The reason why a statement is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RouteError {
    /// A rule's `error_msg`.
    Rule(Arc<str>),
    /// The firewall blocked the statement. The text is `firewall_whitelist_errormsg`.
    Firewall(Arc<str>),
    /// The statement writes in a transaction that began on a reader.
    ReadOnlyTransaction,
    /// Session state pins the session to a connection that cannot serve the statement.
    Locked {
        /// The hostgroup of the pinned connection.
        here: HostgroupId,
        /// The hostgroup that the statement needs.
        wanted: HostgroupId,
    },
    /// The statement was routed to a reader but needs the writer, and `routing_guard` is `reject`.
    Guard {
        /// The kind of statement that a reader cannot run.
        reason: &'static str,
        /// The pair whose reader the statement was routed to.
        pair: ReplicationPair,
    },
    /// The destination of a workload route has no usable server, and its fallback is `error`.
    NoServer {
        /// The statement's workload class.
        class: Class,
        /// The destination of the workload route.
        hostgroup: HostgroupId,
    },
    /// A search needs the index in its workload route's destination, which cannot give it the
    /// required consistency.
    LocalIndex {
        /// The kind of read that the destination cannot serve.
        reason: &'static str,
        /// The destination of the workload route.
        hostgroup: HostgroupId,
    },
}

impl RouteError {
    /// The error for the client.
    pub fn error(&self) -> ErrorMessage {
        let error = match self {
            Self::Rule(_) | Self::Firewall(_) => NodeError::Forbidden,
            Self::Guard { .. } => NodeError::RoutingGuard,
            Self::ReadOnlyTransaction => NodeError::ReadOnlyTransaction,
            Self::Locked { .. } => NodeError::HostgroupLocked,
            Self::NoServer { .. } | Self::LocalIndex { .. } => NodeError::NoRoute,
        };
        error.with(self.to_string())
    }
}

impl fmt::Display for RouteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(text) | Self::Firewall(text) => f.write_str(text),
            Self::ReadOnlyTransaction => {
                f.write_str("Cannot execute statement in a READ ONLY transaction.")
            }
            Self::Locked { here, wanted } => {
                write!(
                    f,
                    "ProxySQL Error: connection is locked to hostgroup {} but trying to reach hostgroup {}",
                    here.0, wanted.0
                )
            }
            Self::Guard { reason, pair } => write!(
                f,
                "routing guard: {reason} cannot go to reader hostgroup {}; a rule must send it to writer hostgroup {}",
                pair.reader.0, pair.writer.0
            ),
            Self::LocalIndex { reason, hostgroup } => write!(
                f,
                "Hostgroup {} has MyVector's index, but cannot prove the consistency of {reason}",
                hostgroup.0
            ),
            Self::NoServer { class, hostgroup } => write!(
                f,
                "No usable server in hostgroup {} (workload route {class})",
                hostgroup.0
            ),
        }
    }
}

/// Decides where a statement goes. A rule's own answer comes first, then a connection that the
/// statement is tied to, then the hostgroup of the rules or the user. The routing guard may replace
/// a reader hostgroup with its writer. Pure; allocates nothing.
pub(crate) fn route(input: &RouteInput<'_>) -> Route {
    let RouteInput { rules, held, .. } = input;
    if let Some(text) = &rules.ok_msg {
        return Route::Answer(Arc::clone(text));
    }
    if let Some(text) = &rules.error_msg {
        return Route::Refuse(RouteError::Rule(Arc::clone(text)));
    }
    let wanted = input.wanted();
    if let Some(held) = held.filter(|held| held.affinity != Affinity::None) {
        return match input.affinity_error(held, wanted) {
            Some(refusal) => Route::Refuse(refusal),
            None => Route::Server(Destination {
                hostgroup: held.hostgroup,
                on_held: true,
                guarded: None,
            }),
        };
    }
    let to = |hostgroup, guarded| {
        Route::Server(Destination {
            hostgroup,
            on_held: held.is_some_and(|held| held.hostgroup == hostgroup),
            guarded,
        })
    };
    match input
        .guarded_pair(wanted)
        .and_then(|pair| Some((pair, input.needs_writer()?)))
    {
        None => to(wanted, None),
        Some((pair, reason)) if input.guard == GuardMode::Reject => {
            Route::Refuse(RouteError::Guard { reason, pair })
        }
        Some((pair, reason)) => to(pair.writer, Some(reason)),
    }
}

impl<'a> RouteInput<'a> {
    /// The input for a session that holds no connection and has no state.
    #[inline]
    pub fn new(
        side: &'a ProtocolConfig,
        facts: &StatementFacts,
        rules: &'a RuleOutcome,
        default_hostgroup: HostgroupId,
    ) -> Self {
        Self {
            rules,
            default_hostgroup,
            held: None,
            class: facts.class,
            effects: facts.effects,
            writes: facts.writes,
            set_is_tracked: false,
            read_opens_transaction: false,
            functions_may_write: false,
            pairs: &side.pairs,
            guard: side.variables.routing_guard,
        }
    }

    /// The hostgroup that the rules name, or else the default hostgroup.
    pub fn wanted(&self) -> HostgroupId {
        self.rules.destination.unwrap_or(self.default_hostgroup)
    }

    /// Whether the statement must run on the connection that its session holds.
    #[inline]
    pub(super) fn is_tied(&self) -> bool {
        self.held
            .is_some_and(|held| held.affinity != Affinity::None)
    }

    /// The pair whose reader is `hostgroup`, unless that hostgroup is also the pair's writer.
    #[inline]
    pub(crate) fn pair_of_reader(&self, hostgroup: HostgroupId) -> Option<ReplicationPair> {
        (self.pairs.of_reader(hostgroup)).filter(|pair| pair.writer != hostgroup)
    }

    /// Like [`Self::pair_of_reader`], but `None` while the routing guard is off.
    fn guarded_pair(&self, hostgroup: HostgroupId) -> Option<ReplicationPair> {
        self.pair_of_reader(hostgroup)
            .filter(|_| self.guard != GuardMode::Off)
    }

    /// The error for a statement that is tied to `held` but cannot run there.
    fn affinity_error(&self, held: HeldConnection, wanted: HostgroupId) -> Option<RouteError> {
        let here = held.hostgroup;
        let guarded = self.guarded_pair(here);
        // Taking a lock counts as a write: a lock on a reader does not exclude the writer's
        // clients.
        let writes = self.writes || self.effects.contains(Effects::LOCK);
        if held.affinity == Affinity::Transaction {
            // The transaction was read-only when it began on the reader, but may still try to
            // write.
            return (writes && guarded.is_some()).then_some(RouteError::ReadOnlyTransaction);
        }
        let is_own = self.class.is_neutral()
            || matches!(
                self.class,
                StatementClass::Set | StatementClass::Transaction(_)
            );
        if let Some(pair) = guarded.filter(|_| writes || !is_own && !self.class.is_plain_read()) {
            return Some(RouteError::Locked {
                here,
                wanted: pair.writer,
            });
        }
        if is_own {
            return None;
        }
        let is_same_pair =
            wanted == here || (self.pairs.of(here)).is_some_and(|pair| pair.includes(wanted));
        (!is_same_pair).then_some(RouteError::Locked { here, wanted })
    }

    /// The reason why the statement must not go to a reader, or `None` if it may.
    pub(super) fn needs_writer(&self) -> Option<&'static str> {
        if self.class == StatementClass::Set && self.set_is_tracked {
            return None;
        }
        if self.effects.intersects(Effects::PINS) {
            return Some("a statement that creates or reads session state");
        }
        if self.class.is_neutral() || self.class.is_plain_read() {
            let opens_transaction =
                self.read_opens_transaction && self.class == StatementClass::Read;
            return if self.functions_may_write {
                Some("a call of a function that may write")
            } else {
                opens_transaction.then_some("a read that opens a transaction (autocommit=0)")
            };
        }
        Some(match self.class {
            StatementClass::LockingRead => "a locking read",
            StatementClass::Write | StatementClass::Ddl => "a write",
            StatementClass::Call => "CALL",
            StatementClass::Transaction(_) => "a transaction that may write",
            StatementClass::Set => "a SET that is not tracked",
            _ => "a statement that is not known to be a plain read",
        })
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, StatementFacts, Transaction, scan_mysql, scan_pgsql};

    use super::*;

    const WRITER: HostgroupId = HostgroupId(10);
    const READER: HostgroupId = HostgroupId(20);
    const OTHER: HostgroupId = HostgroupId(30);
    static PAIRS: std::sync::LazyLock<Pairs> = std::sync::LazyLock::new(|| {
        Pairs::from(ReplicationPair {
            writer: WRITER,
            reader: READER,
        })
    });

    /// Summarises the route as `20`, `10 instead`, `held 10`, `OK text`, or the error message.
    fn summary(input: &RouteInput<'_>) -> String {
        match route(input) {
            Route::Answer(text) => format!("OK {text}"),
            Route::Server(Destination {
                on_held: true,
                hostgroup,
                ..
            }) => format!("held {}", hostgroup.0),
            Route::Server(Destination {
                hostgroup, guarded, ..
            }) => {
                format!(
                    "{}{}",
                    hostgroup.0,
                    if guarded.is_some() { " instead" } else { "" }
                )
            }
            Route::Refuse(refusal) => refusal.to_string(),
        }
    }

    fn input<'a>(
        rules: &'a RuleOutcome,
        scan: &StatementFacts,
        held: Option<(HostgroupId, Affinity)>,
    ) -> RouteInput<'a> {
        RouteInput {
            rules,
            default_hostgroup: WRITER,
            held: held.map(|(hostgroup, affinity)| HeldConnection {
                hostgroup,
                affinity,
            }),
            class: scan.class,
            effects: scan.effects,
            writes: scan.writes,
            set_is_tracked: false,
            read_opens_transaction: false,
            functions_may_write: false,
            pairs: &PAIRS,
            guard: GuardMode::Redirect,
        }
    }

    fn scans(sql: &str) -> [StatementFacts; 2] {
        let mut mysql = StatementFacts::new();
        let mut pgsql = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut mysql);
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut pgsql);
        [mysql, pgsql]
    }

    #[test]
    fn both_protocols_go_the_same_way() {
        use Affinity::{None as Free, SessionState as State, Transaction as Open};
        let locked = |here, wanted| {
            format!(
                "ProxySQL Error: connection is locked to hostgroup {here} but trying to reach hostgroup {wanted}"
            )
        };
        let to_other = locked(10, 30);
        let to_home = locked(30, 10);
        let to_writer = locked(20, 10);
        let read_only = "Cannot execute statement in a READ ONLY transaction.";
        // statement, hostgroup of the rules, held connection, expected route
        let table = [
            // no rule: the user's own hostgroup
            ("SELECT 1", None, None, "10"),
            ("SELECT 1", Some(READER), None, "20"),
            ("SELECT 1", Some(OTHER), None, "30"),
            ("UPDATE t SET a = 1", Some(OTHER), None, "30"),
            // the guard
            ("UPDATE t SET a = 1", Some(READER), None, "10 instead"),
            (
                "SELECT 1 FROM t FOR UPDATE",
                Some(READER),
                None,
                "10 instead",
            ),
            ("CREATE TABLE t (a INT)", Some(READER), None, "10 instead"),
            ("BEGIN", Some(READER), None, "10 instead"),
            ("START TRANSACTION READ ONLY", Some(READER), None, "20"),
            ("COMMIT", Some(READER), None, "20"),
            ("SELECT 1; SELECT 2", Some(READER), None, "20"),
            // a held connection without affinity is used only if its hostgroup matches
            ("SELECT 1", Some(READER), Some((READER, Free)), "held 20"),
            ("SELECT 1", Some(READER), Some((WRITER, Free)), "20"),
            (
                "UPDATE t SET a = 1",
                Some(READER),
                Some((WRITER, Free)),
                "held 10",
            ),
            // a transaction stays where it is, and does not write on a reader
            ("SELECT 1", Some(OTHER), Some((WRITER, Open)), "held 10"),
            (
                "UPDATE t SET a = 1",
                Some(OTHER),
                Some((WRITER, Open)),
                "held 10",
            ),
            ("SELECT 1", None, Some((READER, Open)), "held 20"),
            ("COMMIT", None, Some((READER, Open)), "held 20"),
            ("UPDATE t SET a = 1", None, Some((READER, Open)), read_only),
            // a session with state stays within its replication pair
            ("SELECT 1", Some(READER), Some((WRITER, State)), "held 10"),
            ("UPDATE t SET a = 1", None, Some((WRITER, State)), "held 10"),
            ("SELECT 1", Some(OTHER), Some((WRITER, State)), &*to_other),
            ("SELECT 1", None, Some((OTHER, State)), &*to_home),
            ("BEGIN", Some(OTHER), Some((WRITER, State)), "held 10"),
            ("SELECT 1", None, Some((READER, State)), "held 20"),
            (
                "UPDATE t SET a = 1",
                Some(READER),
                Some((READER, State)),
                &*to_writer,
            ),
            (
                "SELECT GET_LOCK('k', 0), pg_advisory_lock(1)",
                None,
                Some((READER, State)),
                &*to_writer,
            ),
            (
                "SELECT GET_LOCK('k', 0), pg_advisory_lock(1)",
                None,
                Some((READER, Open)),
                read_only,
            ),
        ];
        for (sql, destination, held, want) in table {
            let rules = RuleOutcome {
                destination,
                ..RuleOutcome::default()
            };
            for scan in scans(sql) {
                assert_eq!(
                    summary(&input(&rules, &scan, held)),
                    want,
                    "{sql} {destination:?} {held:?}"
                );
            }
        }
    }

    #[test]
    fn rules_answer_before_anything_else() {
        let text = |text: &str| Some(Arc::from(text));
        let held = Some((WRITER, Affinity::Transaction));
        for scan in scans("SELECT 1") {
            let refused = RuleOutcome {
                error_msg: text("no"),
                ..RuleOutcome::default()
            };
            assert_eq!(
                route(&input(&refused, &scan, held)),
                Route::Refuse(RouteError::Rule("no".into()))
            );
            let both = RuleOutcome {
                ok_msg: text("fine"),
                ..refused
            };
            assert_eq!(summary(&input(&both, &scan, held)), "OK fine");
        }
    }

    #[test]
    fn the_guard_can_refuse_or_be_off() {
        let rules = RuleOutcome {
            destination: Some(READER),
            ..RuleOutcome::default()
        };
        for scan in scans("SELECT 1 FROM t FOR UPDATE") {
            let on_reader = |guard, affinity: Option<Affinity>| {
                let held = affinity.map(|affinity| (READER, affinity));
                summary(&RouteInput {
                    guard,
                    ..input(&rules, &scan, held)
                })
            };
            let refused = "routing guard: a locking read cannot go to reader hostgroup 20; a rule must send it to writer hostgroup 10";
            assert_eq!(on_reader(GuardMode::Reject, None), refused);
            assert_eq!(on_reader(GuardMode::Off, None), "20");
            assert_eq!(
                on_reader(GuardMode::Off, Some(Affinity::SessionState)),
                "held 20"
            );
        }
    }

    #[test]
    fn what_the_session_knows_of_a_statement_counts() {
        let rules = RuleOutcome {
            destination: Some(READER),
            ..RuleOutcome::default()
        };
        let [read, _] = scans("SELECT 1");
        let read = input(&rules, &read, None);
        let effects = |effects| RouteInput { effects, ..read };
        let class = |class| RouteInput { class, ..read };
        for (input, want) in [
            (
                RouteInput {
                    read_opens_transaction: true,
                    ..read
                },
                "10 instead",
            ),
            (
                RouteInput {
                    functions_may_write: true,
                    ..read
                },
                "10 instead",
            ),
            (
                RouteInput {
                    functions_may_write: true,
                    ..class(StatementClass::Neutral)
                },
                "10 instead",
            ),
            (class(StatementClass::Neutral), "20"),
            (class(StatementClass::Set), "10 instead"),
            (
                RouteInput {
                    set_is_tracked: true,
                    effects: Effects::SESSION_SETTING,
                    ..class(StatementClass::Set)
                },
                "20",
            ),
            (
                class(StatementClass::Transaction(Transaction::TwoPhase)),
                "10 instead",
            ),
            (class(StatementClass::Call), "10 instead"),
            (class(StatementClass::Other), "10 instead"),
            (class(StatementClass::Use), "20"),
            (effects(Effects::USER_VARIABLE), "10 instead"),
            (effects(Effects::LAST_INSERT_ID), "10 instead"),
            (effects(Effects::LOCK), "10 instead"),
        ] {
            assert_eq!(summary(&input), want, "{input:?}");
        }
    }
}
