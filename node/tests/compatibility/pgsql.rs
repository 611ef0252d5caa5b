//! Drivers of the PostgreSQL protocol.

use std::path::Path;
use std::process::Command;

use quorumsql_harness::servers::Postgres;

use crate::cases;
use crate::driver::{Corpus, Program};
use crate::node::{Node, Target};
use crate::programs::{command_line, go, java, node_js, python, script};
use crate::rust::{self, pgsql_bytes, pgsql_library};

#[test]
fn every_driver_sees_postgresql_through_a_node_as_it_is() {
    let server = Postgres::start(&[]);
    let version = server.root("postgres", "SHOW server_version");
    let node = Node::pgsql(&server.address(), version.trim()).with_one_connection();
    let corpus = Corpus {
        cases: cases::parse(include_str!("cases/pgsql.json")),
        server: "postgresql",
        direct: Target::server(server.port),
        through: node.target(),
    };
    step!(imitated_errors_equal_the_servers(&corpus));
    steps!(drivers(&corpus));
}

#[has_steps]
fn drivers(corpus: &Corpus) {
    let most = &["query", "prepare", "fetch", "copy_in", "copy_out"];
    let all = &[
        "query", "prepare", "fetch", "copy_in", "copy_out", "pipeline",
    ];
    step!(
        bytes = corpus.compare(
            "bytes",
            pgsql_bytes::KINDS,
            Program::Here(rust::run::<pgsql_bytes::Client<0>>)
        )
    );
    step!(
        bytes_in_binary = corpus.compare(
            "bytes in binary",
            pgsql_bytes::KINDS,
            Program::Here(rust::run::<pgsql_bytes::Client<1>>)
        )
    );
    step!(
        tokio_postgres = corpus.compare(
            "tokio-postgres",
            pgsql_library::KINDS,
            Program::Here(rust::run::<pgsql_library::Client>)
        )
    );
    step!(
        psql = corpus.compare(
            "psql",
            &["query", "copy_in", "copy_out"],
            command_line("psql", Path::new("/"))
        )
    );
    step!(psycopg = corpus.compare("psycopg", all, python("pgsql_psycopg.py")));
    step!(
        asyncpg = corpus.compare(
            "asyncpg",
            &["query", "prepare", "fetch"],
            python("pgsql_asyncpg.py")
        )
    );
    step!(
        pgx = corpus.compare(
            "pgx",
            &["query", "prepare", "copy_in", "copy_out", "pipeline"],
            go("pgx")
        )
    );
    step!(pgjdbc = corpus.compare("pgjdbc", most, java("postgresql")));
    step!(node_postgres = corpus.compare("node-postgres", most, node_js("pg.js")));
}

fn imitated_errors_equal_the_servers(corpus: &Corpus) {
    assert_eq!(
        imitated_errors(&corpus.through),
        imitated_errors(&corpus.direct)
    );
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
