//! A SQL server over SQLite that speaks the MySQL and PostgreSQL protocols. A [`Face`] is one of the two protocols.
//!
//! A [`Database`] decides who may log in and opens a [`Session`] for each connection. A session executes one statement
//! at a time, usually through [`engine`]. The modules `mysql` and `pgsql` handle logins, queries with several
//! statements, prepared statements and the encoding of results, and know nothing of the stored data. The admin ports
//! and the demo's embedded backend each implement `Database`.
//!
//! Transactions are left to the sessions. Cursors, COPY and LOAD DATA are not supported.
#![forbid(unsafe_code)]

pub mod database;
pub mod engine;
pub mod functions;
mod kept;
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
