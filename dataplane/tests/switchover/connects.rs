//! Servers that cannot be connected to.

use quorumsql_config::ServerStatus;
use quorumsql_harness::servers::Toxiproxy;
use quorumsql_harness::wait::eventually;

use crate::client::{POLLING, answered};
use crate::database::Database;
use crate::proxy::Proxy;

pub(crate) async fn connect_errors_shun_a_server_on_this_node_only(server: &Database) {
    let nodes = [Proxy::start(server), Proxy::start(server)];
    // The lowest port makes this the first server, at which the catalog's reader begins too.
    let dead = 1;
    nodes
        .iter()
        .for_each(|node| node.place(&[server.port(), dead], None));
    let mut suspects = nodes[0].plane.suspects();
    let mut client = nodes[0].client(&[]).await;
    nodes[0].read_catalog().await;
    client.run(&["SELECT 1"; 200]).await;
    assert_eq!(
        nodes.each_ref().map(|node| node.row(dead).status),
        [ServerStatus::Shunned, ServerStatus::Online]
    );
    let errors = nodes[0].row(dead).err;
    client.run(&["SELECT 1"; 20]).await;
    assert!(
        errors >= 5 && nodes[0].row(dead).err == errors,
        "{errors} errors, then {}",
        nodes[0].row(dead).err
    );
    assert_eq!(suspects.try_recv().map(|(_, server)| server.port), Ok(dead));
}

pub(crate) async fn the_only_server_is_never_shunned(server: &Database) {
    let proxy = Proxy::start(server);
    let link = Toxiproxy::start(&format!("127.0.0.1:{}", server.port()));
    let clients = futures::future::join_all((0..20).map(|_| proxy.client(&[]))).await;
    link.add_toxic("reset_peer", "timeout", 0);
    proxy.place(&[link.port], None);
    let waiting: Vec<_> = clients
        .into_iter()
        .map(|client| client.will_get("SELECT 1", "ok"))
        .collect();
    let has_failed_often = || {
        assert_eq!(proxy.row(link.port).status, ServerStatus::Online);
        proxy.row(link.port).err >= 18
    };
    eventually("many connect errors", POLLING, async || has_failed_often()).await;
    link.heal();
    for client in waiting {
        answered(client).await;
    }
}
