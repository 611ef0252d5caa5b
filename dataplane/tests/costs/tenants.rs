//! The catalog check with many tenants: its statements and rows, and what a migration costs the others.

use quorumsql_config::Protocol;
use quorumsql_harness::client::{self, Client};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::node::Node;

const TENANTS: usize = 40;

async fn connect(protocol: client::Protocol, port: u16, database: &str) -> Client {
    Client::connect(protocol, ("127.0.0.1", port), ("demo", "demo"), database)
        .await
        .unwrap()
}

/// Runs statements, and returns the values of the last.
async fn run(client: &mut Client, script: &str) -> String {
    let mut values = String::new();
    for sql in script.split(";\n") {
        values = client
            .query(sql)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error:?}"))
            .concat()
            .concat();
    }
    values
}

#[test]
async fn mariadb_is_asked_only_for_the_schemas_in_use_and_those_that_they_reach() {
    let server = MariaDb::start(1, &["--log-output=TABLE"]);
    let tenant = |at| format!("CREATE DATABASE s{at}; CREATE TABLE s{at}.visits (n int);");
    let _schemas = server.root(&(0..TENANTS).map(tenant).collect::<String>());
    let _rest = server.root(
        "CREATE VIEW s1.seen AS SELECT n FROM s2.visits; GRANT ALL ON *.* TO demo;
         GRANT SELECT, SHOW VIEW, TRIGGER ON *.* TO monitor; SET GLOBAL general_log = 1",
    );
    let searched = || {
        server.root(
            "SELECT GROUP_CONCAT(DISTINCT RIGHT(argument, 4) ORDER BY RIGHT(argument, 4)) FROM mysql.general_log
             WHERE user_host LIKE 'monitor%' AND argument REGEXP 'schema.(TRIGGERS|COLUMNS|VIEWS|ROUTINES)'",
        ).trim().to_owned()
    };
    let node = Node::start(Protocol::Mysql, server.port, &["demo".into()]);
    let client = async |port, schema| connect(client::Protocol::Mysql, port, schema).await;
    let plain = &mut client(node.port, "s0").await;
    let through_view = &mut client(node.port, "s1").await;
    let author = &mut client(node.port, "s2").await;
    run(plain, "INSERT INTO visits VALUES (0)").await;
    node.await_release().await;
    assert_eq!(searched(), "'s0'");
    run(through_view, "INSERT INTO seen VALUES (0)").await;
    // A late verdict would make the author open a second connection, which could keep a row count.
    node.await_release().await;
    for at in 3..TENANTS {
        run(author, &format!("CREATE TRIGGER s{at}.touch BEFORE INSERT ON s{at}.visits FOR EACH ROW SET NEW.n = 1")).await;
    }
    node.await_release().await;
    assert_eq!(searched(), "'s0','s1','s2'");

    // A time limit does not pin a write, and the next statement can use the write's count.
    run(
        plain,
        "SET STATEMENT max_statement_time = 60 FOR INSERT INTO visits VALUES (1), (2)",
    )
    .await;
    assert_eq!(
        run(plain, "SELECT CONCAT(ROW_COUNT(), ' rows')").await,
        "2 rows"
    );
    run(plain, "DELETE FROM visits").await;
    run(through_view, "INSERT INTO seen VALUES (0)").await;
    // The connection waits only briefly for this question. It never has the other client's count.
    match plain.query("SELECT ROW_COUNT() + 0").await {
        Ok(rows) => assert_eq!(rows, [["3"]]),
        Err(error) => assert_eq!(error.code, "1235"),
    }
    assert_eq!(node.pins(), 0);

    // The monitor is refused from now on, so the client's account finds the new trigger.
    let _limited =
        server.root("ALTER USER monitor WITH MAX_USER_CONNECTIONS -1; KILL USER monitor");
    run(
        author,
        "CREATE TRIGGER remembers BEFORE INSERT ON visits FOR EACH ROW SELECT NEW.n INTO @last",
    )
    .await;
    run(through_view, "INSERT INTO seen VALUES (7)").await;
    assert_eq!(run(plain, "SELECT @last").await, "NULL");
    assert_eq!(run(through_view, "SELECT @last").await, "7");
    let is_found = async || {
        let rows = node.plane.sharing(Protocol::Mysql);
        rows.iter()
            .any(|row| row.database == "s1" && row.verdict == "kept after a write")
    };
    eventually("the verdict", PATIENCE, is_found).await;
}

fn pgsql_tenant(at: usize) -> String {
    format!(
        "CREATE SCHEMA s{at};
         CREATE OR REPLACE FUNCTION s{at}.touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.seen := now(); RETURN NEW; END $$;
         CREATE TABLE s{at}.visits (id serial PRIMARY KEY, n int DEFAULT 0 CHECK (n >= 0));
         ALTER TABLE s{at}.visits ADD seen timestamptz DEFAULT now(), ALTER n SET NOT NULL;
         CREATE TRIGGER touch BEFORE INSERT ON s{at}.visits FOR EACH ROW EXECUTE FUNCTION s{at}.touch();
         GRANT USAGE, CREATE ON SCHEMA s{at} TO PUBLIC"
    )
}

/// The ways from other names and schemas to the table `log`.
const WAYS_TO_LOG: &str = "CREATE TABLE owner (n int PRIMARY KEY);
    INSERT INTO owner VALUES (7);
    CREATE TABLE logs (n int) PARTITION BY LIST (n);
    CREATE TABLE log PARTITION OF logs DEFAULT;
    ALTER TABLE log ADD FOREIGN KEY (n) REFERENCES owner ON DELETE CASCADE;
    CREATE VIEW s1.journal AS TABLE log;
    CREATE FUNCTION s2.note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO s1.journal VALUES (7); RETURN NEW; END';
    CREATE TABLE s3.orders (n int);
    CREATE TRIGGER notes BEFORE INSERT ON s3.orders FOR EACH ROW EXECUTE FUNCTION s2.note();
    CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET app.last = 7; RETURN NULL; END $$";

#[test]
async fn postgresql_sends_the_tenants_code_once_and_ddl_doubts_all_that_reaches_it() {
    let server = Postgres::start(&["shared_preload_libraries=pg_stat_statements"]);
    let _prepared = server.root(
        "postgres",
        "ALTER ROLE demo SUPERUSER; CREATE EXTENSION pg_stat_statements",
    );
    let client = async |port| connect(client::Protocol::Pgsql, port, "demo").await;
    let direct = &mut client(server.port).await;
    for at in 0..TENANTS {
        run(direct, &pgsql_tenant(at)).await;
    }
    run(direct, WAYS_TO_LOG).await;
    let node = Node::start(Protocol::Pgsql, server.port, &["demo".into()]);
    let plain = &mut client(node.port).await;
    let author = &mut client(node.port).await;
    run(plain, "INSERT INTO s0.visits DEFAULT VALUES RETURNING id").await;
    node.await_release().await;
    let sql = "SELECT sum(rows / calls), count(*) FROM pg_stat_statements WHERE userid = 'monitor'::regrole";
    for count in server.root("postgres", sql).trim().split(['|', '\t']) {
        assert!(count.parse::<usize>().unwrap() < TENANTS / 2, "{count}");
    }

    // No verdict comes until all writers have run the new trigger.
    let mut writers = Vec::new();
    for sql in [
        "INSERT INTO logs VALUES (7)",
        "INSERT INTO s1.journal VALUES (7)",
        "INSERT INTO s3.orders VALUES (7)",
        "DELETE FROM owner",
    ] {
        writers.push((client(node.port).await, sql));
    }
    run(direct, "BEGIN; LOCK pg_catalog.pg_policy").await;
    run(author, "CREATE TRIGGER remembers AFTER INSERT OR DELETE ON log FOR EACH ROW EXECUTE FUNCTION remember()").await;
    run(plain, "INSERT INTO s0.visits DEFAULT VALUES RETURNING id").await;
    for (writer, sql) in &mut writers {
        run(writer, sql).await;
        assert_eq!(
            run(plain, "SELECT current_setting('app.last', true)").await,
            "NULL",
            "{sql}"
        );
    }
    run(direct, "COMMIT").await;
    // The setting follows each writer, once the verdict has named it.
    node.await_release().await;
    for (writer, sql) in &mut writers {
        assert_eq!(run(writer, "SHOW app.last").await, "7", "{sql}");
        let seen = run(plain, "SELECT current_setting('app.last', true)").await;
        assert_ne!(seen, "7", "{sql}");
    }
    assert_eq!(node.pins(), 0);
}
