//! `--managed`, for servers that are set up already and have no account for the executor.

use std::process::Command;

use quorumsql_ctl::standing::NodeClient;
use quorumsql_harness::client::{Client, pgsql_login};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_host::admin_password;
use tokio_postgres::Config;

use super::lab::Lab;
use super::pgsql::{add_to_hba, connect};
use crate::support::{PGSQL, run};

const PATRONI: &str = "Patroni seems to manage the server";

#[has_steps]
pub(super) fn postgresql_is_handed_over(lab: &Lab, servers: &[Postgres; 2]) {
    let [primary, standby] = servers;
    let setup = format!("setup --pgsql {} --user app", primary.address());
    lab.ctl(&setup).exits(0).says("With --managed, it promotes");
    let setup = format!("{setup} --managed");
    let refused = lab
        .ctl(&setup)
        .exits(8)
        .says("\nhost postgres executor 127.0.0.1/32 scram-sha-256\n");
    let refused = refused.says("GRANT ALTER SYSTEM ON PARAMETER primary_slot_name");
    step!(the_first_run_lists_every_step(&refused.stdout, servers));
    for server in servers {
        add_to_hba(server, &refused.lines(&["host postgres "]));
    }
    for statement in refused.statements() {
        let _done = primary.root("postgres", statement);
    }
    standby.catch_up(primary);
    beside_patroni(standby, || {
        lab.ctl(&setup).exits(8).says(PATRONI);
        lab.ctl(&format!("{setup} --force")).says(PATRONI);
        lab.ctl("config get").does_not_say(r#"executor: "managed""#);
    });
    let conninfo = || standby.root("postgres", "SHOW primary_conninfo");
    let before = conninfo();
    let failed = lab
        .ctl(&setup)
        .exits(8)
        .says("does not allow executor for replication")
        .says("\nhost replication,postgres executor 127.0.0.1/32 scram-sha-256\n");
    assert_eq!(conninfo(), before);
    for server in servers {
        add_to_hba(server, &failed.lines(&["host "]));
    }
    lab.ctl(&setup).exits(0).says("(min_copies = 1)");
    let protected = format!("managed protected, ackers {}", standby.address());
    lab.ctl("failover status").says(&protected);
    lab.ctl(&setup).exits(0).says("Nothing to change");
    step!(the_health_port_answers_only_the_service(
        lab,
        &refused.stdout
    ));
    let exported = lab
        .ctl("config get")
        .exits(0)
        .says(r#"executor: "managed""#);
    assert!(!exported.stdout.contains("Qs-"), "{}", exported.stdout);
    beside_patroni(standby, || drop(lab.ctl("doctor").exits(0).says(PATRONI)));
    step!(doctor_names_the_users_that_opt_out(lab, primary));

    let revoke = "REVOKE EXECUTE ON FUNCTION pg_promote FROM executor";
    let _revoked = primary.root("postgres", revoke);
    standby.catch_up(primary);
    lab.ctl("failover prepare --protocol pgsql --hostgroup 10")
        .exits(0)
        .says("pg_promote");
    for statement in lab.ctl("doctor").exits(8).says("pg_promote").statements() {
        let _done = primary.root("postgres", statement);
    }
    standby.catch_up(primary);
}

/// The executor cannot log in yet, so other accounts have read the settings.
fn the_first_run_lists_every_step(output: &str, [primary, standby]: &[Postgres; 2]) {
    let heading = |server: &Postgres| format!("\n-- On {}, as", server.address());
    let restart = "\nALTER SYSTEM SET wal_log_hints = 'on';\n-- Restart this server";
    let service = "sudo quorumsql rejoin-setup --server ";
    let mut rest = output;
    for part in [
        &heading(standby),
        restart,
        "ALTER SYSTEM SET max_slot_wal_keep_size",
        "*:*:*:executor:Qs-",
        service,
        &heading(primary),
        restart,
        "\nCREATE ROLE executor",
        service,
    ] {
        let found = rest.split_once(part);
        (_, rest) = found.unwrap_or_else(|| panic!("{part} is missing or early in:\n{output}"));
    }
}

fn the_health_port_answers_only_the_service(lab: &Lab, output: &str) {
    let (_, password) = output.split_once("the account rejoin is ").unwrap();
    let password = password.lines().next().unwrap();
    let data = lab.directory.path().join("1/data");
    let admin_password = admin_password::kept(&data).unwrap().unwrap();
    let ca = data.join("tls/client-ca.pem");
    let port = format!("{}:6070", lab.host(1));
    let domains = async |account| {
        let mut client = NodeClient::connect(&port, Some(&ca), account).await?;
        client.domains("pgsql").await
    };
    run(async {
        let listed = domains(("rejoin", password)).await.unwrap();
        assert_eq!(listed[0].executor, "managed");
        for account in [("rejoin", "wrong"), ("admin", &admin_password)] {
            let refusal = domains(account).await.unwrap_err().to_string();
            assert!(refusal.contains("admin-stats_credentials"), "{refusal}");
        }
    });
    let mut sql = Command::new(binary());
    sql.args(["ctl", "--endpoint", &port, "--user", "rejoin", "--ca"]);
    sql.arg(&ca).args(["sql", "-e", "SELECT 1"]);
    let answer = sql.env("QUORUMSQL_ADMIN_PASSWORD", password).output();
    assert!(!answer.unwrap().status.success());
}

fn doctor_names_the_users_that_opt_out(lab: &Lab, primary: &Postgres) {
    let session = |options: &str, sql: &str| {
        let login = format!("host={} port={PGSQL} user=app dbname=shop", lab.host(2));
        let mut config: Config = login.parse().unwrap();
        config.options(options);
        run(async { connect(config).await.batch_execute(sql).await.unwrap() });
    };
    session(
        "-c synchronous_commit=on",
        "SET synchronous_commit = remote_apply",
    );
    lab.ctl("doctor").does_not_say("synchronous_commit");

    session("-c synchronous_commit=off", "SELECT 1");
    session("", "BEGIN; SET LOCAL synchronous_commit TO OFF; COMMIT");
    let _set = primary.root(
        "postgres",
        "ALTER DATABASE shop SET synchronous_commit = local",
    );
    let init_connect = |sql| {
        lab.sql(&format!(
            "SET pgsql-init_connect = '{sql}'; LOAD PGSQL VARIABLES TO RUNTIME"
        ))
    };
    init_connect("SET synchronous_commit = off");
    let report = lab.ctl("doctor").exits(0);
    for way in [
        "in their startup options",
        "with SET",
        "for DATABASE",
        "init_connect of hostgroup 10",
    ] {
        let lines = report.lines(&["warning: "]);
        let names_user = |line: &&str| line.contains(way) && line.contains("this affects app");
        assert!(lines.iter().any(names_user), "{way}: {}", report.stdout);
    }
    init_connect("");
    let _reset = primary.root("postgres", "ALTER DATABASE shop RESET synchronous_commit");
}

/// Runs `check` while `server` has a session like Patroni's.
fn beside_patroni(server: &Postgres, check: impl FnOnce()) {
    add_to_hba(server, &["host postgres demo 127.0.0.1/32 trust"]);
    let name = "application_name='Patroni heartbeat'";
    let port = server.port;
    run(async {
        let login = format!("host=127.0.0.1 port={port} user=demo dbname=postgres {name}");
        let _session = pgsql_login(&login).await.unwrap();
        check();
    });
    server.wait_true(&format!(
        "SELECT count(*) = 0 FROM pg_stat_activity WHERE {name}"
    ));
}

/// The replica lacks a setting, so the domain is not changed.
pub(super) fn mariadb_is_told_what_it_lacks(lab: &Lab, [primary, replica]: &[MariaDb; 2]) {
    let setup = format!("setup --mysql {} --user app --managed", primary.address());
    let refused = lab
        .ctl(&setup)
        .exits(8)
        .says("the failover user executor does not exist")
        .says("-- By hand: put read_only = 1 into the option file");
    let _done = primary.root(&refused.statements().concat());
    let _unsafe = replica.root("SET GLOBAL sync_binlog = 0");
    replica.catch_up(primary);
    let refused = lab.ctl(&setup).exits(8).says("sync_binlog");
    let refused = refused.says("\nSET GLOBAL sync_binlog = 1;");
    assert!(!refused.stdout.contains("\nGRANT "), "{}", refused.stdout);

    refused.does_not_say("seems to manage");
    let _created = primary.root("CREATE USER orchestrator@'127.0.0.1' IDENTIFIED BY 'o'");
    run(async {
        let login = Client::mysql(("127.0.0.1", primary.port), ("orchestrator", "o"), None);
        let _session = login.await.unwrap();
        lab.ctl(&setup)
            .exits(8)
            .says("Orchestrator seems to manage");
    });
}
