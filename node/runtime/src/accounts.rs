//! Accounts on the servers, `pgsql_databases`, `pgsql_pools`, and the variables of logins.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{
    ANY_NAME, Accounts, AuthMethod, Database, HostgroupId, LoginSettings, Password, PoolSettings,
    Protocol,
};
use quorumsql_store::command::TableRows;
use quorumsql_wire::{mysql, pgsql};

use crate::passwords::reference_of;
use crate::row::{Row, attributes_of, each};
use crate::variable_map::{Prefixed, prefix};

/// Parses the tables of users, databases and pools among `tables`.
pub(super) fn parse(tables: &[TableRows]) -> Result<Accounts, String> {
    let mut accounts = Accounts::default();
    for table in tables {
        match table.table.as_str() {
            "mysql_users" | "pgsql_users" => each(table, |row| add_user(&mut accounts, &row))?,
            "pgsql_databases" => each(table, |row| add_database(&mut accounts, &row))?,
            "pgsql_pools" => each(table, |row| add_pool(&mut accounts, &row))?,
            _ => continue,
        };
    }
    Ok(accounts)
}

fn add_user(accounts: &mut Accounts, row: &Row<'_>) -> Result<(), String> {
    let name = row.text("username")?;
    if row.flag("active")? {
        if row.flag("backend")? && name != ANY_NAME {
            let stored = row.optional_text("password")?.unwrap_or_default();
            let password = Password::of(&stored, reference_of(row)?.as_ref());
            accounts.backends.insert(name.clone(), password);
        }
        let attributes: serde_json::Value =
            serde_json::from_str(&row.text("attributes")?).unwrap_or_default();
        if let Some(backend) = attributes
            .get("backend_user")
            .filter(|_| row.flag("frontend") == Ok(true))
        {
            // A value that is not a string matches no row, so LOAD reports it.
            let backend = backend
                .as_str()
                .map_or_else(|| backend.to_string(), str::to_owned);
            accounts.backend_users.insert(name.clone(), backend);
        }
    }
    let allows_lookup = row.flag("active")?
        && !row.flag("frontend")?
        && attributes_of(row)?.get("lookup") == Some(&true.into());
    if !allows_lookup {
        accounts.names.insert(name);
    }
    Ok(())
}

fn add_database(accounts: &mut Accounts, row: &Row<'_>) -> Result<(), String> {
    let text = |column| match row.text(column)? {
        text if text.contains('\0') => Err(row.error(column, "must not have a NUL")),
        text => Ok(text),
    };
    let database = Database {
        is_active: row.flag("active")?,
        dbname: text("dbname")?,
        hostgroup: row.optional_number("hostgroup")?.map(HostgroupId),
        backend_user: text("backend_user")?,
        auth_user: text("auth_user")?,
        auth_query: text("auth_query")?,
        auth_dbname: text("auth_dbname")?,
        auth_hostgroup: if row.has("auth_hostgroup") {
            row.optional_number("auth_hostgroup")?.map(HostgroupId)
        } else {
            None
        },
    };
    accounts.databases.insert(text("name")?, database);
    Ok(())
}

fn add_pool(accounts: &mut Accounts, row: &Row<'_>) -> Result<(), String> {
    let user = row.text("username")?;
    let database = row.text("database")?;
    let settings = PoolSettings {
        multiplex: row
            .optional_text("pool_mode")?
            .map(|mode| mode != "session"),
        size: row.optional_number("pool_size")?,
        reserve: row.optional_number("reserve_pool_size")?,
        database_limit: row.optional_number("max_db_connections")?,
        user_limit: row.optional_number("max_user_connections")?,
    };
    if settings.database_limit.is_some() && user != ANY_NAME {
        let why = "counts all users of a database, so username must be '*'";
        return Err(row.error("max_db_connections", why));
    }
    if settings.user_limit.is_some() && database != ANY_NAME {
        let why = "counts all databases of a user, so database must be '*'";
        return Err(row.error("max_user_connections", why));
    }
    Arc::make_mut(&mut accounts.pools).insert(user, database, settings);
    Ok(())
}

/// Adds a restrictive placeholder for an invalid row of `table`. Leaving the row out would pass its
/// clients on to the row `*`.
pub(super) fn close(accounts: &mut Accounts, table: &str, row: &Row<'_>) {
    let text = |column| row.text(column).unwrap_or_default();
    match table {
        "pgsql_databases" => {
            let inactive = Database::default();
            accounts.databases.insert(text("name"), inactive);
        }
        "pgsql_pools" => {
            let unshared = PoolSettings {
                multiplex: Some(false),
                ..PoolSettings::default()
            };
            Arc::make_mut(&mut accounts.pools).insert(text("username"), text("database"), unshared);
        }
        _ => accounts.names.extend([text("username")]),
    }
}

/// Combines the accounts from the rows with the login variables.
pub(super) fn with_settings(accounts: &Accounts, from: &Prefixed<'_>) -> Accounts {
    let text = |name| from.text(name).unwrap_or_default().to_owned();
    let settings = LoginSettings {
        method: match from.number("authentication_method", 3) {
            1 => AuthMethod::Cleartext,
            2 => AuthMethod::Md5,
            _ => AuthMethod::Scram,
        },
        passes_through: from.flag("passthrough_auth_enabled", false),
        auth_user: text("auth_user"),
        auth_query: text("auth_query"),
        auth_dbname: text("auth_dbname"),
        cache_ttl: from.millis("auth_cache_ttl_ms", Duration::from_secs(10)),
    };
    Accounts {
        settings,
        ..accounts.clone()
    }
}

/// Refuses a LOAD whose rows name an account that has no row. Warns of accounts that cannot log in
/// to a server, and of the first backend account that nothing names.
pub(super) fn check(
    accounts: &Accounts,
    tables: &[TableRows],
    protocol: Protocol,
) -> Result<Vec<String>, String> {
    let users = format!("{}_users", prefix(protocol));
    let mut named = BTreeSet::new();
    for (user, backend) in &accounts.backend_users {
        named.insert((format!("{users} ({user}): backend_user"), backend));
    }
    for (name, row) in accounts.databases.iter().filter(|(_, row)| row.is_active) {
        for (column, account) in [
            ("backend_user", &row.backend_user),
            ("auth_user", &row.auth_user),
        ] {
            if !account.is_empty() {
                named.insert((format!("pgsql_databases ({name}): {column}"), account));
            }
        }
    }
    let mut warnings = Vec::new();
    for (place, account) in &named {
        warnings.extend(check_account(accounts, protocol, place, account)?);
    }
    let named: BTreeSet<_> = named.into_iter().map(|(_, account)| account).collect();
    for table in tables.iter().filter(|table| table.table == users) {
        let unused = each(table, |row| {
            let name = row.text("username")?;
            let is_named = named.contains(&name);
            let is_unused = row.flag("active")? && !row.flag("frontend")? && !is_named;
            let text = match protocol {
                Protocol::Mysql => {
                    "is 0, so the row has no effect: servers get the password of the client's login"
                }
                Protocol::Pgsql => "is 0, so the row has no effect unless pgsql-auth_user names it",
            };
            Ok(is_unused.then(|| row.error("frontend", text)))
        })?;
        warnings.extend(unused.into_iter().flatten().next());
    }
    Ok(warnings)
}

/// Checks the account `name` that `place` refers to. A missing row is an error, and a password that
/// servers cannot accept is a warning.
pub(super) fn check_account(
    accounts: &Accounts,
    protocol: Protocol,
    place: &str,
    name: &str,
) -> Result<Option<String>, String> {
    let Some(password) = accounts.backends.get(name) else {
        let users = prefix(protocol);
        return Err(format!(
            "{place} names '{name}', which has no active row with backend = 1 in {users}_users"
        ));
    };
    let Some(stored) = password.text() else {
        return Ok(None);
    };
    let is_useless = match protocol {
        Protocol::Mysql => {
            use mysql::auth::StoredPassword;
            matches!(
                StoredPassword::parse(stored.as_bytes()),
                StoredPassword::Native(_) | StoredPassword::Sha2(_)
            )
        }
        Protocol::Pgsql => pgsql::scram::Verifier::parse(stored).is_some(),
    };
    Ok(is_useless.then(|| format!("{place} names '{name}', whose password is stored as a hash that no server takes; store it in clear")))
}
