//! Passwords that a server checks over TLS: PostgreSQL's pass-through authentication, and tokens.

use std::fs;
use std::process::Command;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, SslOpts};
use quorumsql_config::MAX_PASSWORD_BYTES;
use quorumsql_harness::client::mysql_login;
use quorumsql_harness::process::try_output_trimmed;
use quorumsql_harness::servers::Slapd;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use quorumsql_host::own_file;

use crate::lab::{HOME, Lab};
use crate::references::{alter, disconnect};
use crate::{create, raw};

const DENIED: &str = "password authentication failed";

async fn pass_through(lab: &Lab) {
    // The reference of the row `*` is nobody's password.
    let row = format!(
        "INSERT INTO {{p}}_users (username, default_hostgroup, attributes) \
         VALUES ('*', {HOME}, '{{\"password_ref\": \"env:EVE_PASSWORD\"}}')"
    );
    lab.load("USERS", &[&row]).await;
    lab.set("auth_cache_ttl_ms", "3600000").await;
    lab.set("passthrough_auth_enabled", "true").await;
}

/// The output or the errors of psql for `commands` in one session.
fn psql(lab: &Lab, (user, password): (&str, &str), options: &str, commands: &[&str]) -> String {
    let host = lab.demo.host(1);
    let target = format!("host={host} port=6133 dbname=demo sslmode=require user={user} {options}");
    let mut psql = Command::new("psql");
    psql.args(["-XAtwq", &target]).env("PGPASSWORD", password);
    psql.args(commands.iter().flat_map(|command| ["-c", *command]));
    try_output_trimmed(&mut psql).unwrap_or_else(|errors| errors)
}

fn who(lab: &Lab, account: (&str, &str), options: &str) -> String {
    psql(lab, account, options, &["SELECT current_user"])
}

#[has_steps]
pub(crate) async fn on_postgresql(lab: &Lab) {
    let mut directory = Slapd::start("lea", "of-ldap");
    lab.root("CREATE ROLE lea LOGIN; CREATE ROLE trusted LOGIN PASSWORD 'unused'");
    let hba = lab.root("SHOW hba_file");
    let ldap = directory.hba_method();
    let rest = own_file::read_to_string(&hba).unwrap();
    let rules = format!(
        "host all lea 127.0.0.0/8 {ldap}\nhost all trusted 127.0.0.0/8 trust\n\
         host sbtest una 127.0.0.0/8 trust\n{rest}"
    );
    fs::write(&hba, rules).unwrap();
    lab.root("SELECT pg_reload_conf()");
    let hash_like = format!("md5{}", "0".repeat(32));
    let token = "t".repeat(MAX_PASSWORD_BYTES);
    create(lab, "una", "hers");
    create(lab, "hashed", &hash_like);
    create(lab, "bearer", &token);
    pass_through(lab).await;
    eventually("the role of LDAP", PATIENCE, async || {
        equal(who(lab, ("lea", "of-ldap"), ""), "lea")
    })
    .await;
    step!(the_server_judges_each_login(lab, &hash_like, &token));
    lab.set("authentication_method", "1").await;
    step!(no_cleartext_without_tls(lab).await);
    step!(a_new_password_ends_the_old(lab));
    lab.set("auth_cache_ttl_ms", "0").await;
    step!(without_the_directory_nobody_logs_in(lab, &mut directory));
    step!(a_session_ends_with_its_token(lab));
}

fn the_server_judges_each_login(lab: &Lab, hash_like: &str, token: &str) {
    assert_eq!(who(lab, ("una", "hers"), ""), "una");
    assert_eq!(who(lab, ("bearer", token), ""), "bearer");
    for (account, options) in [
        (("lea", "wrong"), ""),
        (("lea", "of-ldap"), "sslmode=disable"),
        (("una", "of-ldap"), ""),
        (("una", "hers"), "dbname=sbtest"),
        (("una", "hers"), "dbname=none"),
        (("trusted", "unused"), ""),
        (("hashed", hash_like), ""),
        (("bearer", &token[1..]), ""),
        (("*", "any"), ""),
    ] {
        let answer = who(lab, account, options);
        assert!(answer.contains(DENIED), "{} {options}: {answer}", account.0);
    }
}

async fn no_cleartext_without_tls(lab: &Lab) {
    assert_eq!(raw::challenge(lab, 1, "lea").await.0, 10, "SCRAM");
}

/// A new password shares no connection with the old password, and closes the old connection.
fn a_new_password_ends_the_old(lab: &Lab) {
    let pid = |password| psql(lab, ("una", password), "", &["SELECT pg_backend_pid()"]);
    let first: u32 = pid("hers").parse().unwrap();
    alter(lab, "una", "new");
    assert_ne!(pid("new").parse::<u32>().unwrap(), first);
    assert!(pid("hers").contains(DENIED));
}

fn without_the_directory_nobody_logs_in(lab: &Lab, directory: &mut Slapd) {
    directory.process.stop();
    assert!(
        who(lab, ("lea", "of-ldap"), "").contains(DENIED),
        "despite its idle connection"
    );
}

/// The token expires, and the session loses its connection. Then comes a ping, or a statement.
fn a_session_ends_with_its_token(lab: &Lab) {
    let port = lab.server.port();
    let expire = format!(
        "\\! PGPASSWORD=postgres psql -Xq -h 127.0.0.1 -p {port} -U postgres \
         -c \"ALTER ROLE una PASSWORD 'next'\" \
         -c \"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'una'\""
    );
    for last in ["-- ping", "SELECT 1"] {
        alter(lab, "una", "token");
        // The first try may meet the connection before the node has seen its end.
        let errors = psql(
            lab,
            ("una", "token"),
            "",
            &["SELECT 1", "-- ping", &expire, last, last],
        );
        assert!(
            errors.contains("FATAL:  server login failed"),
            "{last}: {errors}"
        );
    }
}

pub(crate) async fn on_mariadb(lab: &Lab) {
    let log_in = async |password: &str| {
        let tls = SslOpts::default().with_danger_accept_invalid_certs(true);
        let options = mysql_login((&lab.demo.host(1), 6033), ("bearer", password))
            .ssl_opts(tls.with_danger_skip_domain_validation(true));
        Conn::new(options).await
    };
    let token = "t".repeat(MAX_PASSWORD_BYTES);
    create(lab, "bearer", &token);
    pass_through(lab).await;
    assert!(log_in(&token[1..]).await.is_err());
    let mut pinging = log_in(&token).await.unwrap();
    let mut working = log_in(&token).await.unwrap();
    pinging.ping().await.unwrap();
    alter(lab, "bearer", "next");
    let mut renewed = log_in("next").await.unwrap();
    disconnect(lab, "bearer").await;
    assert!(pinging.ping().await.is_err());
    // The first try may meet the connection before the node has seen its end.
    for _ in 0..2 {
        assert!(working.query_drop("SELECT 1").await.is_err());
    }
    // Even a token that holds again brings no session back.
    renewed.query_drop("SELECT 1").await.unwrap();
    alter(lab, "bearer", &token);
    assert!(working.ping().await.is_err());
}
