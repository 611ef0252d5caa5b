//! `pg_basebackup`, `pg_receivewal` and `pg_recvlogical`.

use quorumsql_harness::own_file;
use quorumsql_harness::servers::Postgres;

use crate::lab::{Address, Lab, Program};

/// A program of PostgreSQL that logs in as `user`.
fn program(name: &str, (host, port): &Address, user: &str, options: &[&str]) -> Program {
    let login = format!("host={host} port={port} user={user} password={user} dbname=demo");
    Program::start(&[&[&*Postgres::client_program(name), "-d", &login], options].concat())
}

pub(crate) fn follow_physical(address: &Address) -> Program {
    let options = ["--no-loop", "--no-sync", "-D", "{dir}"];
    program("pg_receivewal", address, "demo", &options)
}

pub(crate) fn follow_logical(address: &Address) -> Program {
    let options = ["--no-loop", "-S", "way0", "--start", "-f", "{dir}/out"];
    program("pg_recvlogical", address, "demo", &options)
}

/// A backup that verifies and has the table's bytes, and the server's own refusal.
pub(crate) async fn a_base_backup_has_the_servers_bytes(lab: &Lab, server: &Postgres) {
    let _done = server.root(
        "demo",
        "CREATE TABLE kept AS SELECT generate_series(1, 9999) AS id",
    );
    let _done = server.root("demo", "VACUUM FREEZE kept");
    let file = server.root("demo", "SELECT pg_relation_filepath('kept')");
    let options = ["-D", "{dir}/data", "--checkpoint=fast", "--no-sync"];
    let back_up = |way| {
        let mut backup = program("pg_basebackup", way, "demo", &options);
        assert_eq!(backup.finish(), (true, String::new()));
        let data = backup.dir.path().join("data");
        let verify = Postgres::client_program("pg_verifybackup");
        Program::start(&[&verify, data.to_str().unwrap()]).output();
        own_file::read(data.join(file.trim())).unwrap()
    };
    let ways = lab.ways_to(server.port);
    let direct = back_up(&ways[0]);
    let through = quorumsql_harness::depth(1, 3);
    assert!(!direct.is_empty() && ways[1..=through].iter().all(|way| back_up(way) == direct));

    let add = "INSERT INTO pgsql_users (username, password, default_hostgroup) \
               VALUES ('monitor', 'monitor', 10)";
    lab.load("USERS", &[add]).await;
    for way in &ways {
        program("pg_basebackup", way, "monitor", &options).ends_with("to start walsender");
    }
}

/// A reader gets the same changes on every way, and the reader's confirmation reaches the slot.
pub(crate) fn a_reader_gets_the_servers_changes(lab: &Lab, server: &Postgres) {
    let ways = lab.ways_to(server.port);
    let run = |at: usize, options: &[&str]| {
        let slot = format!("--slot=way{at}");
        let options = [&[&*slot, "--no-loop"], options].concat();
        program("pg_recvlogical", &ways[at], "demo", &options).output()
    };
    for at in 0..ways.len() {
        run(at, &["--create-slot"]);
    }
    let _done = server.root("demo", "INSERT INTO kept SELECT generate_series(1, 500)");
    let end = server.root("demo", "SELECT pg_current_wal_lsn()");
    let read = |at| run(at, &["--start", "-f", "-", "--endpos", end.trim()]);
    let direct = read(0);
    assert_eq!(direct.matches("INSERT").count(), 500);
    for at in 1..ways.len() {
        assert_eq!(read(at), direct);
    }
    server.wait_true("SELECT count(DISTINCT confirmed_flush_lsn) = 1 FROM pg_replication_slots");
}
