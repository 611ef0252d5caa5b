//! What is installed: the Debian package, the Compose lab and the Helm chart, and the clusters that their nodes form.

mod chart;
mod compose;
mod containers;
mod debian;
#[path = "../line/members/manuals/hosts.rs"]
mod hosts;
mod machine;
#[path = "../line/members/manuals/pages.rs"]
#[allow(dead_code, reason = "only two pages are read here")]
mod pages;
#[path = "../line/members/sandbox.rs"]
mod sandbox;
mod seeds;
mod systemd;
mod three_nodes;

use std::time::Duration;

use self::machine::Workspace;

const LIMIT: Duration = Duration::from_secs(200);
