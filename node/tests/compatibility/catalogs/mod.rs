//! Every query that the product sends to a server's catalog, statistics or settings runs on every
//! supported version. CI has five versions installed, and `--long` has all.

use quorumsql_harness::depth;
use quorumsql_harness::process::{python_program, run};
use quorumsql_harness::servers::{MariaDb, Mysql9, OlderMysql, Postgres};

const PROGRAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/compatibility/catalogs/check.py"
);

fn check(protocol: &str, ports: impl Iterator<Item = u16>) {
    let ports = Vec::from_iter(ports.map(|port| port.to_string())).join(",");
    println!(
        "{}",
        run(&[&python_program(), "-B", PROGRAM, protocol, &ports])
    );
}

#[test]
fn the_nodes_own_queries_run_on_every_version() {
    step!(postgresql());

    step!(mariadb_and_mysql());
}

fn postgresql() {
    let mut postgres = vec![Postgres::start(&[]), Postgres::start_with_pgvector(&[])];
    let others = depth(&[][..], &["14", "16", "17", "19"]).iter();
    postgres.extend(others.map(|major| Postgres::start_version(major)));
    for server in &postgres {
        let _altered = server.root("demo", "ALTER ROLE demo SUPERUSER");
    }
    check("pgsql", postgres.iter().map(|server| server.port));
}

fn mariadb_and_mysql() {
    let mariadb_options = ["--log-bin", "--plugin-load-add=metadata_lock_info"];
    let mariadb = [MariaDb::start, MariaDb::start_newer].map(|start| start(1, &mariadb_options));
    let options = [
        "--performance-schema=ON",
        "--plugin-load-add=group_replication.so",
    ];
    let mut mysql = vec![Mysql9::start(
        1,
        &[options[0], options[1], &Mysql9::plugin_dir()],
    )];
    let others = depth(&[][..], &["8.0", "8.4", "9.7"]).iter();
    mysql.extend(others.map(|version| Mysql9::start_version(version, 1, &options)));
    let oldest = depth(None, Some("5.7")).map(OlderMysql::start);
    let ports = mariadb
        .iter()
        .map(|server| server.port)
        .chain(mysql.iter().map(|server| server.port));
    check(
        "mysql",
        ports.chain(oldest.iter().map(|server| server.port)),
    );
}
