//! The SQL and the lines of `pg_hba.conf` that an operator is told to use. Nothing here runs them.

use std::net::IpAddr;

use quorumsql_config::Protocol;
use quorumsql_documents::password_hashes;
use quorumsql_wire::mysql::auth::{Sha2Hash, native_hash_text};

use crate::group::{Account, Origin};

/// Stands for a stored password. It has no quotes, so a statement fails if it is left in.
const PLACEHOLDER: &str = "<password>";
/// What the monitor needs to read the stored code of a schema.
pub(crate) const CATALOG_PRIVILEGES: &str = "SELECT, SHOW VIEW, TRIGGER";

/// The kind of server that statements are for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Product {
    Postgresql,
    Mariadb,
    Mysql,
    /// No account could log in. Statements have comments that only one of the two runs.
    MariadbOrMysql,
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A MySQL identifier.
pub(crate) fn backticks(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Whether a name needs no quotes in PostgreSQL and its `pg_hba.conf`. The keywords are the
/// reserved ones that roles and databases are named after in practice.
fn is_plain(name: &str) -> bool {
    const KEYWORDS: &str = "all analyse analyze check default end grant group limit offset only \
        order primary replication samegroup samerole sameuser select table user window";
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_')
        && !KEYWORDS.split(' ').any(|keyword| keyword == name)
}

fn double_quotes(name: &str) -> String {
    if is_plain(name) {
        name.into()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// One address, as `pg_hba.conf` takes it.
pub(crate) fn network(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

/// A line that admits `user` from `address`. An empty `database` means all.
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
    pub(crate) fn of(protocol: Protocol, is_mariadb: Option<bool>) -> Self {
        match (protocol, is_mariadb) {
            (Protocol::Pgsql, _) => Self::Postgresql,
            (Protocol::Mysql, Some(true)) => Self::Mariadb,
            (Protocol::Mysql, Some(false)) => Self::Mysql,
            (Protocol::Mysql, None) => Self::MariadbOrMysql,
        }
    }

    pub(crate) fn identifier(self, name: &str) -> String {
        match self {
            Self::Postgresql => double_quotes(name),
            _ => backticks(name),
        }
    }

    /// An account as GRANT names it. `host` counts for MySQL only.
    pub(crate) fn account(self, name: &str, host: &str) -> String {
        // Backslashes in a string depend on `sql_mode`; those in an identifier do not.
        let part = |text: &str| {
            if text.contains(['\'', '\\']) {
                backticks(text)
            } else {
                format!("'{text}'")
            }
        };
        match self {
            Self::Postgresql => double_quotes(name),
            _ => format!("{}@{}", part(name), part(host)),
        }
    }

    /// Creates `account`, and leaves an existing one as it is. A MySQL account gets the host `%`:
    /// one for the node's address would take precedence over the application's present account.
    pub(crate) fn create(self, account: &Account) -> String {
        let name = self.account(&account.name, "%");
        let password = account.password.as_bytes();
        let (create, clear) = match self {
            Self::Postgresql => (format!("CREATE ROLE {name} LOGIN"), "PASSWORD"),
            _ => (format!("CREATE USER IF NOT EXISTS {name}"), "IDENTIFIED BY"),
        };
        let native = || format!("IDENTIFIED BY PASSWORD '{}'", native_hash_text(password));
        let credential = match (account.origin, self) {
            (Origin::Generated, _) => Some(format!("{clear} '{}'", account.password)),
            (Origin::Stored, _) => None,
            (Origin::Given, Self::Postgresql) => {
                let hash = password_hashes::stored("pgsql_users", "password", &account.password);
                hash.map(|hash| format!("PASSWORD '{hash}'"))
            }
            (Origin::Given, Self::Mariadb) => Some(native()),
            (Origin::Given, Self::Mysql) => caching_sha2(password),
            (Origin::Given, Self::MariadbOrMysql) => caching_sha2(password)
                .map(|sha2| format!("/*M! {} */ /*!80017 {sha2} */", native())),
        };
        let credential = credential.unwrap_or_else(|| format!("{clear} {PLACEHOLDER}"));
        format!("{create} {credential};")
    }

    /// Lets the monitor, `account`, see the state of replication.
    pub(crate) fn grant_replica_status(self, account: &str) -> String {
        let privilege = match self {
            Self::Postgresql => return format!("GRANT pg_monitor TO {account};"),
            Self::Mariadb => "REPLICA MONITOR",
            Self::Mysql => "REPLICATION CLIENT",
            Self::MariadbOrMysql => "REPLICATION CLIENT /*M!100509 , REPLICA MONITOR */",
        };
        format!("GRANT {privilege} ON *.* TO {account};")
    }

    /// Everything that a new monitor needs.
    pub(crate) fn grant_monitor(self, name: &str) -> Vec<String> {
        let account = self.account(name, "%");
        let mut statements = vec![self.grant_replica_status(&account)];
        if self != Self::Postgresql {
            statements.push(format!(
                "GRANT PROCESS, {CATALOG_PRIVILEGES} ON *.* TO {account};"
            ));
        }
        statements
    }

    /// Lets `name` use `database`.
    pub(crate) fn grant_database(self, database: &str, name: &str) -> String {
        let (database, account) = (self.identifier(database), self.account(name, "%"));
        match self {
            Self::Postgresql => format!("GRANT CONNECT ON DATABASE {database} TO {account};"),
            // A schema's name is a LIKE pattern here.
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
    let mut salt = [0; 20];
    getrandom::fill(&mut salt).ok()?;
    // MySQL's salts are ASCII without NUL and `$`.
    let hash = Sha2Hash::new(password, salt.map(|byte| b'0' + byte % 64));
    Some(format!(
        "IDENTIFIED WITH caching_sha2_password AS 0x{}",
        hex(&hash.text())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCTS: [Product; 4] = [
        Product::Postgresql,
        Product::Mariadb,
        Product::Mysql,
        Product::MariadbOrMysql,
    ];

    #[test]
    fn only_a_generated_password_is_shown() {
        for product in PRODUCTS {
            let create = |origin| {
                product.create(&Account {
                    name: "app".into(),
                    password: "hunter2".into(),
                    database: String::new(),
                    origin,
                })
            };
            assert!(create(Origin::Generated).ends_with(" 'hunter2';"));
            assert!(create(Origin::Stored).ends_with(" <password>;"));
            let given = create(Origin::Given);
            assert!(
                !given.contains("hunter2") && !given.contains(PLACEHOLDER),
                "{given}"
            );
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
