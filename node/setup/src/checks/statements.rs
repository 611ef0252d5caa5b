//! The SQL and the lines of `pg_hba.conf` that an operator is told to use. This module runs
//! nothing.
//!
//! Statements are plain SQL for one product. A version comment could be skipped by a server or
//! stripped by a client, and the rest would create an account without a password. On another
//! product, a statement has the same effect or fails.

use std::net::IpAddr;

use data_encoding::HEXLOWER;
use quorumsql_documents::password_hashes;
use quorumsql_wire::mysql::auth::{Sha2Hash, native_hash_text};

use crate::facts::account::{Account, Origin};
use crate::facts::product::{Product, double_quotes};

/// Stands for a password that is not shown. The placeholder has no quotes, so a statement that
/// still contains it fails.
const PLACEHOLDER: &str = "<password>";
/// The privileges that the monitor needs to read the stored code of a schema.
pub(crate) const CATALOG_PRIVILEGES: &str = "SELECT, SHOW VIEW, TRIGGER";

/// Writes a single address as a network for `pg_hba.conf`.
fn network(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

/// A line that admits `user` from `address`. An empty `database` means all databases.
pub(crate) fn pg_hba_line(database: &str, user: &str, address: Option<IpAddr>) -> String {
    let database = if database.is_empty() {
        "all".into()
    } else {
        double_quotes(database)
    };
    let address = address.map_or_else(|| "<the node's address>/32".into(), network);
    format!(
        "host {database} {} {address} scram-sha-256",
        double_quotes(user)
    )
}

impl Product {
    /// The clause that sets the password of `account`. A hash may have a random salt, so callers
    /// keep the clause for all findings.
    pub(crate) fn credential(self, account: &Account) -> String {
        let password = account.password.as_bytes();
        let clear = match self {
            Self::Postgresql => "PASSWORD",
            _ => "IDENTIFIED BY",
        };
        let credential = match (account.origin, self) {
            (Origin::Generated, _) => Some(format!("{clear} '{}'", account.password)),
            // No form of a hash is valid on all products.
            (Origin::Stored, _) | (Origin::Given, Self::MariadbOrMysql) => None,
            (Origin::Given, Self::Postgresql) => {
                let hash = password_hashes::stored("pgsql_users", "password", &account.password);
                hash.map(|hash| format!("PASSWORD '{hash}'"))
            }
            (Origin::Given, Self::Mysql5) => Some(format!(
                "IDENTIFIED WITH mysql_native_password AS '{}'",
                native_hash_text(password)
            )),
            (Origin::Given, Self::Mariadb) => Some(format!(
                "IDENTIFIED BY PASSWORD '{}'",
                native_hash_text(password)
            )),
            (Origin::Given, Self::Mysql) => caching_sha2(password),
        };
        credential.unwrap_or_else(|| format!("{clear} {PLACEHOLDER}"))
    }

    /// Ends the sentence "Create it with …": how the SQL relates to a password of this `origin`.
    pub(crate) fn describe_credential(self, origin: Origin) -> &'static str {
        match (origin, self) {
            (Origin::Given, Self::MariadbOrMysql) => "the SQL below and the given password",
            (Origin::Given, _) => "the SQL below, which has the hash of the given password",
            (Origin::Stored, _) => "the SQL below and the password that the cluster has for it",
            (Origin::Generated, _) => "the SQL below; ctl setup knows its generated password",
        }
    }

    /// Creates an account, and leaves an existing account unchanged. A MySQL account gets the host
    /// `%`, because an account for the node's address would take precedence over the application's
    /// present account.
    pub(crate) fn create(self, name: &str, credential: &str) -> String {
        let account = self.account(name, "%");
        match self {
            Self::Postgresql => format!("CREATE ROLE {account} LOGIN {credential};"),
            _ => format!("CREATE USER IF NOT EXISTS {account} {credential};"),
        }
    }

    pub(crate) fn set_password(self, name: &str, host: &str, credential: &str) -> String {
        format!("ALTER USER {} {credential};", self.account(name, host))
    }

    /// Lets the monitor, `account`, see the state of replication.
    pub(crate) fn grant_replica_status(self, account: &str) -> String {
        let privilege = match self {
            Self::Postgresql => return format!("GRANT pg_monitor TO {account};"),
            Self::Mariadb => "REPLICA MONITOR, BINLOG MONITOR",
            Self::Mysql5 | Self::Mysql | Self::MariadbOrMysql => "REPLICATION CLIENT",
        };
        format!("GRANT {privilege} ON *.* TO {account};")
    }

    /// Creates the monitor's account with all its grants.
    pub(crate) fn create_monitor(self, name: &str, credential: &str) -> Vec<String> {
        let account = self.account(name, "%");
        let mut statements = vec![
            self.create(name, credential),
            self.grant_replica_status(&account),
        ];
        if self != Self::Postgresql {
            statements.push(format!(
                "GRANT PROCESS, {CATALOG_PRIVILEGES} ON *.* TO {account};"
            ));
        }
        statements
    }

    /// Creates an application's account. A MySQL account also gets its database, if that is known.
    pub(crate) fn create_application(
        self,
        account: &Account,
        credential: &str,
        has_partial_revokes: bool,
    ) -> Vec<String> {
        let mut statements = vec![self.create(&account.name, credential)];
        if self != Self::Postgresql && !account.database.is_empty() {
            let grantee = self.account(&account.name, "%");
            statements.push(self.grant_database(&account.database, &grantee, has_partial_revokes));
        }
        statements
    }

    /// Lets `account` use `database`.
    pub(crate) fn grant_database(
        self,
        database: &str,
        account: &str,
        has_partial_revokes: bool,
    ) -> String {
        let database = self.identifier(database);
        match self {
            Self::Postgresql => format!("GRANT CONNECT ON DATABASE {database} TO {account};"),
            _ if has_partial_revokes => format!("GRANT ALL ON {database}.* TO {account};"),
            // Without `partial_revokes`, a schema's name in a GRANT is a LIKE pattern.
            _ => {
                let escaped = database.replace('\\', r"\\").replace('_', r"\_");
                format!(
                    "GRANT ALL ON {}.* TO {account};",
                    escaped.replace('%', r"\%")
                )
            }
        }
    }

    pub(crate) fn create_database(self, database: &str, owner: &str) -> String {
        let database = self.identifier(database);
        match self {
            Self::Postgresql => {
                format!("CREATE DATABASE {database} OWNER {};", double_quotes(owner))
            }
            _ => format!("CREATE DATABASE IF NOT EXISTS {database};"),
        }
    }
}

fn caching_sha2(password: &[u8]) -> Option<String> {
    let mut random = [0; 20];
    getrandom::fill(&mut random).ok()?;
    let hash = Sha2Hash::new(password, Sha2Hash::salt(random));
    Some(format!(
        "IDENTIFIED WITH caching_sha2_password AS 0x{}",
        HEXLOWER.encode(&hash.text())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCTS: [Product; 5] = [
        Product::Postgresql,
        Product::Mysql5,
        Product::Mariadb,
        Product::Mysql,
        Product::MariadbOrMysql,
    ];

    #[test]
    fn only_a_generated_password_is_shown() {
        for product in PRODUCTS {
            let credential = |origin| {
                product.credential(&Account {
                    name: "app".into(),
                    password: "hunter2".into(),
                    password_ref: String::new(),
                    database: String::new(),
                    origin,
                })
            };
            assert!(credential(Origin::Generated).ends_with(" 'hunter2'"));
            assert!(credential(Origin::Stored).ends_with(" <password>"));
            let given = credential(Origin::Given);
            assert!(!given.contains("hunter2"), "{given}");
            let has_hash = product != Product::MariadbOrMysql;
            assert_eq!(given.contains(PLACEHOLDER), !has_hash, "{given}");
        }
    }

    #[test]
    fn names_stay_names() {
        let hostile = r#"a'`"; DROP x\"#;
        assert_eq!(
            Product::Postgresql.account(hostile, "%"),
            r#""a'`""; DROP x\""#
        );
        assert_eq!(
            Product::Mariadb.account(hostile, "%"),
            r#"`a'``"; DROP x\`@'%'"#
        );
        assert_eq!(
            pg_hba_line("replication", "all", "::1".parse().ok()),
            r#"host "replication" "all" ::1/128 scram-sha-256"#
        );
    }
}
