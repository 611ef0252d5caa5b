//! The major upgrade of PostgreSQL, in which clients move to a second cluster that follows by logical
//! replication. `quorumsql_topology::cutover` has the steps and their argument.
//!
//! | Part | Job |
//! |---|---|
//! | [`checks`] | Finds what would go wrong, before the copy and before the cutover |
//! | [`FollowerWatch`] | Measures how far the second cluster is behind |
//! | [`Sides`] | Runs the operations of the steps, and alone needs the domain's lock |
#![forbid(unsafe_code)]

pub mod checks;
mod fence;
mod follower;
mod mark;
mod replication;
mod sequences;
mod side;
mod sides;
mod wait;

pub use self::follower::FollowerWatch;
pub use self::sides::Sides;
