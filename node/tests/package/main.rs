//! Installation: the packages and runbooks, the Compose lab, the Helm chart, and the clusters that
//! the installed nodes form.

#[macro_use]
extern crate quorumsql_harness;

mod chart;
mod cluster;
mod compose;
mod containers;
mod debian;
#[path = "../cluster/manual/hosts.rs"]
mod hosts;
mod installers;
mod ledger;
mod machine;
#[path = "../cluster/manual/pages.rs"]
#[allow(dead_code, reason = "the checks of the manual's text are elsewhere")]
mod pages;
mod release;
mod runbooks;
#[path = "../cluster/sandbox.rs"]
mod sandbox;
mod seeds;
mod systemd;
mod version;

use std::time::Duration;

use self::machine::Workspace;
use quorumsql_harness::runner::main;

const LIMIT: Duration = Duration::from_secs(200);
