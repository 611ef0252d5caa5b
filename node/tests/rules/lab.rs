//! The default fixture, with its server in a second hostgroup too.

pub(crate) use quorumsql_harness::lab::Lab;
use quorumsql_harness::servers::Server;

/// The user's default hostgroup, a writer without readers.
pub(crate) const HOME: u32 = 10;
/// A hostgroup outside any domain, with the same server.
pub(crate) const OTHER: u32 = 30;

pub(crate) async fn start(server: Server, nodes: usize) -> Lab {
    let lab = Lab::start_with(server, nodes, &[]);
    lab.add_server(OTHER, lab.server.port()).await;
    lab
}
