//! The servers' own test suites through a node with the shipped split; only under `--long`.
//!
//! A test that passes on a direct connection must pass through the node, unless `differences.txt`
//! lists it. `deploy/testing/programs/server-suites.sh` installs the suites.

#[macro_use]
extern crate quorumsql_harness;

mod mariadb;
mod node;
mod postgres;
mod report;

use quorumsql_harness::runner::main;
