//! The words and statements in which MySQL and MariaDB differ.

use quorumsql_config::{ProbeAccount, Protocol, ServerAddress};
use quorumsql_topology::promotion::replication_options;
use quorumsql_wire::sql::quote;

use crate::error::ExecutorError;

/// The product of a server that speaks the MySQL protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// MySQL, or a fork that keeps its words.
    Mysql,
    /// MariaDB.
    Mariadb,
}

/// Pairs of a MySQL word and the MariaDB word for the same thing.
const WORDS: [(&str, &str); 2] = [("source", "master"), ("replica", "slave")];

/// The session settings of both products, followed by `$own`.
macro_rules! setup {
    ($own:literal) => {
        concat!(
            "SET NAMES utf8mb4, sql_mode = 'NO_BACKSLASH_ESCAPES', autocommit = 1, ",
            "lock_wait_timeout = 1, wait_timeout = 28800, sql_select_limit = 1000000, ",
            "sql_big_selects = 1, ",
            $own
        )
    };
}

impl Dialect {
    /// Overrides the defaults of the server and the account. [`quote::string`] relies on the `sql_mode`.
    /// A time limit would interrupt the executor's waits.
    pub(super) fn setup(self) -> &'static str {
        match self {
            Self::Mysql => setup!("max_execution_time = 0"),
            Self::Mariadb => setup!("max_statement_time = 0"),
        }
    }

    /// The product's name for a variable that is given in MySQL's words.
    pub(super) fn variable(self, name: &str) -> String {
        match self {
            Self::Mysql => name.into(),
            Self::Mariadb => translate(name, WORDS),
        }
    }

    /// The remedy that gives a dynamic variable a `setting` for good.
    pub(super) fn set_permanently(self, setting: &str) -> String {
        match self {
            Self::Mysql => format!("SET PERSIST {setting}"),
            Self::Mariadb => format!("SET GLOBAL {setting}; -- also in the option file"),
        }
    }

    /// A statement that is logged and changes nothing, so that it waits for a replica.
    pub(super) fn barrier(self) -> &'static str {
        match self {
            Self::Mysql => "FLUSH OPTIMIZER_COSTS",
            Self::Mariadb => "FLUSH QUERY CACHE",
        }
    }

    /// The longest password that a replica can use, in bytes.
    pub(super) fn max_password(self) -> usize {
        match self {
            Self::Mysql => 32,
            Self::Mariadb => 96,
        }
    }

    /// The words with which [`Self::change_source`] begins.
    pub(super) fn change_source_title(self) -> &'static str {
        match self {
            Self::Mysql => "CHANGE REPLICATION SOURCE TO",
            Self::Mariadb => "CHANGE MASTER TO",
        }
    }

    /// The statement that sets a replica's source. Only a replica with both threads stopped accepts
    /// `turns_on_gtids`.
    pub(super) fn change_source(
        self,
        source: &ServerAddress,
        account: &ProbeAccount,
        options: &str,
        turns_on_gtids: bool,
    ) -> Result<String, ExecutorError> {
        let mut settings = vec![
            ("SOURCE_HOST", quote::string(&source.host)),
            ("SOURCE_PORT", source.port.to_string()),
            ("SOURCE_USER", quote::string(&account.user)),
            (
                "SOURCE_PASSWORD",
                quote::string(account.password.text().unwrap_or_default()),
            ),
            ("SOURCE_CONNECT_RETRY", "1".into()),
        ];
        if self == Self::Mysql {
            // caching_sha2_password needs TLS. By default a replica gives up after ten attempts.
            settings.push(("SOURCE_SSL", "1".into()));
            settings.push(("SOURCE_RETRY_COUNT", "1000000".into()));
        }
        settings.extend(turns_on_gtids.then(|| match self {
            Self::Mysql => ("SOURCE_AUTO_POSITION", "1".into()),
            Self::Mariadb => ("SOURCE_USE_GTID", "slave_pos".into()),
        }));
        let options =
            replication_options(Protocol::Mysql, options).map_err(ExecutorError::InvalidOptions)?;
        for option in &options {
            settings.retain(|(name, _)| *name != option.name);
            let value = if option.is_number {
                option.value.clone()
            } else {
                quote::string(&option.value)
            };
            settings.push((&option.name, value));
        }
        let assignment = |(name, value): &(&str, String)| {
            format!("{} = {value}", self.variable(name).to_ascii_uppercase())
        };
        let assignments: Vec<_> = settings.iter().map(assignment).collect();
        let title = self.change_source_title();
        Ok(format!("{title} {}", assignments.join(", ")))
    }
}

/// The name of a column or variable in MySQL's words.
pub(super) fn common_name(name: &str) -> String {
    translate(name, WORDS.map(|(mysql, mariadb)| (mariadb, mysql)))
}

fn translate(name: &str, words: [(&str, &str); 2]) -> String {
    let name = name.to_ascii_lowercase();
    let parts = name.split('_').map(|part| {
        let found = words.iter().find(|(from, _)| *from == part);
        found.map_or(part, |(_, to)| to)
    });
    parts.collect::<Vec<_>>().join("_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_are_translated() {
        assert_eq!(common_name("Slave_IO_Running"), "replica_io_running");
        assert_eq!(
            Dialect::Mariadb.variable("replicate_do_db"),
            "replicate_do_db"
        );
    }

    #[test]
    fn texts_are_quoted_and_options_replace_defaults() {
        let host = "source".into();
        let port = 3306;
        let source = ServerAddress { host, port };
        let account = ProbeAccount {
            user: "replica".into(),
            password: r"a', b\".into(),
            database: String::new(),
        };
        let options = "SOURCE_CONNECT_RETRY=5, master_ssl=0, SOURCE_SSL_CA='it''s'";
        let change = |dialect: Dialect| dialect.change_source(&source, &account, options, true);
        assert_eq!(
            change(Dialect::Mariadb).unwrap(),
            "CHANGE MASTER TO MASTER_HOST = 'source', MASTER_PORT = 3306, MASTER_USER = 'replica', \
             MASTER_PASSWORD = 'a'', b\\', MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 5, \
             MASTER_SSL = 0, MASTER_SSL_CA = 'it''s'"
        );
        let mysql = change(Dialect::Mysql).unwrap();
        assert!(mysql.contains("SOURCE_SSL = 0") && !mysql.contains("SOURCE_SSL = 1"));
    }
}
