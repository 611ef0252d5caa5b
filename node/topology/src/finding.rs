//! The result of a check on a server.

use std::fmt;

use quorumsql_types::ServerAddress;

/// A fault that a check has found, with its remedy. `C` classifies the fault for the rules that
/// weigh it: [`crate::promotion::Harm`] or [`crate::cutover::Cause`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding<C> {
    /// The server on which the remedy is applied.
    pub server: ServerAddress,
    /// The class of the fault.
    pub cause: C,
    /// The fault, as a clause about `server`.
    pub problem: String,
    /// SQL that fixes the fault, or an instruction in lower case.
    pub remedy: String,
}

impl<C> fmt::Display for Finding<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.problem)
    }
}
