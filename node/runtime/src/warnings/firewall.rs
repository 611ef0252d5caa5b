//! Warns of a firewall that blocks or allows more than its operator may think.

use quorumsql_config::Protocol;

use crate::source::Committed;
use crate::variable_map::prefix;

/// The most users that a warning names.
const NAMED: usize = 10;

/// The firewall's warning for a LOAD. `loaded` tells whether the LOAD included a module such as
/// `mysql FIREWALL`.
pub(super) fn warning(
    committed: &Committed,
    protocol: Protocol,
    loaded: impl Fn(&str) -> bool,
) -> Option<String> {
    let name = prefix(protocol);
    let side = committed.side(protocol);
    let loaded = |module: &str| loaded(&format!("{name} {module}"));
    let variables = committed.variables.of(protocol);
    if !variables.flag("firewall_whitelist_enabled", false) {
        return (loaded("FIREWALL") && !side.firewall.is_empty()).then(|| {
            format!("the firewall has no effect while {name}-firewall_whitelist_enabled is false")
        });
    }
    let users = side.users.keys().map(String::as_str);
    let mut unknown: Vec<_> = users.filter(|user| !side.firewall.has_mode(user)).collect();
    if unknown.is_empty() || !["FIREWALL", "VARIABLES", "USERS"].into_iter().any(loaded) {
        return None;
    }
    unknown.sort_unstable();
    let more = if unknown.len() > NAMED { ", …" } else { "" };
    unknown.truncate(NAMED);
    Some(format!(
        "users without an active row in {name}_firewall_whitelist_users are PROTECTING, and can \
         run only what is listed for them: {}{more}",
        unknown.join(", ")
    ))
}
