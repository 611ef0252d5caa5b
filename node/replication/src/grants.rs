//! The privileges of the executor's account, which also serves replication.

use std::net::IpAddr;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::quote::{mysql_identifier, pgsql_identifier};

pub(crate) const PGSQL_ROLES: [&str; 2] = ["pg_monitor", "pg_checkpoint"];

pub(crate) const PGSQL_PARAMETERS: [&str; 2] = ["primary_conninfo", "synchronous_standby_names"];

/// The functions that the executor calls. Reading the WAL lets the executor recognise a torn
/// record.
pub(crate) const PGSQL_FUNCTIONS: [&str; 3] = [
    "pg_reload_conf()",
    "pg_promote(boolean, integer)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// The further functions that `pg_rewind` calls.
pub(crate) const PGSQL_REWIND_FUNCTIONS: [&str; 3] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
];

/// The statements that give an existing account all privileges that the executor needs. The
/// statements are run on the writer, for PostgreSQL in the database `postgres`. MySQL's account is
/// `user@'%'`, and the caller prints [`quorumsql_servers::advice::MYSQL_PREAMBLE`] first.
pub fn grants(protocol: Protocol, is_mariadb: bool, user: &str) -> Vec<String> {
    if protocol == Protocol::Mysql {
        let privileges = mysql_privileges(is_mariadb).join(", ");
        let user = mysql_identifier(user);
        return vec![format!("GRANT {privileges} ON *.* TO {user}@`%`")];
    }
    let role = pgsql_identifier(user);
    let roles = PGSQL_ROLES.join(", ");
    let parameters = PGSQL_PARAMETERS.join(", ");
    let functions = [PGSQL_FUNCTIONS, PGSQL_REWIND_FUNCTIONS].concat();
    let functions = functions.join(", ");
    vec![
        format!("ALTER ROLE {role} REPLICATION"),
        format!("GRANT {roles} TO {role}"),
        format!("GRANT ALTER SYSTEM ON PARAMETER {parameters} TO {role}"),
        format!("GRANT EXECUTE ON FUNCTION {functions} TO {role}"),
    ]
}

/// The optional grant with which the executor keeps physical slots, and with `has_failover_slots`
/// logical ones. A server before PostgreSQL 17 refuses a grant on parameters that it lacks.
pub fn slot_grant(user: &str, has_failover_slots: bool) -> String {
    let logical = if has_failover_slots {
        ", sync_replication_slots, synchronized_standby_slots, hot_standby_feedback"
    } else {
        ""
    };
    let role = pgsql_identifier(user);
    format!("GRANT ALTER SYSTEM ON PARAMETER primary_slot_name{logical} TO {role}")
}

/// The optional grants with which the rehearsal reads `pg_hba.conf`.
pub fn pg_hba_grants(user: &str) -> [String; 2] {
    let role = pgsql_identifier(user);
    [
        format!("GRANT SELECT ON pg_hba_file_rules TO {role}"),
        format!("GRANT EXECUTE ON FUNCTION pg_hba_file_rules() TO {role}"),
    ]
}

/// The line of `pg_hba.conf` that lets the server at `address` replicate and rewind as `user`.
pub fn pg_hba_line(user: &str, address: IpAddr) -> String {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let user = pg_hba_name(user);
    format!("host replication,postgres {user} {address}/{bits} scram-sha-256")
}

/// A name in `pg_hba.conf`, in quotes if it could be read as anything else.
fn pg_hba_name(name: &str) -> String {
    let is_word = (name.bytes()).all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_word && name != "all" {
        return name.into();
    }
    pgsql_identifier(name)
}

pub(crate) fn mysql_privileges(is_mariadb: bool) -> &'static [&'static str] {
    if is_mariadb {
        &[
            "REPLICATION SLAVE",
            "REPLICATION SLAVE ADMIN",
            "REPLICATION MASTER ADMIN",
            "REPLICA MONITOR",
            "READ_ONLY ADMIN",
            "RELOAD",
        ]
    } else {
        &[
            "REPLICATION SLAVE",
            "REPLICATION CLIENT",
            "REPLICATION_SLAVE_ADMIN",
            "SYSTEM_VARIABLES_ADMIN",
            "RELOAD",
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_account_stays_a_name() {
        let mysql = grants(Protocol::Mysql, true, r"a`b\");
        assert!(mysql[0].ends_with(r" ON *.* TO `a``b\`@`%`"), "{mysql:?}");
        let pgsql = grants(Protocol::Pgsql, false, "a\"b");
        assert_eq!(pgsql[0], r#"ALTER ROLE "a""b" REPLICATION"#);
    }
}
