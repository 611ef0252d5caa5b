//! Real applications, unchanged, through three nodes with the shipped read/write split and a
//! replica that lags. The tests in [`long`] run only under `--long`.

mod long;

use std::path::Path;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::process::run;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use crate::programs::variable;

const MYSQL: &str = "6033";
const PGSQL: &str = "6133";
/// Seconds after which a program hangs.
const LIMIT: &str = "240";
const MYSQL_PLACE: &str = "SELECT @@server_id";
const PGSQL_PLACE: &str = "SELECT inet_server_port()";

/// Three nodes, and for each protocol a writer with a replica that applies a second late.
struct Site {
    demo: Demo,
    source: MariaDb,
    replica: MariaDb,
    primary: Postgres,
    standby: Postgres,
}

impl Site {
    fn start() -> Self {
        let [source, replica] = MariaDb::replicated();
        let _delayed = replica.root("STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 1; START SLAVE");
        let primary = Postgres::start(&[]);
        let standby = primary.standby();
        standby.set("recovery_min_apply_delay", "1s");
        let mysql = format!("{},{}", source.address(), replica.address());
        let pgsql = format!("{},{}", primary.address(), standby.address());
        let site = Self {
            demo: Demo::bare(3, &[("mysql", &mysql), ("pgsql", &pgsql)], &PATIENT),
            source,
            replica,
            primary,
            standby,
        };
        for node in 1..=3 {
            wait_for("reads on the replicas", PATIENCE, || {
                let port = site.standby.port.to_string();
                site.mariadb(node, MYSQL_PLACE) == "2" && site.psql(node, PGSQL_PLACE) == port
            });
        }
        site
    }

    fn mariadb(&self, node: usize, sql: &str) -> String {
        let login = ["-h", &self.demo.host(node), "-P", MYSQL, "-udemo", "-pdemo"];
        program(&[&["mariadb", "--no-defaults"], &login[..], &["-Ne", sql]].concat())
    }

    fn psql(&self, node: usize, sql: &str) -> String {
        program(&[
            "psql",
            "-XAtc",
            sql,
            &conninfo(&self.demo.host(node), PGSQL),
        ])
    }
}

fn conninfo(host: &str, port: &str) -> String {
    format!("host={host} port={port} user=demo password=demo dbname=demo")
}

/// The output of a program that must succeed.
fn program(argv: &[&str]) -> String {
    run(&[&["timeout", LIMIT], argv].concat()).trim().to_owned()
}

/// The path of a file beside this one.
fn script(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/applications");
    folder.join(name).display().to_string()
}

/// Runs a script of Node.js with the packages in the folder that the variable `modules` names.
fn node_js(modules: &str, name: &str, arguments: &[&str]) -> String {
    let path = format!("NODE_PATH={}", variable(modules));
    program(&[&["env", &path, "node", &script(name)], arguments].concat())
}

#[test]
fn applications_run_unchanged_behind_the_split() {
    let site = Site::start();
    step!(django_migrates_a_new_database(&site));
    step!(a_dump_equals_a_direct_one(&site));
    step!(opening_statements_leave_no_pin(&site));
}

fn django_migrates_a_new_database(site: &Site) {
    let migrate = |engine, node, port| {
        let python = variable("QUORUMSQL_PYTHON");
        let host = site.demo.host(node);
        let user = program(&[
            &python,
            &script("migrate_django.py"),
            engine,
            &host,
            port,
            "site",
        ]);
        assert_eq!(user, "ann", "{engine}");
    };
    site.psql(1, "CREATE DATABASE site");
    migrate("postgresql", 2, PGSQL);
    site.mariadb(2, "CREATE DATABASE site");
    migrate("mysql", 3, MYSQL);
    let counts = "SELECT COUNT(*) FROM auth_permission";
    let made = site.primary.root("site", counts);
    assert_eq!(made, site.source.root(&format!("USE site; {counts}")));
    assert_ne!(made.trim(), "0");
}

fn a_dump_equals_a_direct_one(site: &Site) {
    let schema = "CREATE UNLOGGED TABLE basket AS SELECT 'the only row' AS item;
        CREATE TABLE orders (id serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES;
        SELECT lo_from_bytea(0, 'large')";
    let dump = |host: &str, port: &str| {
        // pg_dump refuses a server of a newer version.
        let pg_dump = std::env::var("QUORUMSQL_POSTGRES")
            .map_or_else(|_| "pg_dump".into(), |bin| format!("{bin}/pg_dump"));
        let text = program(&[&pg_dump, &conninfo(host, port)]);
        // The lines with `restrict` hold a random key.
        let lines = text.lines().filter(|line| !line.contains("restrict "));
        lines.collect::<Vec<_>>().join("\n")
    };
    site.psql(1, schema);
    let through = [1, 2, 3].map(|node| dump(&site.demo.host(node), PGSQL));
    let direct = dump("127.0.0.1", &site.primary.port.to_string());
    assert!(direct.contains("the only row"), "{direct}");
    assert_eq!(through, [direct.as_str(); 3]);
}

/// A pinned session always reads on the writer. Any other does so only until the node has read the
/// stored code.
fn opening_statements_leave_no_pin(site: &Site) {
    const PERL: &str = r#"use DBI;
        my $source = "DBI:MariaDB:demo;host=$ARGV[0];port=$ARGV[1]";
        print DBI->connect($source, "demo", "demo", {RaiseError => 1})->selectrow_array($ARGV[2]);"#;
    let sequelize =
        |arguments: [&str; 4]| node_js("QUORUMSQL_NODE_MODULES", "open_sequelize.js", &arguments);
    let host = |node| site.demo.host(node);
    let perl = || program(&["perl", "-e", PERL, &host(1), MYSQL, MYSQL_PLACE]);
    wait_for("Perl on the replica", PATIENCE, || perl() == "2");
    wait_for("Sequelize on the replica", PATIENCE, || {
        sequelize(["mysql", &host(2), MYSQL, MYSQL_PLACE]) == "2"
    });
    let standby = site.standby.port.to_string();
    wait_for("Sequelize on the standby", PATIENCE, || {
        sequelize(["postgres", &host(3), PGSQL, PGSQL_PLACE]) == standby
    });
}
