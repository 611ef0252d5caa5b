//! Drivers of the MySQL protocol, on MariaDB and MySQL 9.

use std::path::Path;

use quorumsql_harness::servers::{MariaDb, Mysql9};

use crate::cases;
use crate::driver::{Corpus, Program};
use crate::node::{Node, Target};
use crate::programs::{command_line, go, java, node_js, python};
use crate::rust::{self, mysql_bytes, mysql_library};

#[test]
fn every_driver_sees_mariadb_through_a_node_as_it_is() {
    let server = MariaDb::start(1, &[]);
    steps!(drivers("mariadb", server.port, &server.address()));
}

#[test]
fn drivers_see_mysql_9_through_a_node_as_it_is() {
    let server = Mysql9::start(1, &[]);
    steps!(drivers("mysql9", server.port, &server.address()));
}

#[has_steps]
fn drivers(server: &'static str, port: u16, address: &str) {
    let node = Node::mysql(address).with_one_connection();
    let corpus = Corpus {
        cases: cases::parse(include_str!("cases/mysql.json")),
        server,
        direct: Target::server(port),
        through: node.target(),
    };
    let commands = &["query", "prepare", "ping", "reset", "change_user"];
    let fetching = &["query", "prepare", "fetch", "ping"];
    step!(
        bytes = corpus.compare(
            "bytes",
            mysql_bytes::KINDS,
            Program::Here(rust::run::<mysql_bytes::Client<false>>)
        )
    );
    step!(
        bytes_with_session_state = corpus.compare(
            "bytes with session state",
            mysql_bytes::KINDS,
            Program::Here(rust::run::<mysql_bytes::Client<true>>)
        )
    );
    step!(
        mysql_async = corpus.compare(
            "mysql_async",
            mysql_library::KINDS,
            Program::Here(rust::run::<mysql_library::Client>)
        )
    );
    step!(
        mariadb = corpus.compare(
            "mariadb",
            &["query"],
            command_line("mariadb", Path::new("/"))
        )
    );
    step!(
        mysql = corpus.compare(
            "mysql",
            &["query"],
            command_line(Mysql9::program("mysql")[2], &Mysql9::chroot())
        )
    );
    step!(pymysql = corpus.compare("PyMySQL", fetching, python("mysql_pymysql.py")));
    step!(
        connector_python = corpus.compare(
            "mysql-connector-python",
            commands,
            python("mysql_connector.py")
        )
    );
    step!(
        go_sql_driver = corpus.compare(
            "go-sql-driver",
            &["query", "prepare", "ping"],
            go("go-sql-driver")
        )
    );
    step!(connector_j = corpus.compare("Connector/J", fetching, java("mysql")));
    step!(mysql2 = corpus.compare("mysql2", commands, node_js("mysql2.js")));
}
