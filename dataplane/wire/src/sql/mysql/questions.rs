//! Finds reads that ask about their server, which a replica would answer differently from its
//! source.

use crate::sql::Effects;
use crate::sql::token::Token;

/// The prefixes of system variables that reveal a server's role or replication state.
const ROLE_VARIABLES: &[&str] = &[
    "read_only",
    "super_read_only",
    "innodb_read_only",
    "gtid_",
    "log_bin",
    "rpl_semi_sync_",
];

/// The functions and tables that reveal a server's role or replication state.
const ROLE_NAMES: &[&str] = &[
    "binlog_gtid_pos",
    "global_status",
    "global_variables",
    "gtid_executed",
    "gtid_slave_pos",
    "master_gtid_wait",
    "master_pos_wait",
    "replication_applier_status",
    "replication_connection_status",
    "replication_group_members",
    "session_variables",
    "source_pos_wait",
    "system_variables",
    "wait_for_executed_gtid_set",
];

/// The functions, tables and schema that reveal locks, sessions and transactions.
const STATE_NAMES: &[&str] = &[
    "data_lock_waits",
    "data_locks",
    "innodb_lock_waits",
    "innodb_locks",
    "innodb_trx",
    "is_free_lock",
    "is_used_lock",
    "metadata_lock_info",
    "metadata_locks",
    "performance_schema",
    "processlist",
    "release_all_locks",
    "release_lock",
];

/// The words of a SHOW that describes the server, not the data.
const SHOWN: &[&str] = &[
    "binary",
    "binlog",
    "master",
    "open",
    "relaylog",
    "replica",
    "replicas",
    "slave",
    "status",
    "variables",
];

/// Collects what one statement asks about its server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Questions {
    pub(super) effects: Effects,
    behind: Behind,
}

/// The last tokens, where they matter for the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Behind {
    #[default]
    Other,
    /// The schema of views on `performance_schema`, if a dot follows.
    Sys,
    ShowVariables,
    ShowVariablesLike,
}

impl Questions {
    /// Takes the next token. `is_show` is true in a SHOW statement.
    pub(super) fn on_token(&mut self, token: Token<'_>, is_show: bool) {
        let behind = std::mem::take(&mut self.behind);
        match token {
            Token::Symbol(b'.') if behind == Behind::Sys => self.effects |= Effects::ASKS_STATE,
            // Like `@@server_id`, these are asked to see where a read runs.
            Token::String(b"server_id" | b"hostname") if behind == Behind::ShowVariablesLike => {
                self.effects = self.effects.without(Effects::ASKS_ROLE);
            }
            Token::SystemVariable(_, name) if is_role_variable(name) => {
                self.effects |= Effects::ASKS_ROLE;
            }
            Token::Word(_, name) | Token::Quoted(name) => {
                let is = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
                self.behind = match behind {
                    _ if is(&"sys") => Behind::Sys,
                    _ if is_show && is(&"variables") => Behind::ShowVariables,
                    Behind::ShowVariables if is(&"like") => Behind::ShowVariablesLike,
                    _ => Behind::Other,
                };
                if STATE_NAMES.iter().any(is) {
                    self.effects |= Effects::ASKS_STATE;
                } else if ROLE_NAMES.iter().any(is) || is_show && SHOWN.iter().any(is) {
                    self.effects |= Effects::ASKS_ROLE;
                }
            }
            _ => {}
        }
    }
}

/// Whether a token of stored code tells a replica from its source.
pub(super) fn asks_role(token: Token<'_>) -> bool {
    let mut questions = Questions::default();
    questions.on_token(token, false);
    questions.effects.contains(Effects::ASKS_ROLE)
}

fn is_role_variable(name: &[u8]) -> bool {
    ROLE_VARIABLES.iter().any(|known| {
        let start = name.get(..known.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(known.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use crate::sql::{Effects, ScanOptions, StatementFacts, scan_mysql};

    #[test]
    fn what_a_replica_answers_differently() {
        let role = Effects::ASKS_ROLE;
        let state = Effects::ASKS_STATE;
        for (sql, expected) in [
            ("SELECT @@GLOBAL.READ_ONLY", role),
            ("SELECT @@gtid_binlog_pos", role),
            ("SHOW GLOBAL VARIABLES LIKE 'read_only'", role),
            ("SHOW VARIABLES LIKE 'server_id'", Effects::NONE),
            ("SHOW VARIABLES WHERE Value LIKE 'server_id' OR 1", role),
            ("SHOW STATUS; SHOW VARIABLES LIKE 'hostname'", role),
            ("SHOW REPLICA STATUS", role),
            ("SELECT IS_FREE_LOCK('k')", state),
            (
                "SELECT 1; SELECT * FROM information_schema.`PROCESSLIST`",
                state,
            ),
            ("SELECT * FROM performance_schema.threads", state),
            ("SELECT * FROM sys.session", state),
            (
                "SELECT @@server_id, read_only, status, sys FROM threads",
                Effects::NONE,
            ),
            ("SHOW TABLES", Effects::NONE),
            ("SET GLOBAL read_only = NOT @@read_only", Effects::NONE),
        ] {
            let mut facts = StatementFacts::new();
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            let others = facts.effects.without(Effects::QUESTIONS);
            assert_eq!(facts.effects.without(others), expected, "{sql}");
        }
    }
}
