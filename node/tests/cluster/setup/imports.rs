//! Each import goes through `--split` to a failover, and `ctl doctor` judges routes and traffic on
//! the way.

use std::fs;

use quorumsql_harness::client::{Client, Form, Protocol};
use quorumsql_harness::own_file;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::PATIENCE;

use super::lab::Lab;
use super::services::follow_advice;
use crate::support::{ADMIN_PGSQL, MYSQL, PGSQL, eventually, run};

/// Clients of the user `app`.
struct Application<'a> {
    lab: &'a Lab,
    protocol: Protocol,
    database: &'a str,
}

impl Application<'_> {
    async fn connect(&self) -> Client {
        let address = (&*self.lab.host(1), self.protocol.pick(MYSQL, PGSQL));
        Client::connect(self.protocol, address, ("app", "p"), self.database)
            .await
            .unwrap()
    }

    /// Runs `statements` in each of thirty clients in turn.
    fn repeat(&self, statements: &[&str]) {
        run(async {
            for _ in 0..30 {
                let mut client = self.connect().await;
                for sql in statements {
                    client.values(Form::Text, sql).await;
                }
            }
        });
    }

    fn reads(&self, sql: &str, expected: &str) {
        run(async { self.connect().await.await_values(sql, expected).await });
    }

    fn writes(&self) {
        run(eventually("a write", PATIENCE, async || {
            self.connect()
                .await
                .query("INSERT INTO orders VALUES (1)")
                .await
                .is_ok()
        }));
    }
}

fn file(lab: &Lab, name: &str, text: &str) -> String {
    let path = lab.directory.path().join(name);
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Expects exactly one finding with `text`, and follows its advice.
fn mend(lab: &Lab, code: i32, text: &str) {
    lab.await_doctor(code, text);
    let report = lab.ctl("doctor").stdout;
    assert_eq!(report.matches(text).count(), 1, "{report}");
    follow_advice(lab, &report[report.find(text).unwrap()..]);
    lab.ctl("doctor").exits(0).does_not_say(text);
}

fn follow_advice_on_the_admin_port(lab: &Lab) {
    let report = lab.ctl("doctor");
    let (_, sql) = report.lines(&["  On an admin port"])[0]
        .split_once(": ")
        .unwrap();
    let password =
        own_file::read_to_string(lab.directory.path().join("1/data/admin-password")).unwrap();
    run(async {
        let admin = Client::pgsql(
            (&lab.host(1), ADMIN_PGSQL),
            ("admin", password.trim()),
            "admin",
        )
        .await;
        admin.unwrap().query(sql).await.unwrap();
    });
}

/// Adds the login of `dba` to the command `setup`.
fn lend(lab: &Lab, setup: &str, dba: &str) -> String {
    format!(
        "{setup} --dba-user {dba} --dba-password-file {}",
        file(lab, "dba", "s3cret")
    )
}

/// A login without the rights leaves nothing behind, and neither does a dry run.
fn set_up_with_a_new_monitor(lab: &Lab, setup: &str) {
    let refused = lab.ctl(setup).exits(8).says("also on");
    assert_eq!(refused.lines(&["error: "]).len(), 1, "{}", refused.stdout);
    lab.ctl(&lend(lab, setup, "weak"))
        .exits(8)
        .says("weak could not create");
    let setup = lend(lab, setup, "dba");
    // Without the application's login, only the lent one can find the writer.
    lab.ctl_with(&format!("{setup} --dry-run"), "wrong")
        .says("would be created");
    lab.ctl(&setup)
        .exits(0)
        .says("was created")
        .does_not_say("(TLS)");
    lab.ctl(&setup).exits(0).says("Nothing to change");
    let other = file(lab, "monitor", "other");
    lab.ctl(&format!("{setup} --monitor-password-file {other}"))
        .exits(8)
        .says("stays as it is");
    lab.assert_logs_hide_passwords();
}

fn rules_are_judged(lab: &Lab, protocol: Protocol, writer: u32, primary: u16) {
    lab.sql(&protocol.expand(&format!(
        "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port) VALUES (77, 'localhost', {primary}); \
         INSERT INTO {{p}}_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) \
         VALUES (1, 1, '^UPDATE', 77, 1), (2, 1, '.', {writer}, 1); LOAD ALL TO RUNTIME"
    )));
    mend(lab, 8, "follow no failover: rule 1 sends");
    mend(lab, 0, "rule 2 comes first");
    lab.ctl("doctor").does_not_say("rule 2");
    for weight in [0, 1] {
        lab.sql(&protocol.expand(&format!("UPDATE {{p}}_servers SET weight = {weight} WHERE port <> {primary}; LOAD ALL TO RUNTIME")));
        assert_eq!(
            lab.ctl("doctor").stdout.contains("has weight 0"),
            weight == 0
        );
    }
    lab.sql(
        &protocol.expand("DELETE FROM {p}_servers WHERE hostgroup_id = 77; LOAD ALL TO RUNTIME"),
    );
}

#[test]
fn an_import_from_pgbouncer_gets_a_split_and_a_failover() {
    let lab = Lab::start(1);
    let mut primary = Postgres::start(&["ssl=off"]);
    let _made = primary.root("demo",
        "DROP ROLE monitor; CREATE ROLE app LOGIN PASSWORD 'p'; CREATE ROLE member ROLE app;
         CREATE ROLE dba LOGIN SUPERUSER PASSWORD 's3cret'; CREATE ROLE weak LOGIN PASSWORD 's3cret';
         CREATE TABLE orders (id int); CREATE VIEW marked AS SELECT set_config('geqo', 'off', false);
         GRANT ALL ON orders, marked TO app");
    let standby = primary.standby();
    let port = primary.port;
    file(&lab, "users.txt", r#""app" "p""#);
    let ini = file(
        &lab,
        "pgbouncer.ini",
        &format!(
            "[databases]
         shop = host=127.0.0.1 port={port} dbname=demo
         jobs = host=127.0.0.1 port={port} dbname=demo pool_mode=session
         [pgbouncer]
         pool_mode = transaction
         auth_file = users.txt"
        ),
    );
    lab.ctl(&format!("import pgbouncer {ini} --apply"))
        .exits(0)
        .says("unset_settings");
    let setup = format!(
        "setup --split postgresql://app@{},{}/shop",
        standby.address(),
        primary.address()
    );
    stage!(set_up_with_a_new_monitor(&lab, &setup));
    lab.ctl(&format!("{setup}?sslmode=require"))
        .exits(8)
        .says("TLS is required");
    lab.await_trial_read(&setup, &standby.address());
    assert!(
        lab.sql("SELECT pool_mode FROM pgsql_pools WHERE database = 'jobs'")
            .contains("session")
    );
    let [shop, jobs] = ["shop", "jobs"].map(|database| Application {
        lab: &lab,
        protocol: Protocol::Pgsql,
        database,
    });
    jobs.reads("SELECT inet_server_port()", &standby.port.to_string());
    step!(rules_are_judged(&lab, Protocol::Pgsql, 1, port));

    step!(doctor_explains_postgresql_traffic(&lab, &shop));

    primary.kill_all();
    standby.promote();
    shop.writes();
    jobs.writes();
}

fn doctor_explains_postgresql_traffic(lab: &Lab, shop: &Application<'_>) {
    let tenant = [
        "BEGIN",
        "SET LOCAL ROLE member",
        "SET LOCAL app.tenant = 1",
        "SELECT a FROM generate_series(1, 2) a",
        "COMMIT",
    ];
    lab.sql("UPDATE pgsql_users SET attributes = json_object('read_consistency', 'strong'); LOAD ALL TO RUNTIME");
    shop.repeat(&tenant);
    lab.await_doctor(0, "the custom setting app.tenant");
    follow_advice_on_the_admin_port(lab);
    lab.ctl("doctor")
        .says("they run in transactions")
        .does_not_say("app.tenant");
    shop.repeat(&["SELECT * FROM marked"; 2]);
    lab.await_doctor(0, "saves no login either");
    lab.ctl("doctor").says("moves no read").says("marked: ");
}

#[test]
fn an_import_from_proxysql_gets_a_split_and_a_failover() {
    let lab = Lab::start(1);
    let [mut primary, replica] = MariaDb::replicated::<2>();
    let _made = primary.root(
        "DROP USER monitor; CREATE USER app IDENTIFIED BY 'p'; GRANT ALL ON demo.* TO app; \
         GRANT ALL ON *.* TO dba IDENTIFIED BY 's3cret' WITH GRANT OPTION; \
         GRANT CREATE USER, SELECT ON *.* TO weak IDENTIFIED BY 's3cret'; \
         CREATE TABLE demo.orders (id int)",
    );
    replica.catch_up(&primary);
    let cnf = file(
        &lab,
        "proxysql.cnf",
        &format!(
            r#"mysql_servers = ( {{ hostgroup = 3, address = "127.0.0.1", port = {} }},
                             {{ hostgroup = 4, address = "127.0.0.1", port = {} }} )
           mysql_users = ( {{ username = "app", password = "p", default_hostgroup = 3 }} )"#,
            primary.port, replica.port
        ),
    );
    lab.ctl(&format!(
        "import proxysql-config {cnf} --apply --accept-findings"
    ))
    .exits(0);
    let setup = format!(
        "setup --split --mysql mysql://app@{},{}/demo",
        replica.address(),
        primary.address()
    );
    stage!(set_up_with_a_new_monitor(&lab, &setup));
    let shop = Application {
        lab: &lab,
        protocol: Protocol::Mysql,
        database: "demo",
    };
    shop.reads("SELECT @@server_id", "2");
    step!(rules_are_judged(&lab, Protocol::Mysql, 3, primary.port));

    step!(doctor_explains_mariadb_traffic(&lab, &shop, &replica));

    primary.process.kill();
    replica.promote();
    shop.writes();
}

fn doctor_explains_mariadb_traffic(lab: &Lab, shop: &Application<'_>, replica: &MariaDb) {
    let _limited = replica.root("SET GLOBAL max_statement_time = 20");
    shop.repeat(&["BEGIN", "SELECT * FROM orders", "COMMIT"]);
    lab.ctl("doctor")
        .says("max_statement_time is 20")
        .says("moves no read to hostgroup 4: they run in transactions")
        .does_not_say("saves no login");
    shop.reads("SELECT @@server_id", "2");
    shop.repeat(&["SELECT * FROM orders"]);
    lab.ctl("doctor").does_not_say("moves no read");
}
