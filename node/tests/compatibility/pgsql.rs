//! Drivers of the PostgreSQL protocol.

use std::path::Path;
use std::process::Command;

use quorumsql_harness::servers::Postgres;

use crate::driver::{self, Driver, Ends, here};
use crate::node::{Node, Target};
use crate::programs::{command_line, go, java, node_js, python, script};
use crate::rust::{self, pgsql_bytes, pgsql_library};

fn drivers() -> Vec<Driver> {
    let most = &["query", "prepare", "fetch", "copy_in", "copy_out"];
    let all = &[
        "query", "prepare", "fetch", "copy_in", "copy_out", "pipeline",
    ];
    vec![
        here(
            "bytes",
            pgsql_bytes::KINDS,
            rust::run::<pgsql_bytes::Client<0>>,
        ),
        here(
            "bytes in binary",
            pgsql_bytes::KINDS,
            rust::run::<pgsql_bytes::Client<1>>,
        ),
        here(
            "tokio-postgres",
            pgsql_library::KINDS,
            rust::run::<pgsql_library::Client>,
        ),
        Driver {
            name: "psql",
            kinds: &["query", "copy_in", "copy_out"],
            program: command_line("psql", Path::new("/")),
        },
        Driver {
            name: "psycopg",
            kinds: all,
            program: python("pgsql_psycopg.py"),
        },
        Driver {
            name: "asyncpg",
            kinds: &["query", "prepare", "fetch"],
            program: python("pgsql_asyncpg.py"),
        },
        Driver {
            name: "pgx",
            kinds: &["query", "prepare", "copy_in", "copy_out", "pipeline"],
            program: go("pgx"),
        },
        Driver {
            name: "pgjdbc",
            kinds: most,
            program: java("postgresql"),
        },
        Driver {
            name: "node-postgres",
            kinds: most,
            program: node_js("pg.js"),
        },
    ]
}

fn imitated_errors(target: &Target) -> String {
    let [python, file] = script("pgsql_errors.py");
    let output = Command::new(python)
        .args([&file, &target.host, &target.port.to_string()])
        .output()
        .expect("Python starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into()
}

#[test]
fn every_driver_sees_postgresql_through_a_node_as_it_is() {
    let server = Postgres::start(&[]);
    let version = server.root("postgres", "SHOW server_version");
    let node = Node::pgsql(&server.address(), version.trim()).with_one_connection();
    let ends = Ends {
        server: "postgresql",
        direct: Target::server(server.port),
        through: node.target(),
    };
    assert_eq!(
        imitated_errors(&ends.through),
        imitated_errors(&ends.direct)
    );
    driver::compare(&drivers(), include_str!("cases/pgsql.json"), &ends);
}
