//! Finds the variables with which a write can be missing although all positions agree. Pure.
//!
//! The sources are "Replication and Binary Logging Options and Variables" in MySQL's manual, and
//! "Replication and Binary Log System Variables" in MariaDB's. No default value is reported.
//!
//! `sync_relay_log` and `relay_log_recovery` may have any value, because a promotion never relies on
//! the relay log of a replica that has restarted.

use quorumsql_topology::promotion::Lack;

use super::dialect::Dialect;
use crate::connection::Row;
use crate::lack::{advisory, lossy, unverified};

/// A server's part in replication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Writer,
    Replica,
}

struct Rule {
    name: &'static str,
    is_bad: fn(&str) -> bool,
    /// The role in which a bad value loses writes. In any other role, the value is only a warning.
    loses_as: Option<Role>,
    good: &'static str,
    effect: &'static str,
}

const RULES: &[Rule] = &[
    Rule {
        name: "binlog_error_action",
        is_bad: |value| value == "IGNORE_ERROR",
        loses_as: Some(Role::Writer),
        good: "ABORT_SERVER",
        effect: "after an error of its binary log it commits without any replica",
    },
    Rule {
        name: "binlog_format",
        is_bad: |value| value == "STATEMENT",
        loses_as: Some(Role::Writer),
        good: "ROW",
        effect: "a statement can write other rows on its replicas",
    },
    Rule {
        name: "replica_skip_errors",
        is_bad: |value| !matches!(value, "" | "OFF"),
        loses_as: Some(Role::Replica),
        good: "OFF",
        effect: "as a replica it drops the changes that fail",
    },
    Rule {
        name: "replica_exec_mode",
        is_bad: |value| value == "IDEMPOTENT",
        loses_as: Some(Role::Replica),
        good: "STRICT",
        effect: "as a replica it drops the changes that find no row",
    },
    Rule {
        name: "replica_type_conversions",
        is_bad: |value| value.contains("ALL_LOSSY"),
        loses_as: Some(Role::Replica),
        good: "''",
        effect: "as a replica it truncates values",
    },
    Rule {
        name: "sql_replica_skip_counter",
        is_bad: |value| value != "0",
        loses_as: Some(Role::Replica),
        good: "0",
        effect: "as a replica it skips the next changes",
    },
    Rule {
        name: "replicate_events_marked_for_skip",
        is_bad: |value| value.starts_with("FILTER"),
        loses_as: Some(Role::Replica),
        good: "REPLICATE",
        effect: "as a replica it drops the changes of sessions with skip_replication",
    },
    Rule {
        name: "default_storage_engine",
        is_bad: keeps_no_rows,
        loses_as: Some(Role::Replica),
        good: "InnoDB",
        effect: "its new tables do not keep their rows",
    },
    Rule {
        name: "enforce_storage_engine",
        is_bad: keeps_no_rows,
        loses_as: Some(Role::Replica),
        good: "InnoDB",
        effect: "its new tables do not keep their rows",
    },
    Rule {
        name: "default_storage_engine",
        is_bad: has_no_transactions,
        loses_as: None,
        good: "InnoDB",
        effect: "after a crash its new tables can disagree with its binary log",
    },
    Rule {
        name: "enforce_storage_engine",
        is_bad: has_no_transactions,
        loses_as: None,
        good: "InnoDB",
        effect: "after a crash its new tables can disagree with its binary log",
    },
    Rule {
        name: "replica_run_triggers_for_rbr",
        is_bad: |value| value != "NO",
        loses_as: None,
        good: "NO",
        effect: "its triggers can change replicated rows",
    },
    Rule {
        name: "gtid_ignore_duplicates",
        is_bad: |value| value == "ON",
        loses_as: None,
        good: "OFF",
        effect: "as a replica it drops a transaction whose sequence number it has seen",
    },
    Rule {
        name: "replica_sql_verify_checksum",
        is_bad: |value| value == "OFF",
        loses_as: None,
        good: "ON",
        effect: "as a replica it can apply a damaged change",
    },
    Rule {
        name: "binlog_direct_non_transactional_updates",
        is_bad: |value| value == "ON",
        loses_as: None,
        good: "OFF",
        effect: "its replicas can get statements in another order",
    },
    Rule {
        name: "innodb_force_recovery",
        is_bad: |value| value != "0",
        loses_as: None,
        good: "0",
        effect: "it ignores damage and may refuse writes",
    },
];

/// The values that are safe only on some storage, such as one with atomic writes.
const STORAGE: [(&str, &[&str]); 4] = [
    ("binlog_checksum", &["NONE"]),
    ("binlog_storage_engine", &["innodb", "InnoDB"]),
    ("innodb_doublewrite", &["OFF", "DETECT_ONLY"]),
    (
        "innodb_flush_method",
        &["nosync", "littlesync", "O_DIRECT_NO_FSYNC"],
    ),
];

/// The variables that hold statements for each new session or applier.
const SCRIPTS: [&str; 2] = ["init_connect", "init_replica"];

fn keeps_no_rows(engine: &str) -> bool {
    matches!(engine, "BLACKHOLE" | "MEMORY")
}

fn has_no_transactions(engine: &str) -> bool {
    matches!(engine, "MyISAM" | "Aria" | "CSV" | "ARCHIVE")
}

/// The variables that [`lacks`] reads.
pub(super) fn names() -> Vec<&'static str> {
    let rules = RULES.iter().map(|rule| rule.name);
    rules
        .chain(STORAGE.map(|(name, _)| name))
        .chain(SCRIPTS)
        .collect()
}

pub(super) fn lacks(variables: &Row, role: Role, dialect: Dialect) -> Vec<Lack> {
    let mut lacks = Vec::new();
    for rule in RULES {
        let value = variables
            .get(rule.name)
            .filter(|value| (rule.is_bad)(value));
        lacks.extend(value.map(|value| rule.lack(value, role, dialect)));
    }
    for (name, unsafe_values) in STORAGE {
        let value = variables.text(name);
        if unsafe_values.contains(&value) {
            lacks.push(unverified(
                "the crash safety",
                &format!("{name} is {value}"),
            ));
        }
    }
    for name in SCRIPTS {
        // Only a warning, because a script that audits logins turns the log on again.
        if variables
            .text(name)
            .to_ascii_lowercase()
            .contains("sql_log_bin")
        {
            let name = dialect.variable(name);
            lacks.push(advisory(
                format!("its {name} sets sql_log_bin, so writes may reach no replica"),
                format!("remove sql_log_bin from {name}"),
            ));
        }
    }
    lacks
}

impl Rule {
    fn lack(&self, value: &str, role: Role, dialect: Dialect) -> Lack {
        let name = dialect.variable(self.name);
        let problem = format!("{name} is {value}, so {}", self.effect);
        let setting = format!("{name} = {}", self.good);
        let remedy = match self.name {
            "replica_skip_errors" | "innodb_force_recovery" | "enforce_storage_engine" => {
                format!("remove {name} from the option file, and restart")
            }
            "sql_replica_skip_counter" | "replicate_events_marked_for_skip" => {
                format!(
                    "SET GLOBAL {setting}; -- with replication stopped; remove it from the option file"
                )
            }
            "binlog_format" => {
                dialect.set_permanently(&setting)
                    + "; -- open sessions keep the old format, so end them"
            }
            _ => dialect.set_permanently(&setting),
        };
        if self.loses_as == Some(role) {
            lossy(
                problem,
                remedy + "; -- then rebuild a replica whose rows differ",
            )
        } else {
            advisory(problem, remedy)
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_topology::promotion::LackKind::{Advisory, Lossy, Unverified};

    use super::*;

    #[test]
    fn a_value_loses_writes_only_in_the_role_that_uses_it() {
        for (name, value, expected) in [
            ("binlog_format", "MIXED", [None, None]),
            ("binlog_format", "STATEMENT", [Some(Lossy), Some(Advisory)]),
            ("replica_skip_errors", "1062", [Some(Advisory), Some(Lossy)]),
            ("replica_type_conversions", "ALL_NON_LOSSY", [None, None]),
            ("default_storage_engine", "MyISAM", [Some(Advisory); 2]),
            ("init_connect", "SET SQL_LOG_BIN = 0", [Some(Advisory); 2]),
            ("innodb_doublewrite", "OFF", [Some(Unverified); 2]),
        ] {
            let variables = Row::from_iter([(name, value)]);
            let kind = |role| Some(lacks(&variables, role, Dialect::Mysql).pop()?.kind);
            assert_eq!(
                [Role::Writer, Role::Replica].map(kind),
                expected,
                "{name} = {value}"
            );
        }
    }
}
