//! The kit that tests, labs and benchmarks share. The harness starts real databases, other proxies
//! and built quorumsql binaries on loopback, and uses public protocols only. [`lab`] is the default
//! fixture, [`wait`] waits for conditions, [`admin`] runs admin SQL, and [`client`] speaks both
//! traffic protocols. [`runner`] runs the tests and their steps.
//!
//! Each process is stopped by pid when its handle is dropped, and also ends with the thread that
//! started it, even if that thread is killed. A server that is not installed fails the test instead
//! of skipping it; `deploy/test --full` installs all servers.
#![forbid(unsafe_code)]

// The attributes name this crate, also in its own tests.
#[cfg(test)]
extern crate self as quorumsql_harness;

pub mod admin;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod demo_client;
mod depth;
pub mod generated_page;
pub mod installed;
pub mod lab;
pub mod ledger;
pub mod network;
pub mod nodes;
pub mod own_file;
pub mod ports;
mod prepared;
pub mod process;
mod reservation;
pub mod runner;
pub mod servers;
pub mod wait;
pub mod wire;

pub use depth::depth;
pub use quorumsql_harness_macros::{has_steps, test};
