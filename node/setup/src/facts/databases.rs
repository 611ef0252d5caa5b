//! Where the names of `pgsql_databases` lead. MySQL has no such table.

use quorumsql_config::Protocol;
use quorumsql_documents::Row;

use crate::facts::group::{DATABASE_COMMENT, Group};
use crate::facts::tables::{Tables, number, text};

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

    /// The active rows that lead to a server of `group`.
    pub(crate) fn databases_on(self, group: &Group) -> Vec<&'a Row> {
        let holders = group.servers.iter().flat_map(|it| self.hostgroups_of(it));
        let ids: Vec<_> = holders.chain(group.hostgroups.iter().copied()).collect();
        let is_here = |row: &&Row| number(row, "hostgroup").is_some_and(|id| ids.contains(&id));
        self.databases().filter(is_here).collect()
    }

    /// A name by which clients reach `group`, if possible in the servers' database `real`.
    pub(crate) fn client_database(self, group: &Group, real: &'a str) -> &'a str {
        let mut rows = self.databases_on(group);
        let is_open = self.database(real).is_none_or(|row| {
            rows.contains(&row) || text(row, "active") != "0" && text(row, "hostgroup").is_empty()
        });
        rows.retain(|row| !is_open && text(row, "name") != ANY);
        let alias = rows
            .into_iter()
            .min_by_key(|row| text(row, "dbname") != real);
        alias.map_or(real, |row| text(row, "name"))
    }
}
