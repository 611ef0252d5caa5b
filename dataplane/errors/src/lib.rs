//! All error numbers and SQLSTATEs, in two tables: [`NodeError`] has the errors that a node sends,
//! and [`ServerErrorKind`] names the errors of servers that a node acts on. Other crates choose a
//! row or match on a kind, and never spell a code.
#![forbid(unsafe_code)]

mod node;
#[cfg(test)]
mod reference;
mod server;
mod table;

pub use node::{ErrorClass, ErrorMessage, MysqlCode, Sender};
pub use server::{ServerErrorKind, SqlstateClass};
pub use table::NodeError;
