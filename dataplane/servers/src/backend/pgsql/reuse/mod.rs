//! Plan reuse: a frequent read runs as a named statement, so that the server neither parses nor
//! plans it again. The statement is the very text, or a [`Template`] with parameters for the read's
//! unique keys.
//!
//! A client must notice nothing. Each way in which a kept plan could differ from a new one has a
//! rule:
//!
//! | Hazard | Rule |
//! |---|---|
//! | A setting or role gives the text another meaning. | A plan serves only the settings that it was made under ([`FrequentRead`]). |
//! | One plan is much worse for some value than its own. | `EXPLAIN` must show that each value selects a row by a unique key ([`Proof`]). |
//! | A parameter keeps its inferred type after its column has got another. | Each execution checks the columns of its tables ([`Template`]). |
//! | A literal such as `'now'`, a function's result or a policy is frozen into the plan. | Such texts do not qualify ([`Obstacle`]). |
//! | A new table hides one further down the `search_path`. | Each execution checks that the path has one schema ([`Attempt`]). |
//! | A new function or type changes what a name means. | DDL through any node, and each change that the catalog's poll sees, ends all plans ([`SchemaVersion`](crate::sharing::SchemaVersion)). |
//! | A table has grown, or any other change has gone unnoticed. | A plan lasts five seconds (`plans`). |
//! | The named form fails where the text would not, as after `ADD COLUMN`. | The client's own messages run instead. In a transaction that takes a savepoint, which only a dear plan is worth ([`Attempt`]). |
//! | The server's notices about a text come only when it is parsed. | Such a plan is not kept. |
//!
//! [`Frequencies`] finds the frequent reads. Nothing here does I/O or reads a clock.

mod attempt;
mod explanation;
mod frequencies;
mod obstacle;
mod patterns;
mod plans;
mod template;

use std::sync::Arc;

use super::settings::Parameters;
use crate::sharing::SchemaVersion;

pub use attempt::{Attempt, AttemptError, AttemptOutcome, Replaced};
pub use explanation::Proof;
pub use frequencies::{Choice, Frequencies, Occasion};
pub use obstacle::{Obstacle, may_qualify};
pub(super) use plans::Plans;
pub use plans::{Availability, Numbers};
pub use template::{SentRead, Template};

/// A read, with everything that its plan depends on besides the connection's user and database.
#[derive(Clone, Copy, Debug)]
pub struct FrequentRead<'a> {
    /// The hash of the text, the settings and the pool key. Equal hashes prove nothing.
    pub hash: u64,
    /// The statement that stands for the read.
    pub template: &'a Template<'a>,
    /// The connection's settings.
    pub settings: &'a Arc<Parameters>,
    /// The state of the database's schema, as far as the node knows it.
    pub version: SchemaVersion,
}
