//! The result of a check on a server.

use std::fmt;

use quorumsql_types::ServerAddress;

/// A fault that a check has found, with its remedy. `C` classifies the fault for the rules that
/// weigh it, as [`crate::promotion::Harm`] and [`crate::cutover::Cause`] do. `ctl setup` and `ctl
/// doctor` also have their own `S` and `R`, because they merge findings and write scripts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding<C, S = ServerAddress, R = String> {
    /// The server on which the remedy is applied.
    pub server: S,
    /// The class of the fault.
    pub cause: C,
    /// The fault, as a clause about `server`.
    pub problem: String,
    /// SQL that fixes the fault, or an instruction in lower case.
    pub remedy: R,
}

impl<C> fmt::Display for Finding<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.problem)
    }
}
