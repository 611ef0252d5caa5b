//! Where the names of `pgsql_databases` lead. MySQL has no such table.

use quorumsql_config::Protocol;
use quorumsql_documents::Row;

use crate::facts::tables::{DATABASE_COMMENT, Tables, number, text};

/// The name of the row for all other databases or users.
pub(crate) const ANY: &str = "*";

impl<'a> Tables<'a> {
    /// The rows that admit clients.
    pub(crate) fn databases(self) -> impl Iterator<Item = &'a Row> {
        (self.rows("databases").iter()).filter(|row| text(row, "active") != "0")
    }

    /// The row that applies to clients of `name`.
    pub(crate) fn database(self, name: &str) -> Option<&'a Row> {
        let named = |name| {
            self.rows("databases")
                .iter()
                .find(|row| text(row, "name") == name)
        };
        named(name).or_else(|| named(ANY))
    }

    /// The database that a row of `*_users` records; empty if there is none.
    pub(crate) fn database_of(self, user: &Row) -> &str {
        match self.protocol {
            Protocol::Mysql => text(user, "default_schema"),
            Protocol::Pgsql => (text(user, "comment").strip_prefix(DATABASE_COMMENT)).unwrap_or(""),
        }
    }

    /// The hostgroup of the statements of `user` in `database` that no rule routes.
    pub(crate) fn home(self, user: Option<&Row>, database: &str) -> Option<u32> {
        let mapped = self
            .database(database)
            .and_then(|row| number(row, "hostgroup"));
        mapped.or_else(|| number(user?, "default_hostgroup"))
    }
}
