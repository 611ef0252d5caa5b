//! The MySQL data plane in front of real and scripted servers.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

mod accounts;
mod failures;
mod firewall;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod full_server;
mod holds;
mod imitation;
mod isolation;
mod large;
mod moves;
mod mysql9_split;
mod protocol;
mod sessions;
mod sets;
mod split;
mod statements;
mod stored_code;
mod support;
mod user_variables;

use quorumsql_harness::runner::main;
