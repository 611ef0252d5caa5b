//! A corpus of statements, run by real drivers directly on a server and through a node, must give the same answers.
//!
//! `cases/*.json` has the statements. `drivers/` and `rust/` have the programs, among them two
//! plain clients in Rust that show every byte. Two clients of one driver run each case in turn, on
//! a node that has one connection to the server. So state that a case leaves would show to the
//! other client. A case that keeps the connection would block the other client, and so says `pins`
//! and ends with a disconnect. Each driver prints one line per case and client, and the two outputs
//! are compared line by line.
//!
//! [`differences`] lists every allowed difference, by name and with the reason.
//!
//! [`own_tests`] does the same with the tests that Go drivers bring along. [`applications`] runs whole programs.
//! [`catalogs`] runs the node's own queries on each version of the servers.

#[macro_use]
extern crate quorumsql_harness;

mod applications;
mod cases;
mod catalogs;
mod differences;
mod driver;
mod mysql;
mod node;
mod own_tests;
mod pgsql;
mod programs;
mod rust;

use quorumsql_harness::runner::main;
