//! The security of connections: login plugins and TLS towards servers, and the certificates and
//! addresses of clients. The clients are the programs `mariadb` and `psql`.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod addresses;
mod chains;
mod identity;
mod keepalive;
mod lab;
mod openssl;
mod plugins;
mod server_tls;
mod slow_login;
mod warnings;

use lab::Lab;
use openssl::Pki;
use quorumsql_harness::depth;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Postgres, Server};

#[has_steps]
fn connections(lab: &Lab, pki: &Pki) {
    step!(keepalive::check(lab));
    step!(slow_login::check(lab));
    lab.set(&[("proxy_protocol_networks", "127.0.0.0/8")]);
    step!(addresses::allowed_networks(lab));
    step!(addresses::host_cache(lab));
    step!(identity::check(lab, pki));
    step!(server_tls::version_1(lab, pki));
    step!(server_tls::ssl_params(lab, pki));
    if lab.pick(false, true) {
        step!(server_tls::self_signed(lab, pki));
        step!(chains::in_handshakes(lab, pki));
        step!(chains::as_in_libpq(lab, pki));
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
    let lab = Lab::start(Server::MariaDb(MariaDb::start(1, &options)), 3);
    steps!(connections(&lab, &pki));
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
    let lab = Lab::start(Server::Postgres(Postgres::start(&settings)), depth(1, 3));
    steps!(connections(&lab, &pki));
}
