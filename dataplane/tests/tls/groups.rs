//! The group of the key exchange with clients.

use std::process::{Command, Stdio};

use quorumsql_config::Protocol;
use quorumsql_config::tls::ServerTls;
use quorumsql_harness::certificates::{Authority, Validity};

use super::support::{shown, start};

#[test]
fn p_384_is_used_only_with_a_client_that_offers_nothing_cheaper() {
    let certified = Authority::new("ca").issue(&["localhost"], Validity::Long);
    for (protocol, name) in [(Protocol::Mysql, "mysql"), (Protocol::Pgsql, "postgres")] {
        let tls = shown(protocol, &certified);
        let plane = start(protocol, tls, ("127.0.0.1", 1), ServerTls::DISABLE);
        for (offered, chosen) in [("P-384:X25519", "X25519"), ("P-384", "secp384r1")] {
            let address = format!("127.0.0.1:{}", plane.port);
            let mut client = Command::new("openssl");
            client.args([
                "s_client",
                "-starttls",
                name,
                "-connect",
                &address,
                "-groups",
                offered,
            ]);
            let output = client.stdin(Stdio::null()).output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout);
            let key = printed.lines().find(|line| line.contains("Temp Key"));
            assert!(key.is_some_and(|key| key.contains(chosen)), "{printed}");
        }
    }
}
