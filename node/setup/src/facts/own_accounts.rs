//! The accounts with which the cluster itself logs in: the monitor's and the executor's.

use data_encoding::HEXLOWER;
use quorumsql_config::Protocol;
use quorumsql_raft::Consensus;
use sha2::{Digest as _, Sha256};

use crate::facts::account::{Account, Origin};
use crate::facts::tables::{Tables, prefix};

/// The default name of the monitor's account.
const MONITOR: &str = "monitor";
/// The default name of the executor's account.
pub(crate) const EXECUTOR: &str = "executor";
/// The executor's database. Grants on functions apply to one database only.
pub(crate) const EXECUTOR_DATABASE: &str = "postgres";

/// The cluster's own accounts for one protocol.
#[derive(Clone, Copy)]
pub(crate) struct OwnAccounts<'a> {
    pub(crate) tables: Tables<'a>,
    pub(crate) consensus: &'a Consensus,
}

impl OwnAccounts<'_> {
    pub(crate) fn monitor(&self) -> Account {
        let mut account = self.stored("monitor", self.tables.variable("monitor_dbname"));
        if account.name.is_empty() {
            account.name = MONITOR.into();
        }
        account
    }

    pub(crate) fn executor(&self) -> Option<Account> {
        Some(self.stored("executor", EXECUTOR_DATABASE)).filter(|account| !account.name.is_empty())
    }

    /// The account in the variables `*-PURPOSE_username` and `*-PURPOSE_password`.
    pub(crate) fn stored(&self, purpose: &str, database: &str) -> Account {
        let name = self.tables.variable(&format!("{purpose}_username"));
        let password = self.tables.variable(&format!("{purpose}_password"));
        let generated = self.generated_password(purpose, self.tables.protocol, name);
        Account {
            name: name.into(),
            password: password.into(),
            password_ref: self
                .tables
                .variable(&format!("{purpose}_password_ref"))
                .into(),
            database: database.into(),
            origin: if generated.as_deref() == Some(password) {
                Origin::Generated
            } else {
                Origin::Stored
            },
        }
    }

    /// Derives the password of the monitor or the executor from the cluster's secret. A second run
    /// through any node thus knows the password in the first run's SQL, although nothing was
    /// stored.
    pub(crate) fn generated_password(
        &self,
        purpose: &str,
        protocol: Protocol,
        name: &str,
    ) -> Option<String> {
        let secret = self.consensus.login_secret()?;
        // Replicas log in as the executor, and MySQL's take a password of at most 32 bytes.
        let is_for_mysql_replicas = purpose == "executor" && protocol == Protocol::Mysql;
        let bytes = if is_for_mysql_replicas { 14 } else { 16 };
        let protocol = prefix(protocol);
        let hash = Sha256::digest(format!("{purpose} password\0{protocol}\0{name}\0{secret}"));
        // The prefix satisfies policies that demand both cases and a special character.
        Some(format!("Qs-{}", HEXLOWER.encode(&hash[..bytes])))
    }
}
