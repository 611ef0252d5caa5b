//! Pool sizes and pool modes of `[pgbouncer]`, `[databases]` and `[users]` as rows of `pgsql_pools`.

use std::collections::BTreeMap;

use super::ini::{Ini, Settings, take_number};
use super::{ANY, add_row};
use crate::import::FindingClass::{Changed, Ignored};
use crate::import::Import;

/// The values of `[pgbouncer]` for databases without their own values, and the pool sizes of
/// `[users]`.
pub(super) struct PoolDefaults {
    mode: String,
    size: u64,
    reserve: u64,
    pub(super) minimum: u64,
    /// `Some(0)` turns all reserves off.
    pub(super) reserve_timeout_ms: Option<u64>,
    database_limit: u64,
    user_limit: u64,
    pub(super) client_limit: u64,
    /// The `pool_size` and `reserve_pool_size` of users.
    of_users: BTreeMap<String, [Option<u64>; 2]>,
}

/// The users who can have a pool in a database.
#[derive(Clone, Copy)]
pub(super) enum PoolUsers<'a> {
    Forced(&'a str),
    Listed(&'a Settings),
    /// Users are looked up, so their number is unknown.
    Any,
}

impl PoolDefaults {
    /// Takes the defaults out of `[pgbouncer]`, and adds the rows for `[users]`.
    pub(super) fn take(import: &mut Import, ini: &mut Ini) -> Self {
        let settings = &mut ini.pgbouncer;
        let timeout = settings
            .remove("reserve_pool_timeout")
            .and_then(|seconds| seconds.parse::<f64>().ok());
        let mut defaults = Self {
            mode: settings
                .remove("pool_mode")
                .unwrap_or_else(|| "session".into()),
            size: take_number(settings, "default_pool_size").unwrap_or(20),
            reserve: take_number(settings, "reserve_pool_size").unwrap_or(0),
            minimum: take_number(settings, "min_pool_size").unwrap_or(0),
            reserve_timeout_ms: timeout.map(|seconds| (seconds.min(3600.0) * 1000.0).ceil() as u64),
            database_limit: take_number(settings, "max_db_connections").unwrap_or(0),
            user_limit: take_number(settings, "max_user_connections").unwrap_or(0),
            client_limit: settings
                .get("max_client_conn")
                .and_then(|limit| limit.parse().ok())
                .unwrap_or(100),
            of_users: BTreeMap::new(),
        };
        if ini.users.remove(ANY).is_some() {
            import.report(
                Ignored,
                "[users] *",
                "PgBouncer takes * for the name of a user",
            );
        }
        for (name, settings) in &mut ini.users {
            defaults.add_user(import, name, settings);
        }
        defaults
    }

    fn add_user(&mut self, import: &mut Import, name: &str, settings: &mut Settings) {
        let size = take_number(settings, "pool_size");
        let reserve = take_number(settings, "reserve_pool_size").filter(|_| self.has_reserves());
        // A user's limit of 0 means the limit of `[pgbouncer]`.
        let limit = take_number(settings, "max_user_connections").filter(|limit| *limit > 0);
        let mode = settings.remove("pool_mode");
        let mode = mode.map(|mode| {
            if multiplexes(import, &mode) {
                "transaction"
            } else {
                "session"
            }
        });
        add_pool(import, [name, ANY], mode, [size, reserve, None, limit]);
        self.of_users.insert(name.to_owned(), [size, reserve]);
    }

    fn has_reserves(&self) -> bool {
        self.reserve_timeout_ms != Some(0)
    }

    /// Removes a database's `pool_mode`, and returns whether the database's connections are shared.
    pub(super) fn take_mode(&self, import: &mut Import, settings: &mut Settings) -> bool {
        let own = settings.remove("pool_mode");
        multiplexes(import, own.as_ref().unwrap_or(&self.mode))
    }

    /// Adds the row of a database, or for `*` the row for all other databases. Returns the most
    /// connections that the database's pools can have together; `u64::MAX` if unknown.
    pub(super) fn add_database(
        &self,
        import: &mut Import,
        (name, settings): (&str, &mut Settings),
        users: PoolUsers<'_>,
    ) -> u64 {
        let size = take_number(settings, "pool_size").unwrap_or(self.size);
        // PgBouncer 1.24 renamed `reserve_pool` to `reserve_pool_size`.
        let reserve =
            take_number(settings, "reserve_pool_size").or(take_number(settings, "reserve_pool"));
        let reserve = reserve
            .or(Some(self.reserve))
            .filter(|_| self.has_reserves())
            .unwrap_or(0);
        let limit = take_number(settings, "max_db_connections").filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(self.database_limit);
        // Write zeros too, or the row `*` would supply its values.
        let user_limit = (name == ANY).then_some(self.user_limit);
        add_pool(
            import,
            [ANY, name],
            None,
            [Some(size), Some(reserve), Some(limit), user_limit],
        );

        let most = |user: &str| {
            let [own_size, own_reserve] = self.of_users.get(user).copied().unwrap_or_default();
            unlimited_if_zero(own_size.unwrap_or(size))
                .saturating_add(own_reserve.unwrap_or(reserve))
        };
        let sum = match users {
            _ if name == ANY => return u64::MAX,
            PoolUsers::Forced(user) => most(user),
            PoolUsers::Listed(users) if users.is_empty() => most(ANY),
            PoolUsers::Listed(users) => users
                .keys()
                .map(|user| most(user))
                .fold(0, u64::saturating_add),
            PoolUsers::Any => u64::MAX,
        };
        sum.min(unlimited_if_zero(limit))
    }
}

/// Adapts `client_idle_timeout` to the imported pools. PgBouncer applies it only to a client without
/// a server connection (`pool_client_maint` in its `janitor.c`), so in session mode it ends no session.
pub(super) fn limit_idle_clients(import: &mut Import, settings: &mut Settings) {
    const SETTING: &str = "client_idle_timeout";
    let has = |table: &str, column: &str, value: &str| {
        let mut rows = import.document.tables.get(table).into_iter().flatten();
        rows.any(|row| {
            row.get(column)
                .is_some_and(|cell| cell.as_deref() == Some(value))
        })
    };
    let has_mode = |multiplex, mode| {
        has("pgsql_hostgroup_attributes", "multiplex", multiplex)
            || has("pgsql_pools", "pool_mode", mode)
    };
    let is_set = (settings.get(SETTING)).is_some_and(|seconds| seconds.parse() != Ok(0.0));
    if !is_set || !has_mode("0", "session") {
        return;
    }
    if has_mode("1", "transaction") {
        import.report(
            Changed,
            SETTING,
            "it also ends idle clients of pools in session mode",
        );
    } else {
        settings.insert(SETTING.into(), "0".into());
        import.report(
            Ignored,
            SETTING,
            "in session mode, it ends no session that has run a query",
        );
    }
}

fn unlimited_if_zero(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

fn multiplexes(import: &mut Import, mode: &str) -> bool {
    if mode == "statement" {
        let text = "statement becomes transaction: transactions of several statements are allowed";
        import.report(Changed, "pool_mode", text);
    }
    let text = if mode == "session" {
        "session: a connection is closed, not reused, if its client ran code whose state a reset may not clear"
    } else {
        "transaction: settings follow their client, and a client with other session state, such as a temporary table, keeps its connection"
    };
    import.report(Changed, "pool_mode", text);
    mode != "session"
}

/// Adds a row of `pgsql_pools`, unless the row would set nothing. `numbers` are in the order of the
/// table's columns.
fn add_pool(
    import: &mut Import,
    [user, database]: [&str; 2],
    mode: Option<&str>,
    numbers: [Option<u64>; 4],
) {
    const COLUMNS: [&str; 4] = [
        "pool_size",
        "reserve_pool_size",
        "max_db_connections",
        "max_user_connections",
    ];
    let numbers = numbers.map(|number| number.map(|number| number.to_string()));
    let mut columns = vec![("username", user), ("database", database)];
    columns.extend(mode.map(|mode| ("pool_mode", mode)));
    let given = COLUMNS.into_iter().zip(&numbers);
    columns.extend(given.filter_map(|(column, number)| Some((column, number.as_deref()?))));
    if columns.len() > 2 {
        add_row(import, "pgsql_pools", &columns);
    }
}
