//! An account that logs in to the servers.

use quorumsql_config::Protocol;
use quorumsql_documents::Row;
use quorumsql_wire::{mysql, pgsql};
use serde::{Deserialize, Serialize};

use crate::facts::databases::ANY;
use crate::facts::tables::{self, Tables, text};

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) password: String,
    /// A reference that replaces `password`, or empty. Each node resolves the reference for itself.
    pub(crate) password_ref: String,
    /// The database to log in to; empty for any database of the user.
    pub(crate) database: String,
    pub(crate) origin: Origin,
}

/// Where a password comes from, which decides how printed SQL shows the password.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The caller gave the password. SQL shows the hash.
    Given,
    /// The configuration holds the password. SQL shows a placeholder, because the API hides stored
    /// secrets.
    Stored,
    /// Setup generated the password. SQL shows the password in clear.
    Generated,
}

impl Account {
    /// The account with which the statements of `user`, a row of `*_users`, run on the servers.
    pub(crate) fn of_user(tables: Tables<'_>, user: &Row) -> Self {
        let attributes = tables::attributes(user);
        let mapped = attributes
            .get("backend_user")
            .and_then(|value| value.as_str());
        let name = mapped.unwrap_or(text(user, "username"));
        let rows = tables.rows("users").iter();
        let row = rows
            .filter(|row| text(row, "username") == name)
            .max_by_key(|row| text(row, "backend") != "0");
        Self {
            name: name.into(),
            password: text(row.unwrap_or(user), "password").into(),
            password_ref: tables::password_ref(row.unwrap_or(user)),
            database: tables.database_of(user).into(),
            origin: Origin::Stored,
        }
    }

    /// Applies `pgsql_databases`, which may rename the database and force an account. `databases`
    /// are the rows that lead to the servers of the login.
    pub(crate) fn mapped(mut self, tables: Tables<'_>, databases: &[&Row]) -> Self {
        let row = if self.database.is_empty() {
            let are_forced = databases
                .iter()
                .all(|row| !text(row, "backend_user").is_empty());
            databases.last().copied().filter(|_| are_forced)
        } else {
            tables.database(&self.database)
        };
        let Some(row) = row else { return self };
        let names = [text(row, "dbname"), text(row, "name")];
        if let Some(name) = names.into_iter().find(|name| !["", ANY].contains(name)) {
            self.database = name.into();
        }
        match tables.user(text(row, "backend_user")) {
            Some(forced) => Self {
                database: self.database,
                ..Self::of_user(tables, forced)
            },
            None => self,
        }
    }

    /// Whether the password is a hash, with which a node can log in only after a client has.
    pub(crate) fn is_hashed(&self, protocol: Protocol) -> bool {
        use mysql::auth::StoredPassword as Mysql;
        use pgsql::password::StoredPassword as Pgsql;
        match protocol {
            Protocol::Mysql => matches!(
                Mysql::parse(self.password.as_bytes()),
                Mysql::Native(_) | Mysql::Sha2(_)
            ),
            Protocol::Pgsql => matches!(
                Pgsql::parse(&self.password),
                Pgsql::Md5(_) | Pgsql::Scram(_)
            ),
        }
    }
}
