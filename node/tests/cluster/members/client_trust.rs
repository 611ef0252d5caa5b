//! The CA and the names that clients verify belong to the cluster: learners have them, and they outlast all nodes.

use std::fs;
use std::process::Command;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::process::{run, try_output_trimmed};
use quorumsql_harness::wait::{PATIENCE, wait_for};
use sha2::{Digest as _, Sha256};

use super::{command, config, ctl, grpc, printed};
use crate::support::PGSQL;

const NAMES: &str = "QUORUMSQL_TLS__EXTRA_NAMES";
const RSA_KEY: &str = "data/tls/mysql-rsa-key.pem";

/// Waits until libpq, with `clients.pem`, accepts a node under its address and under both shared names.
fn await_verified(demo: &Demo, node: usize) {
    let host = demo.host(node);
    for name in [&host, "db.shop", "reports.shop"] {
        let login = format!(
            "host={name} hostaddr={host} port={PGSQL} user=demo password=demo dbname=demo \
             sslmode=verify-full sslrootcert={}",
            file(demo, 1, "clients.pem")
        );
        wait_for(&format!("node {node} as {name}"), PATIENCE, || {
            try_output_trimmed(Command::new("psql").args(["-XAt", &login, "-c", "SELECT 42"]))
        });
    }
}

fn file(demo: &Demo, node: usize, name: &str) -> String {
    demo.node_dir(node).join(name).display().to_string()
}

/// The warnings of a command that must succeed.
fn warnings(arguments: &[&str]) -> String {
    let output = command(arguments);
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {warnings}");
    warnings
}

/// Replaces all nodes by `node`, made from `backup`. No bootstrap file lists a name.
fn restore(demo: &mut Demo, running: &[usize], backup: &str, node: usize) -> String {
    for &lost in running {
        demo.kill(lost);
        fs::remove_dir_all(demo.node_dir(lost).join("data")).expect("a data directory");
    }
    demo.configure(node).expect("a bootstrap file");
    let warnings = warnings(&["restore", backup, "--config", &config(demo, node)]);
    demo.restart(node);
    warnings
}

/// Rewrites a backup as builds below level 10 wrote it: the trailer follows the database at once.
fn make_older(path: &str) {
    let backup = own_file::read(path).expect("a backup");
    // SQLite's "Database File Format", section 1.3.
    let page_size = usize::from(u16::from_be_bytes([backup[16], backup[17]]));
    let pages = u32::from_be_bytes(backup[28..32].try_into().expect("four bytes"));
    let magic_and_time = &backup[backup.len() - 56..backup.len() - 32];
    let older = [&backup[..page_size * pages as usize], magic_and_time].concat();
    fs::write(path, [&older[..], &Sha256::digest(&older)].concat()).expect("a file");
}

#[test]
fn clients_verify_a_learner_and_every_node_after_a_restore() {
    let mut demo = Demo::start(1, &[]);
    let authority = file(&demo, 1, "data/tls/client-ca.pem");
    fs::copy(&authority, file(&demo, 1, "clients.pem")).expect("an authority");
    demo.kill(1);
    demo.restart_with(1, &[(NAMES, "db.shop")]);
    wait_for("a leader", PATIENCE, || demo.leader(1));
    demo.add_member(2, "learner", 1, &[(NAMES, "reports.shop")]);
    await_verified(&demo, 1);
    await_verified(&demo, 2);

    // A voter signs for the learner, which never gets the key.
    let certificate = file(&demo, 2, "data/tls/server-cert.pem");
    let former = own_file::read(&certificate).expect("a certificate");
    printed(&["client-certificate", "--config", &config(&demo, 2)]);
    assert_ne!(own_file::read(&certificate).expect("a certificate"), former);
    demo.admin(2, "PROXYSQL RELOAD TLS");
    await_verified(&demo, 2);
    assert!(!demo.node_dir(2).join("data/tls/client-ca-key.pem").exists());

    let rsa_key = run(&["openssl", "genrsa", "2048"]) + "\n\0";
    fs::write(file(&demo, 1, RSA_KEY), &rsa_key).expect("a key");
    let [whole, keyless] = [1, 2].map(|node| file(&demo, node, "backup"));
    let create = |node, path| warnings(&ctl(&grpc(&demo, node), &["backup", "create", path]));
    assert_eq!(create(1, &whole), "");
    assert!(create(2, &keyless).contains("Create backups on a voter"));

    let warned = restore(&mut demo, &[1, 2], &whole, 3);
    assert!(!warned.contains("certificate"), "{warned}");
    assert!(warned.contains("Copy tls/mysql-rsa-key.pem"), "{warned}");
    let restored = own_file::read_to_string(file(&demo, 3, RSA_KEY));
    assert_eq!(restored.expect("the key"), rsa_key);
    await_verified(&demo, 3);
    wait_for("a leader", PATIENCE, || demo.leader(3));
    demo.add_member(1, "learner", 3, &[]);
    await_verified(&demo, 1);

    // A learner's backup still serves the clients of that learner.
    let warned = restore(&mut demo, &[1, 3], &keyless, 2);
    assert!(
        warned.contains("need the new tls/client-ca.pem"),
        "{warned}"
    );
    await_verified(&demo, 2);

    make_older(&whole);
    let warned = restore(&mut demo, &[2], &whole, 1);
    assert!(
        warned.contains("need the new tls/client-ca.pem"),
        "{warned}"
    );
    wait_for("a leader", PATIENCE, || demo.leader(1));
}
