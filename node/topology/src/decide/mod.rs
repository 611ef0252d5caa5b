//! Assigns the roles of a domain's servers. The leader supplies observations and time, and commits
//! the result.
//!
//! ```text
//! Domain + DomainState + Survey ─► Draft ─► pair, replicas (asynchronous replication)          ─► outcome ─► Plan
//!                                        └► views, condition, group (Galera, Group Replication) ─┘
//! ```
//! `machines` tracks the machines behind host names, `loss` checks whether a successor lacks
//! writes, and `overrides` accounts for local overrides. `request` makes the same kind of plan from
//! an operator's command. `identities` lets a quarantine follow its server to a new address.

mod alerts;
mod condition;
mod draft;
mod group;
mod identities;
mod loss;
mod machines;
mod memory;
mod outcome;
mod overrides;
mod pair;
mod plan;
mod replicas;
mod request;
mod server;
#[cfg(test)]
mod tests;
mod views;

pub use self::alerts::ACCEPT_IDENTITY;
use self::draft::Draft;
pub use self::memory::RoundMemory;
pub use self::plan::*;
pub use self::request::{RoleRequest, request};
use super::verdict::Survey;
use crate::{Domain, DomainKind, DomainState};

/// Evaluates `domain`, and returns the changes that are due. Extra calls do not hasten a decision,
/// because `memory` counts the monitor's rounds and not the calls.
pub fn decide(
    domain: &Domain,
    state: &DomainState,
    survey: &Survey,
    memory: &mut RoundMemory,
) -> Plan {
    let mut draft = Draft::new(domain, state, survey, memory);
    machines::compare(&mut draft);
    match domain.kind {
        DomainKind::Pair(_) => pair::assign(&mut draft),
        DomainKind::Galera(settings) | DomainKind::GroupReplication(settings) => {
            group::assign(&mut draft, settings)
        }
    }
    outcome::automatic(draft)
}
