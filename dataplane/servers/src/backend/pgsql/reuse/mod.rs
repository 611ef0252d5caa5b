//! Plan reuse: a frequent read runs as a named statement, so that the server neither parses nor
//! plans it again. The statement is the very text, or a [`Template`] with parameters for the read's
//! unique keys. An unnamed `write` of one row runs in the same way, with its own text and values.
//! Unless they name writes, the comments here say "read" for both.
//!
//! A kept plan must be as good as a new one. So each needs a [`Proof`] that it uses only what is
//! known to be safe:
//!
//! | A plan may have | Shown by | Otherwise |
//! |---|---|---|
//! | Built-in functions and casts from a list, and no literal such as `'now'` | The text, and that of its views ([`Obstacle`]) | The server freezes a result, or a row of its catalog, into the plan. |
//! | Ordinary tables without row security, found through one schema | The catalog (`tables`) | A revoked role reads on; partitions take megabytes. |
//! | Strings only if no column is of an enum or the like | The catalog (`tables`) | The plan keeps the old meaning of a label. |
//! | Parameters only where unique keys bound the rows, and a bounded size | `EXPLAIN` (`explanation`) | One value needs another plan than the rest. |
//!
//! The proof then has to stay true ([`Attempt`]):
//!
//! | Change | Rule |
//! |---|---|
//! | A table changes between the proof and the plan. | A new plan's first execution reads the state of its tables, which must be that of the proof. |
//! | A table, a view or the search path changes later. | The server analyzes the read again, so this execution is right. The plan's check notices that, and the plan ends. |
//! | A schema's `USAGE` is revoked, a table outgrows its plan, or the server reloads its configuration. | The server would keep the plan, so the check fails before the read runs. |
//! | A parameter keeps its inferred type after its column has got another. | Each execution checks the columns of its tables ([`Template`]). |
//! | A setting or role gives the text another meaning. | A plan serves only the settings that it was made under ([`FrequentRead`]). |
//! | A new function or cast hides a built-in one. | DDL through any node, and each change that the catalog's poll sees, ends all plans ([`SchemaVersion`]). |
//! | Anything else makes a plan worse. | A plan lasts five seconds, and ends at its first slow execution (`plans`). |
//!
//! If the named form fails, the client's own messages run instead. In a transaction that takes a
//! savepoint, even if the transaction has passed the check before: a table's lock holds up neither a
//! revoke, a reload nor the renaming of its schema.
//!
//! [`Frequencies`] finds the frequent reads, and [`Budget`] keeps proofs and new plans from costing
//! more than reuse saves. Nothing here does I/O or reads a clock.

mod attempt;
mod budget;
mod built_in;
mod commands;
mod explanation;
mod frequencies;
mod obstacle;
mod outline;
mod patterns;
mod plans;
mod proof;
mod tables;
mod template;
mod tokens;
mod write;

use std::sync::Arc;

use super::settings::Parameters;
use crate::sharing::SchemaVersion;

pub use attempt::{Attempt, AttemptError, AttemptOutcome, Guard, PlanUse, PlannedChange, Replaced};
pub use budget::Budget;
pub use frequencies::{Choice, Frequencies, Occasion};
pub use obstacle::{Obstacle, may_qualify};
pub(super) use plans::Plans;
pub use plans::{Availability, MIN_USES, Numbers};
pub use proof::{PlanVerdicts, Proof};
pub use template::{SentRead, Template};

/// A read, with everything that its plan depends on besides the connection's user and database.
#[derive(Clone, Copy, Debug)]
pub struct FrequentRead<'a> {
    /// Identifies the template on its server and under its settings.
    pub id: TemplateId,
    /// The statement that stands for the read.
    pub template: &'a Template<'a>,
    /// The template's proof, if the worker has a current one.
    pub proof: Option<&'a Proof>,
    /// The connection's settings.
    pub settings: &'a Arc<Parameters>,
    /// The state of the database's schema, as far as the node knows it.
    pub version: SchemaVersion,
}

/// The names of a [`Template`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TemplateId {
    /// The hash of the text, the settings, the pool key and the server. Equal hashes prove nothing.
    pub hash: u64,
    /// The digest of the client's text.
    pub digest: u64,
    /// The template serves all values of its keys, and not only one text.
    pub has_keys: bool,
}
