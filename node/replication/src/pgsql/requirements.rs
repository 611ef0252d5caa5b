//! The grants and settings that a PostgreSQL server lacks. Any role may run these statements.

use quorumsql_topology::promotion::{Lack, LackKind, Remedy};
use quorumsql_wire::sql::quote::pgsql_identifier;

use super::{connection_settings, settings, slots};
use crate::connection::{Connection, Row};
use crate::error::ExecutorError;
use crate::grants::{PGSQL_FUNCTIONS, PGSQL_PARAMETERS, PGSQL_REWIND_FUNCTIONS, PGSQL_ROLES};
use crate::lack::{advisory, blocking, cannot_end_sessions, unreachable_socket};
use crate::secrets::PasswordSource;
use crate::server::Login;

const MIN_VERSION: u32 = 150_000;

const SETTINGS: &str = "SELECT name, setting, source, context FROM pg_settings WHERE name IN (\
    'allow_alter_system', 'data_checksums', 'fsync', 'full_page_writes', 'hot_standby', \
    'data_sync_retry', 'ignore_checksum_failure', 'ignore_invalid_pages', 'zero_damaged_pages', \
    'recovery_target', 'recovery_target_lsn', 'recovery_target_name', 'recovery_target_time', \
    'recovery_target_xid', 'in_hot_standby', \
    'max_slot_wal_keep_size', 'max_wal_senders', 'primary_conninfo', 'recovery_min_apply_delay', \
    'recovery_target_timeline', 'server_version', 'server_version_num', 'synchronous_commit', \
    'synchronous_standby_names', 'wal_keep_size', 'wal_log_hints')";

/// The roles and databases whose commits do not wait for a standby's disk.
const WEAK_DEFAULTS: &str = "SELECT rolname, datname, split_part(entry, '=', 2) AS level \
    FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS entry \
    LEFT JOIN pg_roles AS r ON r.oid = setrole LEFT JOIN pg_database AS d ON d.oid = setdatabase \
    WHERE entry ~* '^synchronous_commit=' AND entry !~* '=(on|true|yes|1|remote_apply)$' \
    ORDER BY 1, 2 LIMIT 20";

/// The switches with which a server goes on after it has lost a page (manual, "Error Handling" and
/// "Developer Options").
const HIDING_DAMAGE: [&str; 4] = [
    "data_sync_retry",
    "ignore_checksum_failure",
    "ignore_invalid_pages",
    "zero_damaged_pages",
];

/// The values and origins of settings, by name.
struct Settings {
    values: Row,
    sources: Row,
    /// When a change takes effect.
    contexts: Row,
}

pub(super) async fn lacks(
    connection: &mut Connection,
    login: &Login,
) -> Result<Vec<Lack>, ExecutorError> {
    let found = Settings::read(connection).await?;
    if let Some(lack) = found.old_version()? {
        return Ok(vec![lack]);
    }
    let values = &found.values;
    let mut lacks = missing_grants(&connection.row(&privileges_query()).await?);
    // An alert names the first lack only, and this one can lose data.
    lacks.splice(..0, super::unarchived::lack(connection).await?);
    // A primary may still have the `primary_conninfo` of its time as a standby.
    if values.is_on("in_hot_standby") {
        let conninfo = values.text("primary_conninfo");
        let options = &login.replication_options;
        lacks.extend(connection_settings::unlisted(conninfo, options));
    }
    lacks.extend(found.lacks(login.may_lag));
    lacks.extend(found.risks(login.may_lag));
    lacks.extend(slots::lacks(connection, login).await?);
    let weak_defaults = connection.rows(WEAK_DEFAULTS).await?;
    lacks.extend(
        weak_defaults
            .iter()
            .map(|row| weak_default(row.get("rolname"), row.get("datname"), row.text("level"))),
    );
    let address = &login.server.address;
    if address.port == 0 {
        lacks.push(unreachable_socket());
    }
    let options = &login.replication_options;
    let password = &PasswordSource::Setting;
    if let Err(problem) = settings::conninfo(address, address, &login.account, options, password) {
        let remedy = "change pgsql-executor_password or replication_options";
        lacks.push(blocking(problem.to_string(), remedy));
    }
    Ok(lacks)
}

/// The part of [`lacks`] that any role can see.
pub(crate) async fn setting_lacks(
    connection: &mut Connection,
    may_lag: bool,
) -> Result<Vec<Lack>, ExecutorError> {
    let found = Settings::read(connection).await?.without_own_values();
    if let Some(lack) = found.old_version()? {
        return Ok(vec![lack]);
    }
    let mut lacks = found.lacks(may_lag);
    lacks.extend(found.risks(may_lag));
    // Setup's grants will let the executor keep slots.
    if found.values.text("max_slot_wal_keep_size") == "-1" {
        lacks.push(slots::no_wal_limit());
    }
    Ok(lacks)
}

/// The query for the role's privileges: one row, with a column named after each role, parameter and
/// function.
fn privileges_query() -> String {
    let column = |test: &str, name: &str, privilege: &str| {
        format!("{test}('{name}', '{privilege}') AS \"{name}\"")
    };
    let roles = PGSQL_ROLES.map(|name| column("pg_has_role", name, "USAGE"));
    let parameters =
        PGSQL_PARAMETERS.map(|name| column("has_parameter_privilege", name, "ALTER SYSTEM"));
    let functions = (PGSQL_FUNCTIONS.iter().chain(&PGSQL_REWIND_FUNCTIONS))
        .map(|name| column("has_function_privilege", name, "EXECUTE"));
    let columns: Vec<_> = (roles.into_iter().chain(parameters).chain(functions)).collect();
    format!(
        "SELECT rolname, rolinherit, rolreplication OR rolsuper AS replicates, \
         pg_has_role('pg_signal_backend', 'USAGE') AS signals, \
         current_database() AS datname, {} FROM pg_roles WHERE rolname = session_user",
        columns.join(", ")
    )
}

fn missing_grants(held: &Row) -> Vec<Lack> {
    let role = pgsql_identifier(held.text("rolname"));
    let database = held.text("datname");
    let missing = |names: &[&str]| {
        let names = names.iter().filter(|name| !held.is_on(name));
        Some(names.copied().collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
    };
    let mut lacks = Vec::new();
    if !held.is_on("signals") {
        lacks.push(cannot_end_sessions(format!(
            "GRANT pg_signal_backend TO {role}"
        )));
    }
    if !held.is_on("replicates") {
        lacks.push(blocking(
            format!("the role {role} may not replicate"),
            Remedy::AccountSql(format!("ALTER ROLE {role} REPLICATION")),
        ));
    }
    if let Some(roles) = missing(&PGSQL_ROLES) {
        if !held.is_on("rolinherit") {
            lacks.push(blocking(
                format!("the role {role} inherits no privileges"),
                Remedy::AccountSql(format!("ALTER ROLE {role} INHERIT")),
            ));
        }
        lacks.push(blocking(
            format!("the role {role} lacks the privileges of {roles}"),
            Remedy::AccountSql(format!("GRANT {roles} TO {role}")),
        ));
    }
    if let Some(parameters) = missing(&PGSQL_PARAMETERS) {
        lacks.push(blocking(
            format!("the role {role} may not change {parameters}"),
            Remedy::AccountSql(format!(
                "GRANT ALTER SYSTEM ON PARAMETER {parameters} TO {role}"
            )),
        ));
    }
    for (functions, kind, note) in [
        (PGSQL_FUNCTIONS, LackKind::Blocking, ""),
        (
            PGSQL_REWIND_FUNCTIONS,
            LackKind::Advisory,
            ", as quorumsql rejoin does",
        ),
    ] {
        lacks.extend(missing(&functions).map(|functions| Lack {
            problem: format!(
                "the role {role} may not call {functions} in the database {database}{note}"
            ),
            remedy: Remedy::AccountSql(format!("GRANT EXECUTE ON FUNCTION {functions} TO {role}")),
            kind,
        }));
    }
    lacks
}

impl Settings {
    async fn read(connection: &mut Connection) -> Result<Self, ExecutorError> {
        let rows = connection.rows(SETTINGS).await?;
        let column =
            |column| (rows.iter().map(|row| (row.text("name"), row.text(column)))).collect();
        Ok(Self {
            values: column("setting"),
            sources: column("source"),
            contexts: column("context"),
        })
    }

    /// Drops the values that the session's role or database has set, which are not the server's.
    fn without_own_values(self) -> Self {
        let of_server = |row: &Row| {
            let kept = row.iter().filter(|(name, _)| !self.is_of_session(name));
            kept.collect()
        };
        Self {
            values: of_server(&self.values),
            sources: of_server(&self.sources),
            contexts: of_server(&self.contexts),
        }
    }

    fn is_of_session(&self, name: &str) -> bool {
        matches!(
            self.sources.text(name),
            "global" | "database" | "user" | "database user"
        )
    }

    fn old_version(&self) -> Result<Option<Lack>, ExecutorError> {
        let is_old = self.values.number::<u32>("server_version_num")? < MIN_VERSION;
        let problem = format!("it is PostgreSQL {}", self.values.text("server_version"));
        Ok(is_old.then(|| blocking(problem, "upgrade to PostgreSQL 15 or later")))
    }

    fn lacks(&self, may_lag: bool) -> Vec<Lack> {
        let mut lacks = Vec::new();
        let is = |name, value| self.values.text(name) == value;
        // Each entry has a setting, its good values with the recommended value first, and the
        // effect of a bad value.
        let needed: [(_, &[_], _); 5] = [
            (
                "synchronous_commit",
                &["on", "remote_apply"],
                "commits do not wait for a standby's disk",
            ),
            ("fsync", &["on"], "it can lose what it has confirmed"),
            (
                "allow_alter_system",
                &["on"],
                "the failover user cannot change its settings",
            ),
            (
                "recovery_min_apply_delay",
                &["0"],
                "it needs promotion_rule must_not, or a failover would wait for the delay",
            ),
            (
                "recovery_target_timeline",
                &["latest"],
                "it would not follow a promoted server",
            ),
        ];
        for (name, good, effect) in needed {
            let is_free = may_lag && name == "recovery_min_apply_delay";
            if !is_free && (self.values.get(name)).is_some_and(|value| !good.contains(&value)) {
                lacks.push(self.wrong(name, good[0], effect));
            }
        }
        if is("max_wal_senders", "0") {
            lacks.push(self.wrong("max_wal_senders", "10", "no standby can connect"));
        }
        for name in PGSQL_PARAMETERS {
            if self.is_on_command_line(name) {
                lacks.push(blocking(
                    format!("its command line sets {name}, so ALTER SYSTEM has no effect"),
                    Remedy::Restart(format!(
                        "restart the server without {name} on its command line"
                    )),
                ));
            }
        }
        if self.is_of_session("synchronous_commit") {
            lacks.push(blocking(
                "the failover user's role or database has its own synchronous_commit, which hides the server's",
                "RESET synchronous_commit by ALTER ROLE or ALTER DATABASE; psql's \\drds shows where it is set",
            ));
        }
        let has_few_senders = is("max_wal_senders", "1") || is("max_wal_senders", "2");
        let has_no_hints = is("wal_log_hints", "off") && is("data_checksums", "off");
        let no_rewind = "quorumsql rejoin cannot rewind it";
        for (is_lacking, name, good, effect) in [
            (
                has_few_senders,
                "max_wal_senders",
                "10",
                "a standby may find no free connection",
            ),
            (has_no_hints, "wal_log_hints", "on", no_rewind),
            (
                is("full_page_writes", "off"),
                "full_page_writes",
                "on",
                no_rewind,
            ),
            (
                is("wal_keep_size", "0"),
                "wal_keep_size",
                "1GB",
                "it may remove WAL that a standby or quorumsql rejoin needs",
            ),
            (
                is("hot_standby", "off"),
                "hot_standby",
                "on",
                "it would accept no connection as a standby",
            ),
        ] {
            if is_lacking {
                let Lack {
                    problem, remedy, ..
                } = self.wrong(name, good, effect);
                lacks.push(advisory(problem, remedy));
            }
        }
        lacks
    }

    /// The settings that lose nothing by themselves: a page must be damaged first, and a standby that
    /// has reached a recovery target is never taken for complete.
    fn risks(&self, may_lag: bool) -> impl Iterator<Item = Lack> {
        let must_replay = self.values.is_on("in_hot_standby") && !may_lag;
        self.values.iter().filter_map(move |(name, value)| {
            let is_target =
                name.starts_with("recovery_target") && name != "recovery_target_timeline";
            let lack = if HIDING_DAMAGE.contains(&name) && value == "on" {
                self.wrong(name, "off", "it can lose rows without an error")
            } else if must_replay && is_target && !value.is_empty() {
                self.wrong(name, "", "its replay can end before the last commit")
            } else {
                return None;
            };
            Some(advisory(lack.problem, lack.remedy))
        })
    }

    fn is_on_command_line(&self, name: &str) -> bool {
        self.sources.text(name) == "command line"
    }

    fn wrong(&self, name: &str, good: &str, effect: &str) -> Lack {
        let change = format!("ALTER SYSTEM SET {name} = '{good}'");
        let remedy = match name {
            _ if self.is_on_command_line(name) => Remedy::Restart(format!(
                "restart the server with -c {name}='{good}' on its command line"
            )),
            "allow_alter_system" => Remedy::Advice(format!(
                "set {name} = {good} in postgresql.conf, and reload"
            )),
            _ if self.contexts.text(name) == "postmaster" => Remedy::SettingAtRestart(change),
            _ => Remedy::Setting(format!("{change}; SELECT pg_reload_conf()")),
        };
        let value = self.values.text(name);
        blocking(format!("{name} is {value}, so {effect}"), remedy)
    }
}

/// The lack for a role or database with a weak `synchronous_commit`. The lack is only advisory,
/// because such commits are exempt by choice, as when a client turns `synchronous_commit` off.
#[must_use]
pub fn weak_default(role: Option<&str>, database: Option<&str>, level: &str) -> Lack {
    let role = role.map(pgsql_identifier);
    let database = database.map(pgsql_identifier);
    let is_of_database = role.is_none() && database.is_some();
    let owner = match (role, database) {
        (Some(role), Some(database)) => format!("ROLE {role} IN DATABASE {database}"),
        (Some(role), None) => format!("ROLE {role}"),
        (None, Some(database)) => format!("DATABASE {database}"),
        (None, None) => "ROLE ALL".into(),
    };
    let reset = format!("ALTER {owner} RESET synchronous_commit");
    advisory(
        format!("synchronous_commit is {level} for {owner}, whose commits a failover can lose"),
        if is_of_database {
            Remedy::Advice(reset)
        } else {
            Remedy::AccountSql(reset)
        },
    )
}
