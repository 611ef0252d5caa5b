//! Warns of managed domains whose executor has no account of its own.

use quorumsql_config::Protocol;

use crate::source::Committed;
use crate::variable_map::prefix;

/// The executor's warning for a LOAD. `loaded` tells whether the LOAD included a module such as
/// `mysql USERS`.
pub(super) fn warning(
    committed: &Committed,
    protocol: Protocol,
    loaded: impl Fn(&str) -> bool,
) -> Option<String> {
    let (name, variables) = (prefix(protocol), committed.variables.of(protocol));
    let is_concerned = loaded("FAILOVER")
        || (["SERVERS", "USERS", "VARIABLES"].iter()).any(|it| loaded(&format!("{name} {it}")));
    let mut domains = committed.domains.iter().filter(|_| is_concerned);
    let domain = domains.find(|domain| domain.id.protocol == protocol && domain.is_managed())?;
    let user = variables.text("executor_username").unwrap_or_default();
    if user.is_empty() {
        return Some(format!(
            "{}: nothing is protected or promoted until {name}-executor_username is set",
            domain.id
        ));
    }
    let is_shared = variables.text("monitor_username") == Some(user)
        || committed.side(protocol).users.contains_key(user);
    is_shared.then(|| {
        format!(
            "{name}-executor_username is also the monitor's or a client's account, but the \
             executor ends all other sessions of its account; give it one of its own"
        )
    })
}
