//! The default fixture, with its server in a second hostgroup too.

use quorumsql_harness::client::{Client, Form};
pub(crate) use quorumsql_harness::lab::Lab;
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::{PATIENCE, eventually};

/// The user's default hostgroup, a writer without readers.
pub(crate) const HOME: u32 = 10;
/// A hostgroup outside any domain, with the same server.
pub(crate) const OTHER: u32 = 30;

pub(crate) async fn start(server: Server, nodes: usize) -> Lab {
    let lab = Lab::start_with(server, nodes, &[]);
    lab.add_server(OTHER, lab.server.port()).await;
    lab
}

/// Repeats a read through `node` until the cache answers it. A read is not cached before the node
/// knows the stored code that it can reach.
pub(crate) async fn await_hit(lab: &Lab, node: usize, client: &mut Client, read: &str) {
    let hits = async || lab.counter(node, "Query_Cache_count_GET_OK").await;
    let before = hits().await;
    eventually("an answer from the cache", PATIENCE, async || {
        client.values(Form::Text, read).await;
        hits().await > before
    })
    .await;
}
