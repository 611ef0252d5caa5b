//! PostgreSQL clients through the data plane, in front of a real PostgreSQL 15.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

mod batches;
mod cached_sequences;
mod catalog_reads;
mod copy;
mod crash;
mod custom;
mod deferred;
mod digests;
mod dynamic_sql;
mod equal_statements;
mod extended;
mod fake;
mod firewall;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod full_pool;
mod full_server;
mod giving_way;
mod hostile;
mod isolation;
mod kill;
mod large;
mod login;
mod loss;
mod memory;
mod moves;
mod names;
mod phases;
mod pipelines;
mod prepared;
mod random;
mod raw;
mod reach;
mod remains;
mod repeat;
mod reuse;
mod routing;
mod row_security;
mod settings;
mod simple;
mod snapshots;
mod split;
mod state;
mod stored_code;
mod support;
mod tenant_life;
mod tenants;

use quorumsql_harness::runner::main;
