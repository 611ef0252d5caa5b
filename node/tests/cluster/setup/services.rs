//! Servers like those of managed services: few connections, shared storage, `partial_revokes` and
//! roles.

use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};
use quorumsql_harness::wait::PATIENCE;
use tokio_postgres::Client;

use super::lab::Lab;
use crate::support::{MYSQL, PGSQL, eventually, execute, run, try_mysql};

/// More connections than the servers admit once the test has lowered the limits.
const BURST: usize = 12;

#[test]
fn setup_and_the_pools_fit_the_server() {
    let lab = Lab::start(1);
    let postgres = Postgres::start(&["max_connections=40"]);
    steps!(on_postgresql(&lab, &postgres));
    steps!(on_mariadb(&lab));
}

#[has_steps]
fn on_postgresql(lab: &Lab, postgres: &Postgres) {
    stage!(pools_are_sized(lab, postgres));
    step!(postgresql_gets_connections_back(lab, postgres));
}

#[has_steps]
fn on_mariadb(lab: &Lab) {
    let writer = MariaDb::start(1, &[]);
    step!(roles_of_mariadb_are_checked(lab, &writer));
    let reader = MariaDb::start(2, &["--innodb-read-only=1"]);
    stage!(shared_storage_is_recognised(lab, &writer, &reader));
    step!(mariadb_gets_connections_back(lab, &writer));
}

/// Runs the admin statements of the first finding that has some.
pub(super) fn follow_advice(lab: &Lab, output: &str) {
    let advice = output.split_once("In quorumsql ctl sql: ").expect(output).1;
    lab.sql(advice.lines().next().unwrap());
}

fn pools_are_sized(lab: &Lab, server: &Postgres) {
    let _made = server.root(
        "postgres",
        "CREATE ROLE a LOGIN PASSWORD 'p'; CREATE ROLE b LOGIN PASSWORD 'p'",
    );
    let setup = |user| {
        format!(
            "setup --pgsql {} --user {user} --database demo",
            server.address()
        )
    };
    let has_pool_of = |size: u32| {
        let sql = "SELECT 'pool ' || max_connections || '.' FROM pgsql_servers";
        let pools = lab.sql(sql);
        assert!(pools.contains(&format!("pool {size}.")), "{pools}");
    };
    lab.ctl_with(&setup("a"), "p")
        .exits(0)
        .says("all checks passed");
    has_pool_of(22);
    // The server now has a pool in the readers' hostgroup too.
    lab.ctl(&format!("{} --split", setup("a")))
        .exits(0)
        .says("all checks passed");
    has_pool_of(11);

    let enlarge = "UPDATE pgsql_servers SET max_connections = 500; LOAD PGSQL SERVERS TO RUNTIME";
    lab.sql(enlarge);
    let warning = "1 node may open 1007 connections, but the server has max_connections = 40";
    lab.ctl_with(&setup("b"), "p").exits(0).says(warning);
    follow_advice(lab, &lab.ctl("doctor").exits(0).says(warning).stdout);
    lab.ctl("doctor").exits(0).says("all checks passed");
    lab.sql(enlarge);
}

async fn try_postgres(lab: &Lab, user: &str) -> Option<Client> {
    let host = lab.host(1);
    let login = format!("host={host} port={PGSQL} user={user} password=p dbname=demo");
    let client = pgsql_login(&login).await.ok()?;
    client.batch_execute("BEGIN; SELECT 1").await.ok()?;
    Some(client)
}

fn postgresql_gets_connections_back(lab: &Lab, server: &Postgres) {
    run(async {
        let mut clients = Vec::new();
        for _ in 0..BURST {
            clients.push(try_postgres(lab, "a").await.unwrap());
        }
        for client in &clients {
            client.batch_execute("COMMIT").await.unwrap();
        }
        let _limited = server.root("postgres", "ALTER DATABASE demo CONNECTION LIMIT 10");
        eventually("room for another user", PATIENCE, async || {
            try_postgres(lab, "b").await.is_some()
        })
        .await;
    });
}

fn mariadb_gets_connections_back(lab: &Lab, server: &MariaDb) {
    let _made = server.root("CREATE USER a IDENTIFIED BY 'p'; CREATE USER b IDENTIFIED BY 'p'");
    lab.sql(
        "INSERT INTO mysql_users (username, password, default_hostgroup) \
         VALUES ('a', 'p', 10), ('b', 'p', 10); SET mysql-connection_max_age_ms = 0; \
         SET mysql-free_connections_pct = 100; LOAD ALL TO RUNTIME",
    );
    run(async {
        let host = lab.host(1);
        let mut clients = Vec::new();
        for _ in 0..BURST {
            let mut client = try_mysql(&host, MYSQL, "a", "p", None).await.unwrap();
            execute(&mut client, &["BEGIN", "SELECT 1"]).await;
            clients.push(client);
        }
        for client in &mut clients {
            execute(client, &["COMMIT"]).await;
        }
        let _limited = server.root("SET GLOBAL max_connections = 10");
        eventually("room for another user", PATIENCE, async || {
            use mysql_async::prelude::Queryable as _;
            match try_mysql(&host, MYSQL, "b", "p", None).await {
                Ok(mut client) => client.query_drop("SELECT 1 + 1").await.is_ok(),
                Err(_) => false,
            }
        })
        .await;
    });
}

fn shared_storage_is_recognised(lab: &Lab, writer: &MariaDb, reader: &MariaDb) {
    let servers = format!("{},{}", reader.address(), writer.address());
    let setup = format!("setup --mysql {servers} --user demo --database demo --split");
    lab.ctl_with(&format!("{setup} --managed"), "demo")
        .exits(8)
        .says("only the cloud service can promote one");
    lab.ctl_with(&setup, "demo")
        .exits(0)
        .says("hostgroup 10: shared storage")
        .says("so the split moves no read of demo")
        .says("--read-consistency session")
        .does_not_say("despite read_only");
    let setup = format!("{setup} --read-consistency session");
    lab.await_trial_read(&setup, &reader.address());
    let file = lab.directory.path().join("password");
    std::fs::write(&file, "demo").unwrap();
    let reference = format!("file:{}", file.display());
    let attributes = serde_json::json!({"read_consistency": "session", "password_ref": reference});
    lab.sql(&format!(
        "UPDATE mysql_users SET password = NULL, use_ssl = 1, attributes = '{attributes}'; \
         LOAD MYSQL USERS TO RUNTIME"
    ));
    lab.await_trial_read(&setup, &reader.address());
    lab.ctl(&setup)
        .says("Nothing to change")
        .does_not_say("moves no read");

    lab.sql(
        "UPDATE mysql_replication_hostgroups SET check_type = 'read_only|innodb_read_only'; \
         LOAD MYSQL SERVERS TO RUNTIME",
    );
    let warning = "a former primary stays quarantined";
    let report = lab.ctl("doctor").says(warning).stdout;
    follow_advice(lab, &report[report.find(warning).unwrap()..]);
    lab.ctl("doctor").does_not_say("share their storage");
}

/// A dry run for the user `shop`. Its privileges matter only beside a replica, which may be down.
fn setup_shop(server: &str) -> String {
    let servers = format!("{server},127.0.0.1:{}", free_port());
    format!("setup --mysql {servers} --user shop --database my_shop --dry-run")
}

fn roles_of_mariadb_are_checked(lab: &Lab, server: &MariaDb) {
    let _made = server.root(
        "CREATE DATABASE my_shop; CREATE USER shop IDENTIFIED BY 'p'; \
         GRANT ALL ON my_shop.* TO shop; GRANT SUPER ON *.* TO shop; \
         CREATE ROLE `out``er`, nested; GRANT nested TO `out``er`; GRANT `out``er` TO shop",
    );
    let setup = setup_shop(&server.address());
    for holder in ["shop", "nested", "PUBLIC"] {
        let _granted = server.root(&format!("GRANT READ_ONLY ADMIN ON *.* TO {holder}"));
        let warned = lab
            .ctl_with(&setup, "p")
            .says("despite read_only, with READ_ONLY ADMIN,");
        let _mended = server.root(&warned.statements().concat());
        lab.ctl_with(&setup, "p").does_not_say("despite read_only");
    }
}

pub(super) fn printed_sql_mends_mysql(lab: &Lab, server: &Mysql9) {
    let _made = server.root(
        "SET GLOBAL partial_revokes = ON; SET GLOBAL sql_mode = 'ANSI'; CREATE DATABASE my_shop; \
         CREATE USER shop@'127.0.0.1' IDENTIFIED BY 'p'; CREATE ROLE operators; \
         GRANT BACKUP_ADMIN, CONNECTION_ADMIN ON *.* TO operators; \
         GRANT operators TO shop@'127.0.0.1'; REVOKE TRIGGER ON *.* FROM monitor",
    );
    let setup = setup_shop(&server.address());
    for finding in [
        "may not use the database my_shop",
        "despite read_only, with CONNECTION_ADMIN,",
    ] {
        let found = lab.ctl_with(&setup, "p").says(finding);
        let _mended = server.root(&found.statements().concat());
        lab.ctl_with(&setup, "p")
            .does_not_say(finding)
            .does_not_say("views of my_shop");
    }
}
