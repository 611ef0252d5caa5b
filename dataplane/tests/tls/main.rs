//! TLS with real clients and real servers, with certificates that the test makes.

#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

mod clients;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod groups;
mod known_servers;
mod resumption;
mod servers;
mod support;

use quorumsql_harness::runner::main;
