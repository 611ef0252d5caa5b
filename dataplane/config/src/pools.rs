//! `pgsql_pools`: pool modes and limits on server connections, by user and database.

use std::collections::BTreeMap;

use crate::accounts::ANY_NAME;

/// The columns of a row of `pgsql_pools`. `None` leaves a column to a less specific row, and a
/// limit of 0 is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PoolSettings {
    /// `pool_mode` is `transaction`. Overrides the hostgroup's `multiplex`.
    pub multiplex: Option<bool>,
    /// `pool_size`: the connections of one user to one database.
    pub size: Option<u32>,
    /// `reserve_pool_size`: further connections for clients that have waited long.
    pub reserve: Option<u32>,
    /// `max_db_connections`: the connections of all users to one database.
    pub database_limit: Option<u32>,
    /// `max_user_connections`: the connections of one user to all databases.
    pub user_limit: Option<u32>,
}

/// The rows of `pgsql_pools`, by user and then by database.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pools {
    rows: BTreeMap<String, BTreeMap<String, PoolSettings>>,
    /// Whether some row has `multiplex` false, and true.
    modes: [bool; 2],
}

impl Pools {
    /// Adds a row. Either name may be `*`.
    pub fn insert(&mut self, user: String, database: String, settings: PoolSettings) {
        if let Some(multiplex) = settings.multiplex {
            self.modes[usize::from(multiplex)] = true;
        }
        self.rows
            .entry(user)
            .or_default()
            .insert(database, settings);
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether a row may give a session this value of `multiplex`.
    pub fn has_mode(&self, multiplex: bool) -> bool {
        self.modes[usize::from(multiplex)]
    }

    /// The users that have rows, which may include `*`.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.rows.keys().map(String::as_str)
    }

    /// The row with exactly these names, without what other rows would fill in.
    pub fn row(&self, user: &str, database: &str) -> PoolSettings {
        let row = self.rows.get(user).and_then(|rows| rows.get(database));
        row.copied().unwrap_or_default()
    }

    /// Whether any row limits connections.
    pub fn has_limits(&self) -> bool {
        let rows = self.rows.values().flat_map(BTreeMap::values);
        rows.flat_map(|row| [row.size, row.database_limit, row.user_limit])
            .any(|limit| limit > Some(0))
    }

    /// The settings for an account on the servers and a database as clients name it. Each column
    /// comes from the most specific row that has it. As in PgBouncer, the user wins over the
    /// database.
    pub fn of(&self, user: &str, database: &str) -> PoolSettings {
        let users = [user, ANY_NAME].into_iter();
        users
            .filter_map(|user| self.rows.get(user))
            .flat_map(|rows| [rows.get(database), rows.get(ANY_NAME)])
            .flatten()
            .fold(PoolSettings::default(), |found, row| PoolSettings {
                multiplex: found.multiplex.or(row.multiplex),
                size: found.size.or(row.size),
                reserve: found.reserve.or(row.reserve),
                database_limit: found.database_limit.or(row.database_limit),
                user_limit: found.user_limit.or(row.user_limit),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_column_comes_from_the_most_specific_row_that_has_it() {
        let mut pools = Pools::default();
        for (user, database, size, reserve) in [
            ("*", "*", Some(1), Some(9)),
            ("*", "shop", Some(2), Some(8)),
            ("ann", "*", Some(3), None),
            ("ann", "jobs", Some(0), None),
        ] {
            let settings = PoolSettings {
                size,
                reserve,
                ..PoolSettings::default()
            };
            pools.insert(user.into(), database.into(), settings);
        }
        for (user, database, size, reserve) in [
            ("bob", "blog", 1, 9),
            ("bob", "shop", 2, 8),
            ("ann", "shop", 3, 8),
            ("ann", "jobs", 0, 9),
            ("Ann", "Shop", 1, 9),
        ] {
            let found = pools.of(user, database);
            assert_eq!((found.size, found.reserve), (Some(size), Some(reserve)));
        }
    }
}
