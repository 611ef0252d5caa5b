//! Decides whether a statement must run on the connection that its session holds.

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig};
use quorumsql_policy::pipeline::route::{Affinity, HeldConnection};
use quorumsql_servers::pins::PinSet;
use quorumsql_wire::sql::StatementClass;

/// A session's server connection, as routing sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) protocol: Protocol,
    pub(crate) hostgroup: HostgroupId,
    pub(crate) pins: PinSet,
    pub(crate) activity: Activity,
}

/// What a held connection is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Idle,
    /// Answers are due, outside a transaction.
    InRequest,
    InTransaction,
}

impl Held {
    /// Whether the session may set the connection aside to run a statement on `wanted`, in another
    /// failover domain. Only stored code may pin such a session: parking keeps rules working that
    /// send its statements to several shards.
    pub(crate) fn may_park(
        self,
        side: &ProtocolConfig,
        class: StatementClass,
        wanted: HostgroupId,
    ) -> bool {
        use StatementClass::{Empty, Neutral, Set};
        self.is_parkable()
            && !matches!(class, Set | Neutral | Empty)
            && side.writer_of(self.hostgroup) != side.writer_of(wanted)
    }

    #[inline]
    fn is_parkable(self) -> bool {
        self.activity == Activity::Idle
            && match self.protocol {
                Protocol::Mysql => self.pins.has_only_unseen_state(),
                Protocol::Pgsql => self.pins.is_only_stored_code() || self.pins.may_give_way(),
            }
    }

    /// The connection as an input of the route step. `parks` is [`Self::may_park`] for the
    /// statement. `continues` tells whether the statement needs what the previous one left.
    #[inline]
    pub(crate) fn for_routing(
        self,
        parks: impl FnOnce() -> bool,
        continues: impl FnOnce() -> bool,
    ) -> HeldConnection {
        // PostgreSQL keeps a connection without pins only within a batch, which may hold a BEGIN.
        let (has_state, is_needed) = match self.protocol {
            Protocol::Mysql => (self.pins.has_state(), self.pins.is_hard()),
            Protocol::Pgsql => (!self.pins.is_empty(), true),
        };
        let affinity = if has_state && self.is_parkable() && parks() {
            Affinity::None
        } else if has_state && self.activity != Activity::InTransaction {
            Affinity::SessionState
        } else if is_needed || continues() {
            Affinity::Transaction
        } else {
            Affinity::None
        };
        HeldConnection {
            hostgroup: self.hostgroup,
            affinity,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::pins::Pin::{self, StoredCode, Temporary, Warnings};

    use super::Activity::{Idle, InRequest, InTransaction};
    use super::Affinity::{None as Free, SessionState, Transaction};
    use super::Protocol::{Mysql, Pgsql};
    use super::*;

    #[test]
    fn where_a_statement_must_run() {
        // The words say what holds for the statement: it goes to another domain, or continues.
        for (protocol, pins, activity, words, expected) in [
            (Mysql, &[Warnings][..], Idle, "", Free),
            (Mysql, &[Warnings], Idle, "continues", Transaction),
            (Mysql, &[Pin::Transaction], InTransaction, "", Transaction),
            (Mysql, &[Temporary], Idle, "elsewhere", SessionState),
            (Mysql, &[StoredCode], Idle, "", SessionState),
            (Mysql, &[StoredCode], Idle, "elsewhere", Free),
            (Pgsql, &[], InRequest, "", Transaction),
            (Pgsql, &[Temporary], Idle, "elsewhere", SessionState),
            (Pgsql, &[StoredCode], Idle, "elsewhere", Free),
            (Pgsql, &[StoredCode], InRequest, "elsewhere", SessionState),
            (
                Pgsql,
                &[StoredCode],
                InTransaction,
                "elsewhere",
                Transaction,
            ),
        ] {
            let held = Held {
                protocol,
                hostgroup: HostgroupId(1),
                pins: PinSet::of(pins),
                activity,
            };
            let found = held.for_routing(|| words == "elsewhere", || words == "continues");
            assert_eq!(found.affinity, expected, "{held:?} {words}");
        }
    }
}
