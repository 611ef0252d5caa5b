//! The parts of a message that the checks share with a member's own report of its traffic.

/// Why something does not work, and what to do about it.
pub(crate) struct Obstacle {
    pub(crate) cause: String,
    pub(crate) action: String,
}

impl Obstacle {
    pub(crate) fn new(cause: impl Into<String>, action: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            action: action.into(),
        }
    }
}

/// The advice to run an admin `statement`, followed by a LOAD of the module `prefix module`.
pub(crate) fn admin_action(prefix: &str, module: &str, statement: &str) -> String {
    let module = format!("{prefix} {module}").to_uppercase();
    format!("In quorumsql ctl sql: {statement}; LOAD {module} TO RUNTIME")
}

/// Lists the first names, and counts the others.
pub(crate) fn list(names: &[String]) -> String {
    const MAX_NAMED: usize = 5;
    match names.len().saturating_sub(MAX_NAMED) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..MAX_NAMED].join(", ")),
    }
}

/// The message for a split that does nothing. The checks of routes and of traffic give the same text
/// for the same cause, so that their findings merge.
pub(crate) fn idle_split(reader: u32, cause: &str) -> String {
    format!("the split moves no read to hostgroup {reader}: {cause}")
}
