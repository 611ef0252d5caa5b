//! Monitor and failover on real databases behind clusters of real nodes.
//!
//! Servers take long to start, so one test often has several steps. Where they tell the phases of
//! one failover, they are stages.
//!
//! Tests that move a writer under faults end with `history`, which checks that all nodes had the
//! same writer at each log index. With a `ledger`, a client on each node writes all the time, and
//! every acknowledged row must exist.

#[macro_use]
extern crate quorumsql_harness;

mod addresses;
#[path = "../cluster/support.rs"]
#[allow(dead_code, reason = "shared with the tests in `cluster`")]
mod clients;
mod consistency;
mod cutover;
mod flapping;
mod galera;
mod group_replication;
mod history;
mod holders;
mod job_queue;
mod ledger;
mod loads;
mod lossless;
mod managed;
mod mariadb;
mod mistakes;
mod monitor;
mod monitoring;
mod names;
mod operator;
#[path = "../cluster/manual/pages.rs"]
#[allow(dead_code, reason = "shared with the tests in `cluster`")]
mod pages;
mod partitions;
mod pgsql;
mod plans;
mod platforms;
mod restored;
#[path = "../cluster/sandbox.rs"]
mod sandbox;
mod sessions;
mod support;

use quorumsql_harness::runner::main;
