//! The grants and settings that a MySQL or MariaDB server lacks.

use std::collections::BTreeSet;

use quorumsql_servers::advice::mysql_grant;
use quorumsql_topology::promotion::{Lack, LackKind, Remedy};
use quorumsql_topology::proof::FILTERS;
use quorumsql_wire::sql::quote;

use super::dialect::Dialect;
use super::inspection::{Channel, REPLICA_FLAG, SOURCE_FLAG, Variables};
use super::lossy_settings::{self, Role};
use super::{Mysql, connection_settings, events};
use crate::error::ExecutorError;
use crate::grants::mysql_privileges;
use crate::lack::{advisory, blocking, cannot_end_sessions, unreachable_socket};
use crate::server::Monitor;

/// The three numbers of a version.
pub type Version = [u32; 3];

/// The required settings: a variable, its good values with the recommended value first, and whether
/// a change needs a restart. Each product has only some of these variables.
const SETTINGS: [(&str, &[&str], bool); 6] = [
    ("log_bin", &["ON"], true),
    ("log_replica_updates", &["ON"], true),
    ("gtid_mode", &["ON"], true),
    ("gtid_strict_mode", &["ON"], false),
    ("sync_binlog", &["1"], false),
    ("innodb_flush_log_at_trx_commit", &["1", "3"], false),
];

/// `SET PERSIST` overrides the option file at the next start.
const PERSISTED_WRITABLE: &str = "SELECT 1 FROM performance_schema.persisted_variables \
    WHERE variable_name = 'read_only' AND variable_value IN ('OFF', '0')";

/// `ALTER INSTANCE DISABLE INNODB REDO_LOG` changes no variable.
const WITHOUT_REDO_LOG: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name = 'Innodb_redo_log_enabled' AND Value = 'OFF'";

impl Mysql {
    pub(super) async fn requirements(
        &mut self,
        monitor: Option<Monitor<'_>>,
    ) -> Result<Vec<Lack>, ExecutorError> {
        let dialect = self.dialect;
        let sql = "SELECT VERSION() AS version, CURRENT_USER() AS account";
        let identity = self.connection.row(sql).await?;
        let version = parse_version(identity.text("version"));
        if let Some(lack) = old_version(identity.text("version"), dialect) {
            return Ok(vec![lack]);
        }

        let mut lacks = Vec::new();
        // The answer includes the privileges of active roles.
        let grants = self.connection.rows("SHOW GRANTS").await?;
        let lines = (grants.iter().flat_map(|row| row.iter())).map(|(_, line)| line);
        let account = identity.text("account");
        let (user, host) = account.rsplit_once('@').unwrap_or((account, "%"));
        let optional = match dialect {
            Dialect::Mysql => ["PROCESS", "CONNECTION_ADMIN"],
            Dialect::Mariadb => ["PROCESS", "CONNECTION ADMIN"],
        };
        let optional = lacking(&optional, lines.clone(), dialect, version).join(", ");
        if !optional.is_empty() {
            let grant = mysql_grant(&format!("{optional} ON *.*"), user, host);
            lacks.push(cannot_end_sessions(grant));
        }
        let missing = missing_privileges(lines, dialect, version).join(", ");
        if !missing.is_empty() {
            lacks.push(blocking(
                format!("the account {account} lacks {missing}"),
                Remedy::AccountSql(mysql_grant(&format!("{missing} ON *.*"), user, host)),
            ));
        }

        let variables = self.variables(&required_names()).await?;
        lacks.extend(wrong_settings(&variables, dialect));
        lacks.extend(wrong_start_options(&variables, dialect));
        let channels = match self.channels().await {
            Err(_) if !missing.is_empty() => Vec::new(),
            channels => channels?,
        };
        lacks.extend(wrong_replication(
            &variables,
            &channels,
            dialect,
            self.login.may_lag,
        ));
        let role = if channels.is_empty() || variables.is_writable() {
            Role::Writer
        } else {
            Role::Replica
        };
        lacks.extend(lossy_settings::lacks(&variables.values, role, dialect));
        if dialect == Dialect::Mysql
            && !self
                .connection
                .rows_if_allowed(WITHOUT_REDO_LOG)
                .await?
                .is_empty()
        {
            lacks.push(advisory(
                "its redo log is disabled, so a crash would destroy its data",
                "ALTER INSTANCE ENABLE INNODB REDO_LOG",
            ));
        }
        if variables.values.is_on("log_bin") {
            lacks.extend(self.log_filter_lack(version, monitor).await?);
        }
        if dialect == Dialect::Mysql
            && !self
                .connection
                .rows_if_allowed(PERSISTED_WRITABLE)
                .await?
                .is_empty()
        {
            lacks.push(advisory("read_only = OFF is persisted, so after a crash it would take writes that no replica confirms", "RESET PERSIST read_only; -- and put read_only = 1 into the option file"));
        }
        let options = &self.login.replication_options;
        let tls = default_tls(dialect, version);
        let unlisted = |channel| connection_settings::unlisted(channel, options, tls, dialect);
        lacks.extend(channels.iter().filter_map(unlisted));
        lacks.extend(events::running_scheduler(&variables, dialect));

        if self.login.server.address.port == 0 {
            lacks.push(unreachable_socket());
        }
        let most = dialect.max_password();
        if self.login.account.password.text().unwrap_or_default().len() > most {
            lacks.push(blocking(
                format!("its replicas cannot use a password of more than {most} bytes"),
                "give the account a shorter password, and set mysql-executor_password",
            ));
        }
        Ok(lacks)
    }
}

impl Mysql {
    /// The part of [`Self::requirements`] that any account can see.
    pub(crate) async fn setting_lacks(mut self) -> Result<Vec<Lack>, ExecutorError> {
        self.connection.leave_session_alone();
        let dialect = self.dialect;
        let identity = self.connection.row("SELECT VERSION() AS version").await?;
        if let Some(lack) = old_version(identity.text("version"), dialect) {
            return Ok(vec![lack]);
        }
        let variables = self.variables(&required_names()).await?;
        let mut lacks = wrong_settings(&variables, dialect);
        lacks.extend(wrong_start_options(&variables, dialect));
        lacks.extend(wrong_replication(&variables, &[], dialect, true));
        let role = if variables.is_writable() {
            Role::Writer
        } else {
            Role::Replica
        };
        lacks.extend(lossy_settings::lacks(&variables.values, role, dialect));
        lacks.extend(events::running_scheduler(&variables, dialect));
        Ok(lacks)
    }
}

/// The variables that the requirements concern.
fn required_names() -> Vec<&'static str> {
    [
        &SETTINGS.map(|(name, ..)| name)[..],
        &FILTERS,
        &[events::SCHEDULER],
        &lossy_settings::names(),
    ]
    .concat()
}

fn old_version(version: &str, dialect: Dialect) -> Option<Lack> {
    let (product, oldest, oldest_name) = match dialect {
        Dialect::Mysql => ("MySQL", [8, 0, 26], "8.0.26"),
        Dialect::Mariadb => ("MariaDB", [10, 11, 0], "10.11"),
    };
    (parse_version(version) < oldest).then(|| {
        blocking(
            format!("its version is {version}"),
            format!("upgrade to {product} {oldest_name} or later"),
        )
    })
}

/// The TLS switches that a former primary gets as a replica, from the executor or by default.
pub fn default_tls(dialect: Dialect, version: Version) -> &'static [&'static str] {
    match dialect {
        Dialect::Mysql => &["SOURCE_SSL"],
        Dialect::Mariadb if version >= [11, 4, 0] => {
            &["SOURCE_SSL", "SOURCE_SSL_VERIFY_SERVER_CERT"]
        }
        Dialect::Mariadb => &[],
    }
}

/// Reads the value of `@@version`.
pub fn parse_version(text: &str) -> Version {
    let mut numbers = text
        .split(['.', '-'])
        .map(|number| number.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

/// The needed privileges that the lines of `SHOW GRANTS` do not give.
fn missing_privileges<'a>(
    lines: impl Iterator<Item = &'a str>,
    dialect: Dialect,
    version: Version,
) -> Vec<&'static str> {
    let needed = mysql_privileges(dialect == Dialect::Mariadb);
    lacking(needed, lines, dialect, version)
}

/// The `wanted` privileges that the lines of `SHOW GRANTS` do not give.
fn lacking<'a>(
    wanted: &[&'static str],
    lines: impl Iterator<Item = &'a str>,
    dialect: Dialect,
    version: Version,
) -> Vec<&'static str> {
    let global = lines.filter_map(|line| line.strip_prefix("GRANT ")?.split_once(" ON *.* TO "));
    // A list with a quote belongs to another kind of grant, in which a name merely contains " ON
    // *.* TO ".
    let lists = global.filter(|(list, _)| !list.contains(['`', '\'', '"']));
    let held: BTreeSet<_> = (lists.flat_map(|(list, _)| list.split(',')).map(str::trim)).collect();
    let is_held = |privilege: &str| {
        let is_part_of_super = match privilege {
            "REPLICATION SLAVE" | "RELOAD" | "PROCESS" | "READ_ONLY ADMIN" => false,
            _ => dialect == Dialect::Mysql || version < [11, 0, 0],
        };
        held.contains(privilege)
            || held.contains("ALL PRIVILEGES")
            || (is_part_of_super && held.contains("SUPER"))
            || (privilege == "REPLICA MONITOR" && held.contains("SLAVE MONITOR"))
    };
    wanted
        .iter()
        .copied()
        .filter(|privilege| !is_held(privilege))
        .collect()
}

fn wrong_settings(variables: &Variables, dialect: Dialect) -> Vec<Lack> {
    let mut lacks = Vec::new();
    for (name, good, needs_restart) in SETTINGS {
        let Some(value) = (variables.values.get(name)).filter(|value| !good.contains(value)) else {
            continue;
        };
        let name = dialect.variable(name);
        let setting = match name.as_str() {
            "log_bin" => name.clone(),
            "gtid_mode" => "gtid_mode = ON and enforce_gtid_consistency = ON".into(),
            _ => format!("{name} = {}", good[0]),
        };
        let remedy = if needs_restart {
            Remedy::Restart(format!("put {setting} into the option file, and restart"))
        } else {
            Remedy::Setting(dialect.set_permanently(&setting))
        };
        lacks.push(blocking(format!("{name} is {value}"), remedy));
    }
    for (flag, side) in [(SOURCE_FLAG, "source"), (REPLICA_FLAG, "replica")] {
        if variables.values.get(flag).is_none() {
            lacks.push(blocking(
                format!("the plugin rpl_semi_sync_{side} is not installed"),
                format!(
                    "INSTALL PLUGIN rpl_semi_sync_{side} SONAME 'semisync_{side}.so'; \
                     -- with super_read_only off, and after UNINSTALL PLUGIN {} if that is installed",
                    Dialect::Mariadb.variable(&format!("rpl_semi_sync_{side}"))
                ),
            ));
        }
    }
    lacks
}

/// The start options that would be unsafe after a restart. Once a statement has set a variable, the
/// server hides the value with which it started.
fn wrong_start_options(variables: &Variables, dialect: Dialect) -> Vec<Lack> {
    let mut lacks = Vec::new();
    if variables.is_writable() && !variables.is_set_by_sql("read_only") {
        lacks.push(blocking(
            "it starts writable, so after a crash it would take writes that no replica confirms",
            "put read_only = 1 into the option file; on the primary, then run SET GLOBAL read_only = 0",
        ));
    }
    for flag in [SOURCE_FLAG, REPLICA_FLAG] {
        if variables.values.is_on(flag) && !variables.is_set_by_sql(flag) {
            let name = dialect.variable(flag);
            lacks.push(Lack {
                problem: format!("it starts with {name} on, which only the failover user may set"),
                remedy: Remedy::Restart(format!("remove {name} from the option file, and restart")),
                // Such a replica confirms commits although the Raft log does not list it.
                kind: if flag == REPLICA_FLAG {
                    LackKind::Blocking
                } else {
                    LackKind::Advisory
                },
            });
        }
    }
    lacks
}

fn wrong_replication(
    variables: &Variables,
    channels: &[Channel],
    dialect: Dialect,
    may_lag: bool,
) -> Vec<Lack> {
    let mut lacks = Vec::new();
    for channel in channels {
        let delay = channel.0.text("sql_delay");
        if !channel.name().is_empty() {
            let name = quote::string(channel.name());
            lacks.push(blocking(
                format!(
                    "it has the replication channel {name}, and only the default one is managed"
                ),
                match dialect {
                    Dialect::Mysql => {
                        format!(
                            "STOP REPLICA FOR CHANNEL {name}; RESET REPLICA ALL FOR CHANNEL {name}"
                        )
                    }
                    Dialect::Mariadb => format!("STOP REPLICA {name}; RESET REPLICA {name} ALL"),
                },
            ));
        } else if !may_lag && !matches!(delay, "" | "0") {
            let option = dialect.variable("source_delay").to_ascii_uppercase();
            let change = dialect.change_source_title();
            lacks.push(blocking(
                format!("it applies changes with a delay of {delay} s, but its promotion_rule is not must_not"),
                format!("while the primary runs, because this discards the relay log: STOP REPLICA; {change} {option} = 0; START REPLICA"),
            ));
        }
    }
    for filter in FILTERS {
        let mut rows = (channels.iter().map(|channel| &channel.0)).chain([&variables.values]);
        if rows.any(|row| !row.text(filter).is_empty()) {
            lacks.push(blocking(
                format!("it has the filter {filter}, so it confirms writes that it does not keep"),
                format!("remove {filter}, and rebuild the server if it has skipped changes"),
            ));
        }
    }
    lacks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileges_count_from_roles_super_and_all() {
        let missing = |version: &str, lines: &[&str]| {
            let dialect = if version.contains("MariaDB") {
                Dialect::Mariadb
            } else {
                Dialect::Mysql
            };
            missing_privileges(lines.iter().copied(), dialect, parse_version(version)).join(", ")
        };
        let with_super = ["GRANT RELOAD, SUPER, REPLICATION SLAVE ON *.* TO `e`@`%`"];
        assert_eq!(missing("8.0.26", &with_super), "");
        assert_eq!(missing("10.11.19-MariaDB", &with_super), "READ_ONLY ADMIN");
        assert!(missing("11.4.2-MariaDB", &with_super).contains("REPLICATION MASTER ADMIN"));
        let by_role = [
            "GRANT `admin` TO `e`@`%`",
            "GRANT ALL PRIVILEGES ON *.* TO `admin`",
        ];
        assert_eq!(missing("11.4.2-MariaDB", &by_role), "");
        let some = [
            "GRANT ALL PRIVILEGES ON `demo`.* TO `e`@`%`",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO `e`@`%`",
            "GRANT REPLICATION_SLAVE_ADMIN,SYSTEM_VARIABLES_ADMIN ON *.* TO `e`@`%`",
        ];
        assert_eq!(missing("9.6.0", &some), "RELOAD");
    }
}
