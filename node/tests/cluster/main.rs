//! The straight line, shown on real processes: node clusters in front of real databases, real clients, faults by signal.
//!
//! All modules form one program, to save link time. Each test has separate servers and a separate
//! net 127.A.B.

#[macro_use]
extern crate quorumsql_harness;

mod bad_input;
mod bootstrap;
mod busy;
mod changes;
mod clients;
mod config;
mod config_tools;
mod databases;
mod degraded;
mod demo;
mod descriptors;
mod diverge;
mod drain;
mod first_node;
mod greeting;
mod hostgroups;
mod idle;
mod kill;
mod loads;
mod lock_holders;
mod lone_node;
mod manual;
mod members;
mod old_data;
mod overrides;
mod owner;
mod pools;
mod proxy_protocol;
mod random_admin;
mod replicated_rule;
mod restart;
mod sandbox;
mod served_file;
mod setup;
mod statistics;
mod storage;
mod support;
mod tls;
mod unauthenticated;
mod upgrade;
mod workers;

use quorumsql_harness::runner::main;
