//! The statements that clients send. `?` is the session's owner number, and `#` a number that grows
//! with each statement. Sessions change only their own rows, so no answer depends on timing. Rules
//! find statements by the aliases `report` and `overdue`.

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::client::Protocol;

use super::connection::{Form, Transaction};

/// Statements of one kind.
struct Group {
    /// How often the group is chosen in each state of [`Transaction`].
    weights: [usize; 3],
    both: &'static [&'static str],
    mysql: &'static [&'static str],
    pgsql: &'static [&'static str],
}

/// All sessions send this same text, so that a session gets results that another has cached.
const ALL_COUNTERS: &str =
    "SELECT CONCAT('owner ', owner, ':', n) AS report FROM counters WHERE n > 0";
const INCREMENT: &str = "UPDATE counters SET n = n + 1 WHERE owner = ?";
const LARGE: &str = "SELECT id, REPEAT(name, 500) AS report FROM items ORDER BY id";

const READS: Group = Group {
    weights: [30, 14, 2],
    both: &[
        ALL_COUNTERS,
        ALL_COUNTERS,
        ALL_COUNTERS,
        "SELECT CONCAT('owner ', owner, ':', n) FROM counters WHERE n > 0",
        "SELECT n FROM counters WHERE owner = ?",
        "SELECT n AS report FROM counters WHERE owner = ?",
        "SELECT n FROM counters WHERE owner = ? FOR UPDATE",
        "SELECT step, settings FROM entries WHERE owner = ? ORDER BY step",
        "WITH own AS (SELECT step FROM entries WHERE owner = ?) SELECT COUNT(*) AS report FROM own",
        "SELECT name, CURRENT_USER FROM items WHERE id = 7",
        "SELECT twice(#)",
    ],
    mysql: &[
        "SELECT FROM_UNIXTIME(86400), 1 / 3 AS report",
        "SELECT @@time_zone, @@div_precision_increment, @@autocommit",
        "SELECT CAST('1 warning' AS SIGNED)",
    ],
    pgsql: &[
        "SELECT to_timestamp(0) AS report",
        "SELECT concat(current_setting('app.tenant', true))",
        "SHOW TimeZone",
    ],
};

/// Reads that last long enough to make other sessions wait, and to be hit by a cancel.
const SLOW_READS: Group = Group {
    weights: [5, 2, 0],
    both: &[
        LARGE,
        "SELECT REPEAT(name, 30000) FROM items WHERE id < 2 ORDER BY id",
    ],
    mysql: &["SELECT SLEEP(0.02) AS report", "SELECT SLEEP(0.01)"],
    pgsql: &["SELECT pg_sleep(0.02) AS report", "SELECT pg_sleep(0.01)"],
};

const PLAIN: Group = Group {
    weights: [0; 3],
    both: &[
        ALL_COUNTERS,
        ALL_COUNTERS,
        ALL_COUNTERS,
        ALL_COUNTERS,
        LARGE,
        INCREMENT,
    ],
    mysql: &[],
    pgsql: &[],
};

const WRITES: Group = Group {
    weights: [14, 14, 1],
    both: &["INSERT INTO entries (owner, step) VALUES (?, #)", INCREMENT],
    mysql: &[],
    pgsql: &[
        "WITH new AS (INSERT INTO entries (owner, step) VALUES (?, #) RETURNING settings) TABLE new",
    ],
};

const BEGINS: Group = Group {
    weights: [7, 1, 0],
    both: &[
        "BEGIN",
        "BEGIN",
        "START TRANSACTION",
        "START TRANSACTION READ ONLY",
    ],
    mysql: &["SET autocommit = 0"],
    pgsql: &["BEGIN ISOLATION LEVEL REPEATABLE READ"],
};

const ENDS: Group = Group {
    weights: [1, 10, 4],
    both: &["COMMIT", "COMMIT", "COMMIT", "ROLLBACK", "COMMIT AND CHAIN"],
    mysql: &["SET autocommit = 1", "SET autocommit = 1"],
    pgsql: &[],
};

const SAVEPOINTS: Group = Group {
    weights: [0, 6, 0],
    both: &["SAVEPOINT a"],
    mysql: &[],
    pgsql: &[],
};

const SAVEPOINT_ENDS: Group = Group {
    weights: [0, 3, 4],
    both: &[
        "ROLLBACK TO SAVEPOINT a",
        "ROLLBACK TO SAVEPOINT a",
        "RELEASE SAVEPOINT a",
    ],
    mysql: &[],
    pgsql: &[],
};

/// A statement that fails during execution. A direct client sends this in place of a statement that
/// a node has ended.
pub(super) const FAILING: &str = "SELECT (SELECT id FROM items)";

const ERRORS: Group = Group {
    weights: [3, 3, 1],
    both: &[
        FAILING,
        "SELECT id FROM missing",
        "UPDATE counters SET n = NULL WHERE owner = ?",
    ],
    mysql: &["SET time_zone = 'nowhere'"],
    pgsql: &[
        "SET TimeZone = 'nowhere'",
        "SELECT 1 / (3 - n) AS report FROM generate_series(1, 5) n",
    ],
};

const SETTINGS: Group = Group {
    weights: [3, 2, 0],
    both: &[],
    mysql: &[
        "SET time_zone = '+09:00'",
        "SET time_zone = CONCAT('-03', ':00')",
        "SET time_zone = DEFAULT",
        "SET div_precision_increment = 7",
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET SESSION TRANSACTION READ ONLY",
        "SET SESSION TRANSACTION READ WRITE",
    ],
    pgsql: &[
        "SET TimeZone = 'Asia/Tokyo'",
        "RESET TimeZone",
        "SET app.tenant = 'a'",
        "SELECT set_config('app.tenant', 'b', false)",
        "SET application_name = 'shop'",
    ],
};

const LOCAL_SETTINGS: Group = Group {
    weights: [0, 3, 0],
    both: &[],
    mysql: &[
        "SET STATEMENT time_zone = '+01:00' FOR INSERT INTO entries (owner, step) VALUES (?, #)",
    ],
    pgsql: &[
        "SET LOCAL app.tenant = 'c'",
        "SELECT set_config('app.tenant', 'd', true)",
        "SET LOCAL TimeZone = 'America/Lima'",
    ],
};

const PINS: Group = Group {
    weights: [1, 1, 0],
    both: &[
        "CREATE TEMPORARY TABLE mine (n INT)",
        "SELECT COUNT(*) FROM mine",
    ],
    mysql: &[
        "DROP TEMPORARY TABLE mine",
        "SET @mine = #",
        "SELECT @mine + 0e0",
    ],
    pgsql: &[
        "DROP TABLE mine",
        "SELECT pg_advisory_lock(?)",
        "SELECT pg_advisory_unlock(?)",
    ],
};

const GROUPS: [Group; 11] = [
    READS,
    SLOW_READS,
    WRITES,
    BEGINS,
    ENDS,
    SAVEPOINTS,
    SAVEPOINT_ENDS,
    ERRORS,
    SETTINGS,
    LOCAL_SETTINGS,
    PINS,
];

/// A write that the firewall does not list.
const UNLISTED: &str = "UPDATE counters SET n = n + 1000 WHERE owner = ? AND 1 = 1";
const FOR_EVER: u32 = 3600;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Compare,
    /// Cancels a statement that would never end.
    Cancel,
    /// Cancels a read that may have ended by then.
    CancelLate,
    /// Waits for a rule's timeout to end the last statement.
    TimeOut,
    /// Expects the firewall's refusal.
    Block,
    Reset,
    /// Closes the socket without waiting for the answer.
    Vanish,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) form: Form,
    pub(super) statements: Vec<String>,
    /// Milliseconds from sending until the client cancels or vanishes.
    pub(super) patience: u64,
}

/// The steps of one session.
pub(super) struct Script {
    pub(super) protocol: Protocol,
    pub(super) random: SeededRandom,
    pub(super) has_firewall: bool,
    pub(super) has_timeouts: bool,
    /// The session keeps to a few statements and has no state, so it shares many cached results.
    pub(super) is_plain: bool,
    /// The last value of `#`.
    pub(super) number: usize,
}

impl Step {
    /// Whether the step has a MySQL setting that spares a transaction which has already begun.
    pub(super) fn sets_next_transaction(&self) -> bool {
        (self.statements.iter()).any(|sql| sql.starts_with("SET SESSION TRANSACTION"))
    }
}

impl Group {
    fn statements(&self, protocol: Protocol) -> Vec<&'static str> {
        [self.both, protocol.pick(self.mysql, self.pgsql)].concat()
    }
}

fn sleep(protocol: Protocol, alias: &str, seconds: u32) -> String {
    let function = protocol.pick("SLEEP", "pg_sleep");
    format!("SELECT {function}({seconds}) AS {alias} FROM items WHERE id < 2")
}

/// A statement of each digest that the firewall has to allow.
pub(super) fn listed(protocol: Protocol) -> Vec<String> {
    let statements = GROUPS.iter().flat_map(|group| group.statements(protocol));
    let statements = statements.chain([protocol.pick("KILL QUERY 1", "DISCARD ALL")]);
    let sleeps = ["report", "overdue"].map(|alias| sleep(protocol, alias, 0));
    statements
        .map(|sql| sql.replace('#', "1"))
        .chain(sleeps)
        .collect()
}

impl Script {
    pub(super) fn next(&mut self, transaction: Transaction) -> Step {
        let mut form = self
            .random
            .of(&[Form::Text, Form::Pipeline, Form::OneShot, Form::Prepared]);
        let is_idle = transaction == Transaction::None;
        let is_healthy = transaction != Transaction::Failed;
        let protocol = self.protocol;
        let endless = |alias| sleep(protocol, alias, FOR_EVER);
        let (action, mut statements) = match self.random.below(200) {
            0..3 if is_healthy => (Action::Cancel, vec![endless("report")]),
            3..7 if is_idle => (Action::CancelLate, vec![self.of(&SLOW_READS)]),
            7 if is_healthy && self.has_timeouts => (Action::TimeOut, vec![endless("overdue")]),
            8 if is_idle && self.has_timeouts => {
                (Action::TimeOut, vec!["BEGIN".into(), endless("overdue")])
            }
            9..12 if is_healthy && self.has_firewall => (Action::Block, vec![UNLISTED.into()]),
            12..15 => (Action::Reset, Vec::new()),
            15 => (Action::Vanish, vec![self.of(&SLOW_READS)]),
            16..18 => (Action::Vanish, self.batch(transaction)),
            _ if self.is_plain => (Action::Compare, vec![self.of(&PLAIN)]),
            18..26 if is_idle => {
                let begin = vec![self.of(&BEGINS)];
                (
                    Action::Compare,
                    [begin, self.batch(Transaction::Open)].concat(),
                )
            }
            26..50 => (Action::Compare, self.batch(transaction)),
            _ => (Action::Compare, vec![self.any(transaction)]),
        };
        // PostgreSQL only warns of a BEGIN within a transaction. No driver changes the isolation
        // level by one.
        for sql in statements.iter_mut().skip(is_idle.into()) {
            if sql.starts_with("BEGIN") {
                *sql = "BEGIN".into();
            }
        }
        // The firewall judges a text as a whole, and cannot list every combination.
        if self.has_firewall && form == Form::Text {
            form = Form::Pipeline;
        }
        let patience = self.random.of(&[0, 1, 5, 20]);
        Step {
            action,
            form,
            statements,
            patience,
        }
    }

    fn batch(&mut self, transaction: Transaction) -> Vec<String> {
        (0..=self.random.below(4))
            .map(|_| self.any(transaction))
            .collect()
    }

    fn any(&mut self, transaction: Transaction) -> String {
        let lots = GROUPS
            .iter()
            .flat_map(|group| std::iter::repeat_n(group, group.weights[transaction as usize]));
        let group = self.random.of(&lots.collect::<Vec<_>>());
        self.of(group)
    }

    fn of(&mut self, group: &Group) -> String {
        self.number += 1;
        let sql = self.random.of(&group.statements(self.protocol));
        sql.replace('#', &self.number.to_string())
    }
}
