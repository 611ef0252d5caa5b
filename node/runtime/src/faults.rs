//! Modules whose committed rows this node cannot build, and the substitute that is used instead.
//! The leader refuses invalid rows, so such rows come from another version or from a damaged file.

use std::fmt;

use crate::modules::split_name;

/// A module with an invalid row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModuleFault {
    /// The module's name, such as `MYSQL USERS`.
    pub module: &'static str,
    /// The log index that changed the module last.
    pub index: u64,
    /// Names the first invalid row.
    pub(crate) reason: String,
    pub(crate) substitute: Substitute,
}

/// The configuration that replaces a module with an invalid row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Substitute {
    /// The last build that succeeded.
    Previous,
    /// The valid rows. Clients that an invalid row concerns are refused.
    ValidRows,
    /// Nothing that depends on the module is served.
    Nothing,
}

impl Substitute {
    /// Picks the substitute for `module`. `has_previous` says that this node has served clients
    /// with a complete build of the module.
    pub(crate) fn choose(module: &str, has_previous: bool) -> Self {
        match split_name(module) {
            // The previous build would admit users that have since been deleted.
            (Some(_), "USERS") => Self::ValidRows,
            _ if has_previous => Self::Previous,
            (Some(_), "QUERY RULES") => Self::ValidRows,
            _ => Self::Nothing,
        }
    }
}

impl ModuleFault {
    /// Whether the module's valid rows are not in force either.
    #[must_use]
    pub fn is_total(&self) -> bool {
        self.substitute != Substitute::ValidRows
    }
}

impl fmt::Display for ModuleFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consequence = match self.substitute {
            Substitute::Previous => "its previous rows stay in force",
            Substitute::ValidRows => {
                "its valid rows are in force, and invalid ones refuse their clients"
            }
            Substitute::Nothing => "the module is out of service",
        };
        write!(
            f,
            "{} cannot be built: {}; {consequence}",
            self.module, self.reason
        )
    }
}
