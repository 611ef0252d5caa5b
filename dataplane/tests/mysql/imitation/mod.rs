//! Compares the node with a real server wherever the node imitates a server.

mod flags;
mod grants;
mod values;

use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_servers::backend::mysql::Product;

use crate::fixtures::block_on;

#[test]
fn the_node_imitates_mariadb_or_asks_it() {
    let server = MariaDb::start(1, &[]);
    all(server.port, Product::Mariadb);
}

#[test]
fn the_node_imitates_mysql_9_or_asks_it() {
    let server = Mysql9::start(1, &[]);
    all(server.port, Product::Mysql);
}

fn all(server: u16, product: Product) {
    block_on(values::all(server));
    flags::all(server, product);
    block_on(grants::all(server, product));
}
