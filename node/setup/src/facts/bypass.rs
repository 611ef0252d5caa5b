//! The privileges with which a MySQL account can write despite `read_only`, and the SQL that
//! revokes them.

use quorumsql_servers::probe::ProbeConnection;
use quorumsql_servers::sharing::Grants;
use quorumsql_servers::versions::ServerVersion;
use quorumsql_wire::sql::quote::mysql_identifier;
use serde::{Deserialize, Serialize};

use crate::facts::probe::column;
use crate::facts::product::Product;

/// The most roles of one account that are checked.
const MAX_ROLES: usize = 32;

/// Privileges that an account has, or can get with `SET ROLE`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Bypass {
    pub(crate) privileges: Vec<String>,
    /// The account's roles, as REVOKE names them. MySQL does not show which role holds a privilege,
    /// and revoking a privilege from a role that lacks it is harmless.
    roles: Vec<String>,
}

fn bypassing_privileges(is_mariadb: bool, version: &[u32]) -> &'static [&'static str] {
    let is_before = |release: &[u32]| version < release;
    match is_mariadb {
        true if is_before(&[10, 5, 2]) => &["SUPER"],
        true if is_before(&[10, 11]) => &["SUPER", "READ_ONLY ADMIN"],
        true => &["READ_ONLY ADMIN"],
        false if is_before(&[8]) => &["SUPER"],
        false => &["SUPER", "CONNECTION_ADMIN"],
    }
}

impl Bypass {
    /// Reads the privileges of the account of `connection`. Changes the session's active roles.
    pub(crate) async fn read(connection: &mut ProbeConnection) -> Self {
        let is_mariadb = connection.is_mariadb();
        let version = column(connection.query("SELECT VERSION()").await).concat();
        let version = ServerVersion::new(&version, 0, false).numbers();
        let host = if is_mariadb { "NULL" } else { "ROLE_HOST" };
        let sql = format!(
            "SELECT DISTINCT ROLE_NAME, {host} FROM information_schema.APPLICABLE_ROLES \
             ORDER BY 1 LIMIT {MAX_ROLES}"
        );
        let rows = connection.query(&sql).await.unwrap_or_default().rows;
        let role = |row: &Vec<Option<String>>| match &row[..] {
            [Some(name), Some(host)] => Some(Product::Mysql.account(name, host)),
            [Some(name), None] => Some(mysql_identifier(name)),
            _ => None,
        };
        let mut roles: Vec<_> = rows.iter().filter_map(role).collect();
        let mut lines = column(connection.query("SHOW GRANTS").await);
        // MariaDB has one active role at a time.
        let all = ["ALL".to_owned()];
        for role in if is_mariadb { &roles[..] } else { &all[..] } {
            if connection.query(&format!("SET ROLE {role}")).await.is_ok() {
                lines.extend(column(connection.query("SHOW GRANTS").await));
            }
        }
        if lines.iter().any(|line| line.contains(" ON *.* TO PUBLIC")) {
            roles.push("PUBLIC".into());
        }
        let grants = Grants::parse(lines.iter().map(String::as_str));
        let candidates = bypassing_privileges(is_mariadb, &version).iter();
        let held = candidates.filter(|privilege| grants.allow(privilege, None));
        Self {
            privileges: held.map(|privilege| (*privilege).into()).collect(),
            roles,
        }
    }

    /// Builds a separate REVOKE for the account and for each role, because a managed service
    /// refuses to change its own roles.
    pub(crate) fn revocation(&self, account: &str) -> Vec<String> {
        let privileges = self.privileges.join(", ");
        let holders = std::iter::once(account).chain(self.roles.iter().map(String::as_str));
        holders
            .map(|holder| format!("REVOKE {privileges} ON *.* FROM {holder};"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_privileges_depend_on_the_release() {
        for (is_mariadb, version, expected) in [
            (true, [10, 4, 30], "SUPER"),
            (true, [10, 6, 0], "SUPER, READ_ONLY ADMIN"),
            (true, [10, 11, 0], "READ_ONLY ADMIN"),
            (false, [5, 7, 44], "SUPER"),
            (false, [8, 0, 0], "SUPER, CONNECTION_ADMIN"),
        ] {
            let privileges = bypassing_privileges(is_mariadb, &version);
            assert_eq!(privileges.join(", "), expected, "{version:?}");
        }
    }
}
