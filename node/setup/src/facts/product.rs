//! The product of a server, and how that product spells names.

use quorumsql_config::Protocol;
use quorumsql_servers::versions::{ServerVersion, is_mariadb};
use quorumsql_wire::sql::quote::{self, mysql_identifier, pgsql_identifier};
use serde::{Deserialize, Serialize};

/// The kind of server that statements are for. A product sorts before the products that can
/// replicate from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Product {
    Postgresql,
    /// MySQL before 8.0, which lacks `caching_sha2_password`.
    Mysql5,
    Mariadb,
    Mysql,
    /// The server sent no greeting, as when no account matches the node's host. Statements use only
    /// the syntax that all products share.
    MariadbOrMysql,
}

impl Product {
    pub(crate) fn of_greeting(version: &ServerVersion) -> Self {
        match version.numbers().first() {
            _ if is_mariadb(&version.text) => Self::Mariadb,
            Some(..8) => Self::Mysql5,
            Some(_) => Self::Mysql,
            None => Self::MariadbOrMysql,
        }
    }

    pub(crate) fn without_greeting(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Mysql => Self::MariadbOrMysql,
            Protocol::Pgsql => Self::Postgresql,
        }
    }

    pub(crate) fn identifier(self, name: &str) -> String {
        match self {
            Self::Postgresql => double_quotes(name),
            _ => mysql_identifier(name),
        }
    }

    /// An account as GRANT names it. Only MySQL uses `host`.
    pub(crate) fn account(self, name: &str, host: &str) -> String {
        // A backslash in a string depends on `sql_mode`; a backslash in an identifier does not.
        let part = |text: &str| {
            if text.contains(['\'', '\\']) {
                mysql_identifier(text)
            } else {
                quote::string(text)
            }
        };
        match self {
            Self::Postgresql => double_quotes(name),
            _ => format!("{}@{}", part(name), part(host)),
        }
    }
}

/// Whether a name needs no quotes in PostgreSQL and in `pg_hba.conf`. Only the reserved words that
/// serve as names of roles and databases in practice are listed.
fn is_plain(name: &str) -> bool {
    const KEYWORDS: &str = "all analyse analyze check default end grant group limit offset only \
        order primary replication samegroup samerole sameuser select table user window";
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
        && !KEYWORDS.split(' ').any(|keyword| keyword == name)
}

pub(crate) fn double_quotes(name: &str) -> String {
    if is_plain(name) {
        name.into()
    } else {
        pgsql_identifier(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_names_the_product() {
        for (text, product) in [
            ("5.7.44-log", Product::Mysql5),
            ("8.0.33", Product::Mysql),
            ("9.6.0", Product::Mysql),
            ("5.5.5-10.11.14-MariaDB-0+deb12u2", Product::Mariadb),
            ("11.8.3-MariaDB", Product::Mariadb),
            ("hidden", Product::MariadbOrMysql),
        ] {
            let version = ServerVersion::new(text, 0, false);
            assert_eq!(Product::of_greeting(&version), product, "{text}");
        }
    }
}
