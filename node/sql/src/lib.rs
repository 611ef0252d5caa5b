//! One SQL-over-SQLite server with a MySQL and a PostgreSQL face.
//!
//! A [`Database`] says who may log in and opens a [`Session`] per connection; a session executes one statement at a
//! time. The faces (`mysql`, `pgsql`) do the dialogues, split packets with several statements, keep prepared
//! statements, and encode [`StatementResult`]s. They know nothing of what is stored. [`engine`] runs statements on a rusqlite
//! connection for the sessions. The admin ports and the demo's embedded backend are two `Database`s.
//!
//! Not here: transactions across statements (a session's own business), cursors, COPY, LOAD DATA.
#![forbid(unsafe_code)]

pub mod database;
pub mod engine;
pub mod functions;
pub mod listener;
mod mysql;
mod pgsql;
mod socket;
#[cfg(test)]
mod tests;
pub mod value;

#[allow(
    unused_imports,
    reason = "the demo's database uses what the admin's does not"
)]
pub use database::{
    Account, Column, ColumnKind, Database, Description, Done, Face, Login, Parameters, Rows,
    Session, SqlError, StatementResult, Status, Value,
};
pub use listener::{ServeOptions, serve};
pub use quorumsql_store::lexer;
