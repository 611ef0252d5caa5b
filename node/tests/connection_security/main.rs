//! The security of connections: login plugins and TLS towards servers, and the certificates and
//! addresses of clients. The clients are the programs `mariadb` and `psql`.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod addresses;
mod identity;
mod keepalive;
mod lab;
mod openssl;
mod plugins;
mod server_tls;
mod warnings;

use lab::Lab;
use openssl::Pki;
use quorumsql_harness::depth;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Postgres, Server};

fn check_all(server: Server, nodes: usize, pki: &Pki) {
    let lab = &Lab::start(server, nodes);
    keepalive::check(lab);
    addresses::check_networks(lab);
    addresses::check_host_cache(lab);
    identity::check(lab, pki);
    server_tls::check_version_1(lab, pki);
    server_tls::check_params(lab, pki);
    if lab.pick(false, true) {
        server_tls::check_self_signed(lab, pki);
    }
}

#[test]
fn certificates_and_addresses_count_with_mariadb() {
    let pki = Pki::new();
    let options = [
        &*format!("--ssl-ca={}", pki.path("ca.pem")),
        &format!("--ssl-cert={}", pki.path("server.pem")),
        &format!("--ssl-key={}", pki.path("server.key")),
    ];
    check_all(Server::MariaDb(MariaDb::start(1, &options)), 3, &pki);
}

#[test]
fn certificates_and_addresses_count_with_postgresql() {
    let pki = Pki::new();
    let settings = [
        "ssl=on",
        &format!("ssl_ca_file={}", pki.path("ca.pem")),
        &format!("ssl_cert_file={}", pki.path("server.pem")),
        &format!("ssl_key_file={}", pki.path("server.key")),
    ];
    check_all(
        Server::Postgres(Postgres::start(&settings)),
        depth(1, 3),
        &pki,
    );
}
