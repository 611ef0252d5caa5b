//! Users of whom only the server's hash is stored.

use quorumsql_harness::process::run;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

use crate::lab::{HOME, Lab};
use crate::{NODES, create, denied, raw, seen};

async fn store(lab: &Lab, name: &str, password: &str) {
    let insert = format!(
        "REPLACE INTO {{p}}_users (username, password, default_hostgroup) VALUES ('{name}', {password}, {HOME})"
    );
    assert_eq!(lab.load("USERS", &[&insert]).await, "");
}

async fn copy_role(lab: &Lab, name: &str) {
    let stored = lab.root(&format!(
        "SELECT quote_literal(rolpassword) FROM pg_authid WHERE rolname = '{name}'"
    ));
    store(lab, name, &stored).await;
}

#[has_steps]
pub(crate) async fn on_postgresql(lab: &Lab) {
    stage!(verifiers_pass_through(lab).await);
    step!(clients_are_asked_by_the_method(lab).await);
}

async fn verifiers_pass_through(lab: &Lab) {
    create(lab, "hashed", "secret");
    copy_role(lab, "hashed").await;
    lab.root("SET password_encryption = md5; CREATE ROLE old LOGIN PASSWORD 'secret'");
    copy_role(lab, "old").await;
    // With the method md5, a server asks each role for the kind of secret that is stored.
    lab.root(
        "DO $$ BEGIN EXECUTE format('COPY (VALUES (%L), (%L)) TO %L', 'local all all trust', \
         'host all all 127.0.0.0/8 md5', current_setting('hba_file')); END $$; SELECT pg_reload_conf()",
    );
    eventually("the server to take md5", PATIENCE, async || {
        equal(seen(lab, 1, ("old", "secret"), "demo").await, "old/demo")
    })
    .await;
    for node in NODES {
        assert_eq!(
            seen(lab, node, ("hashed", "secret"), "demo").await,
            "hashed/demo"
        );
        assert_eq!(seen(lab, node, ("old", "secret"), "demo").await, "old/demo");
        assert_eq!(
            raw::challenge(lab, node, "nobody").await,
            raw::challenge(lab, 1, "nobody").await
        );
        assert_eq!(
            raw::challenge(lab, node, "demo").await,
            raw::challenge(lab, 1, "demo").await
        );
    }
    assert_eq!(seen(lab, 1, ("hashed", "wrong"), "demo").await, denied(lab));
    // libpq binds the client's proof to the node's certificate, which the server never sees.
    let url = format!(
        "postgresql://hashed:secret@{}:6133/sbtest?channel_binding=require",
        lab.demo.host(2)
    );
    assert_eq!(
        run(&["psql", "-XAtc", "SELECT current_user", &url]).trim(),
        "hashed"
    );

    // Store the same password with a new salt.
    lab.root("ALTER ROLE hashed PASSWORD 'secret'");
    let mut client = lab
        .login(3, ("hashed", "secret"), "postgres")
        .await
        .unwrap();
    let error = client.query("SELECT 1").await.unwrap_err();
    assert_eq!(error.code, "08001", "{error:?}");
    copy_role(lab, "hashed").await;
    assert_eq!(
        seen(lab, 3, ("hashed", "secret"), "postgres").await,
        "hashed/postgres"
    );
}

async fn clients_are_asked_by_the_method(lab: &Lab) {
    // The protocol's codes: 3 = in clear, 5 = md5, 10 = SCRAM.
    for (method, codes) in [("1", [3, 3, 3]), ("2", [5, 5, 10]), ("3", [10, 5, 10])] {
        assert_eq!(lab.set("authentication_method", method).await, "");
        for ((user, password), code) in [("demo", "demo"), ("old", "secret"), ("hashed", "secret")]
            .into_iter()
            .zip(codes)
        {
            assert_eq!(
                raw::challenge(lab, 2, user).await.0,
                code,
                "{method} {user}"
            );
            assert_eq!(
                seen(lab, 2, (user, password), "demo").await,
                format!("{user}/demo")
            );
        }
        assert_eq!(seen(lab, 2, ("hashed", "wrong"), "demo").await, denied(lab));
    }
}

pub(crate) async fn add_sha2_user(lab: &Lab) {
    create(lab, "hashed", "a password of more than twenty bytes");
    let stored =
        lab.root("SELECT HEX(authentication_string) FROM mysql.user WHERE user = 'hashed'");
    store(lab, "hashed", &format!("UNHEX('{stored}')")).await;
}

pub(crate) async fn sha2_needs_no_tls(lab: &Lab) {
    let key = raw::public_key(lab, 1, "hashed");
    assert!(key.starts_with("-----BEGIN PUBLIC KEY-----\n"), "{key}");
    // The server forgets the password too, so each node must have all of it.
    for node in NODES {
        lab.root("FLUSH PRIVILEGES");
        assert_eq!(raw::public_key(lab, node, "hashed"), key);
        for (password, expected) in [
            ("wrong", denied(lab)),
            ("a password of more than twenty bytes", "hashed/demo"),
        ]
        .repeat(2)
        {
            assert_eq!(
                seen(lab, node, ("hashed", password), "demo").await,
                expected
            );
        }
    }
}

pub(crate) async fn the_key_can_be_the_servers(lab: &mut Lab) {
    let path = lab
        .demo
        .node_dir(3)
        .join("data/tls/mysql-rsa-key.pem")
        .display()
        .to_string();
    let _key = run(&["openssl", "genrsa", "-out", &path, "2048"]);
    // MySQL ends its `private_key.pem` so.
    let key = quorumsql_harness::own_file::read_to_string(&path).expect("a key");
    std::fs::write(&path, key + "\0").expect("a file");
    lab.demo.kill(3);
    lab.demo.restart(3);
    let account = ("hashed", "a password of more than twenty bytes");
    eventually("the node", PATIENCE, async || {
        equal(seen(lab, 3, account, "demo").await, "hashed/demo")
    })
    .await;
    let public = run(&["openssl", "rsa", "-in", &path, "-pubout"]);
    assert_eq!(raw::public_key(lab, 3, "hashed").trim(), public.trim());
}
