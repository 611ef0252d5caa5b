//! Keys and certificates of running members change. Expired and foreign certificates are refused
//! with a remedy.

use std::fs;
use std::path::Path;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::process::Signal;
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};

use super::traffic::{Statements, Traffic};
use super::{
    SLOW_TIMINGS, allow_for_a_busy_machine, ctl, grpc, logged, printed, ready, refused, voters,
};
use crate::support::{admin, execute, refusal_of, shows};

fn read(tls: &Path, name: &str) -> String {
    own_file::read_to_string(tls.join(format!("{name}.pem"))).expect(name)
}

fn write(tls: &Path, name: &str, text: &str) {
    fs::write(tls.join(format!("{name}.pem")), text).expect(name);
}

/// Gives the key of `port` (`peer` or `server`) a certificate of `authority` that ends in `year`.
fn certify(tls: &Path, port: &str, authority: &str, year: i32) {
    let key = |name| KeyPair::from_pem(&read(tls, &format!("{name}-key"))).expect("a key");
    let issuer =
        Issuer::from_ca_cert_pem(&read(tls, authority), key(authority)).expect("an authority");
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(year, 1, 1);
    write(
        tls,
        &format!("{port}-cert"),
        &params
            .signed_by(&key(port), &issuer)
            .expect("a certificate")
            .pem(),
    );
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_keys_change_without_a_restart() {
    let mut demo = Demo::start_with(3, &[], SLOW_TIMINGS);
    allow_for_a_busy_machine(&demo).await;
    let tls = demo.node_dir(3).join("data/tls");
    let former = ["peer-cert", "peer-key"].map(|name| (name, read(&tls, name)));
    demo.add_member(4, "learner", 1, SLOW_TIMINGS);
    ready(&demo, 4).await;
    let traffic = Traffic::start(&demo, 2, Statements::QueriesAndChanges).await;
    for node in 1..=4 {
        printed(&ctl(&grpc(&demo, node), &["rotate-peer-key"]));
    }
    traffic.finish().await;
    voters(&demo, 4, &[1, 2, 3]).await;
    step!(unusable_files_are_not_loaded(&demo, &tls).await);

    // The former key opens nothing, and nobody rotates while a member is cut off.
    let key = read(&tls, "peer-key");
    former
        .iter()
        .for_each(|(name, text)| write(&tls, name, text));
    demo.signal(3, Signal::HUP);
    logged(
        &demo,
        3,
        "is not the key by which the members know this node",
    )
    .await;
    demo.kill(3);
    demo.restart_with(3, SLOW_TIMINGS);
    logged(&demo, 1, "the key is not that of node").await;
    let refusal = refused(&ctl(&grpc(&demo, 1), &["rotate-peer-key"]));
    assert!(
        refusal.contains("does not confirm the new one"),
        "{refusal}"
    );

    // A node with an expired certificate serves clients, and rejoins the cluster after a renewal.
    // The node starts as if killed in the middle of replacing the files.
    demo.kill(3);
    write(&tls, "peer-key", &key);
    certify(&tls, "peer", "ca", 2001);
    fs::rename(tls.join("peer-cert.pem"), tls.join("peer-cert.next")).expect("a certificate");
    demo.restart_with(3, SLOW_TIMINGS);
    ready(&demo, 3).await;
    for node in [1, 3] {
        logged(&demo, node, "it expired on Jan  1 00:00:00 2001 +00:00; check the clocks, or renew tls/peer-cert.pem").await;
    }
    certify(&tls, "peer", "ca", 2100);
    voters(&demo, 3, &[1, 2, 3]).await;
    let mut conn = admin(&demo.host(3)).await;
    execute(&mut conn, &["UPDATE mysql_servers SET comment = 'back'"]).await;
    shows(&mut conn, "SELECT comment FROM mysql_servers", "back").await;
}

async fn unusable_files_are_not_loaded(demo: &Demo, tls: &Path) {
    let mut conn = admin(&demo.host(3)).await;
    for (port, authority, year, reason) in [
        ("peer", "ca", 2002, "it expired on Jan  1 00:00:00 2002"),
        (
            "peer",
            "client-ca",
            2100,
            "no authority in tls/ca.pem has signed it",
        ),
        (
            "server",
            "client-ca",
            2002,
            "server-cert.pem expired on Jan  1 00:00:00 2002",
        ),
    ] {
        let good = read(tls, &format!("{port}-cert"));
        certify(tls, port, authority, year);
        let refusal = refusal_of(&mut conn, "PROXYSQL RELOAD TLS").await;
        assert!(refusal.contains(reason), "{refusal}");
        voters(demo, 3, &[1, 2, 3]).await;
        write(tls, &format!("{port}-cert"), &good);
    }
}
