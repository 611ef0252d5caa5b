//! The costs that common usage patterns cause on a server: logins, pins and the node's internal
//! statements. The expected counts come from the manual's page on performance.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

#[path = "../fixtures/mod.rs"]
mod fixtures;
mod mysql;
mod node;
mod pgsql;
mod table;
mod tenants;

use quorumsql_harness::runner::main;
