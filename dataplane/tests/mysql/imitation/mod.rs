//! Compares the node with a real server wherever the node imitates a server.

mod autocommit;
mod flags;
mod grants;
mod owner;
mod values;

use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_servers::backend::mysql::Product;

use crate::fixtures::block_on;

#[test]
fn the_node_imitates_mariadb_or_asks_it() {
    let server = MariaDb::start(1, &[]);
    steps!(any_product(server.port, Product::Mariadb));
}

#[test]
fn the_node_imitates_mysql_9_or_asks_it() {
    let server = Mysql9::start(1, &[]);
    steps!(any_product(server.port, Product::Mysql));
}

#[has_steps]
fn any_product(server: u16, product: Product) {
    block_on(async { step!(values::check(server).await) });
    step!(flags::check(server, product));
    block_on(async { steps!(owner::check(server).await) });
    block_on(async { steps!(autocommit::check(server).await) });
    block_on(async {
        step!(grants::an_overridden_grant_leaks_nothing(server, product).await);
        step!(grants::a_grant_that_may_be_overridden_pins_nobody(server).await);
        step!(grants::check(server, product).await);
    });
}
