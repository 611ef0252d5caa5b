//! PostgreSQL.

mod answers;
mod database;
mod dialogue;
mod grammar;

pub(crate) use database::InPostgres;
