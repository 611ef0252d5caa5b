//! Warns if the lookup of users on the servers is only partly configured.

use quorumsql_config::{ANY_NAME, Protocol};

use crate::accounts::{check_account, with_settings};
use crate::source::Committed;
use crate::variable_map::prefix;

/// The lookup's warning for a LOAD. `loaded` tells whether the LOAD included a module such as
/// `mysql USERS`.
pub(super) fn warning(
    committed: &Committed,
    protocol: Protocol,
    loaded: impl Fn(&str) -> bool,
) -> Option<String> {
    let name = prefix(protocol);
    let side = committed.side(protocol);
    if !loaded(&format!("{name} USERS")) && !loaded(&format!("{name} VARIABLES")) {
        return None;
    }
    let accounts = with_settings(&side.accounts, &committed.variables.of(protocol));
    let switch = match protocol {
        Protocol::Mysql => "mysql-passthrough_auth_enabled",
        Protocol::Pgsql => "pgsql-auth_user or pgsql-passthrough_auth_enabled",
    };
    match (accounts.has_lookups(), side.users.contains_key(ANY_NAME)) {
        (true, false) => Some(format!(
            "nobody is looked up until {name}_users has an active row with the username '*', whose settings such users get"
        )),
        (false, true) => Some(format!(
            "{name}_users (*) has no effect until {switch} is set"
        )),
        _ if accounts.settings.auth_user.is_empty() => None,
        _ => check_account(
            &accounts,
            protocol,
            "pgsql-auth_user",
            &accounts.settings.auth_user,
        )
        .unwrap_or_else(Some),
    }
}
