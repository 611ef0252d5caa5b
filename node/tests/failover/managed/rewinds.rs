//! `quorumsql rejoin` by hand, on two servers with an archive, a tablespace and no spare WAL.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorumsql_harness::cluster::{SmallDisk, binary};
use quorumsql_harness::installed::SERVER_ACCOUNT;
use quorumsql_harness::process::{Signal, try_output};
use quorumsql_harness::servers::{ManagedServer, Postgres, Product};
use quorumsql_harness::wait::wait_for;

use crate::support::LIMIT;

/// Runs a script in `directory`, which must succeed.
pub(super) fn shell(user: &str, directory: &Path, script: &str) -> String {
    try_shell(user, directory, script).unwrap_or_else(|error| panic!("{script}: {error}"))
}

fn try_shell(user: &str, directory: &Path, script: &str) -> Result<String, String> {
    let mut command = Command::new("setpriv");
    command.args([
        "--reuid",
        user,
        "--regid",
        user,
        "--init-groups",
        "sh",
        "-ec",
        script,
    ]);
    try_output(command.current_dir(directory))
}

/// Completes a segment, and returns its name.
pub(super) fn fill_segment(server: &Postgres) -> String {
    let sql = "SELECT pg_walfile_name(pg_switch_wal()) FROM pg_create_restore_point('filler')";
    server.root("demo", sql).trim().to_owned()
}

/// Restarts a primary with an archive in the directory `archive` beside its data. The command
/// overwrites nothing, and fails while the file `down` exists beside it.
pub(super) fn start_archiving(server: &mut ManagedServer) {
    let script = r#"mkdir ../archive; cat >>postgresql.conf <<END
archive_mode = on
archive_command = 'test ! -e ../down && test ! -e ../archive/%f && cp %p ../archive/%f'
END"#;
    shell(SERVER_ACCOUNT, &server.data(), script);
    server.shut_down();
    server.restart();
}

struct Pair {
    old: Postgres,
    new: Postgres,
    old_data: PathBuf,
    new_data: PathBuf,
}

impl Pair {
    fn start(mut servers: Vec<ManagedServer>) -> Self {
        start_archiving(&mut servers[0]);
        let old_data = servers[0].data();
        let new_data = servers[1].data();
        let (Some(ManagedServer::Postgres(new)), Some(ManagedServer::Postgres(old))) =
            (servers.pop(), servers.pop())
        else {
            panic!("only PostgreSQL is rewound");
        };
        for server in [&old, &new] {
            server.set("wal_keep_size", "0");
            server.set("allow_in_place_tablespaces", "on");
        }
        for sql in [
            "CREATE TABLESPACE other LOCATION ''",
            "CREATE TABLE t TABLESPACE other AS SELECT 1 AS n",
            "CHECKPOINT",
        ] {
            let _done = old.root("demo", sql);
        }
        new.catch_up(&old);
        // Two servers on one host cannot replicate the location of a tablespace.
        let relocate = "for it in pg_tblspc/*; do mv $it ../other; ln -s $PWD/../other $it; done";
        for data in [&old_data, &new_data] {
            shell(SERVER_ACCOUNT, data, relocate);
        }
        Self {
            old,
            new,
            old_data,
            new_data,
        }
    }

    /// Promotes the standby. Each server then commits a row of its own.
    fn fork(&self) {
        let _common = self.old.root("demo", "INSERT INTO t VALUES (2)");
        self.new.catch_up(&self.old);
        self.new.promote();
        let _lost = self.old.root("demo", "INSERT INTO t VALUES (-1)");
        let _kept = self.new.root("demo", "INSERT INTO t VALUES (3)");
    }

    fn shell(&self, script: &str) -> String {
        shell(SERVER_ACCOUNT, &self.old_data, script)
    }

    fn rejoin(&self) -> String {
        self.old
            .run_rejoin(&self.new.address())
            .expect("the rejoin succeeds")
    }

    fn rejoin_with(&self, options: &str) -> Result<String, String> {
        let script = format!(
            "PGPASSWORD=executor {} rejoin --pgdata . {options}",
            binary().display()
        );
        try_shell(SERVER_ACCOUNT, &self.old_data, &script)
    }

    #[track_caller]
    fn assert_refused(&self, text: &str) {
        let error = self
            .old
            .run_rejoin(&self.new.address())
            .expect_err("the rejoin fails");
        assert!(error.contains(text), "{error}");
        assert!(!self.old_data.join("standby.signal").exists());
    }

    fn assert_follows(&mut self) {
        self.old.restart();
        self.old.catch_up(&self.new);
        assert_eq!(
            self.old.root("demo", "SELECT n FROM t ORDER BY n").trim(),
            "1\n2\n3"
        );
    }

    /// Each obstacle is named before the rewind begins.
    fn meet_obstacles(&self) {
        let old = &self.old_data;
        let new = &self.new_data;
        for (data, cause, text, remedy) in [
            (old, "touch backup_label", "is a backup", "rm backup_label"),
            (
                old,
                "chmod 400 pg_xact/0000",
                "pg_xact/0000",
                "chmod 600 pg_xact/0000",
            ),
            (new, "echo >notes; chmod 600 notes", "notes", "rm notes"),
            (
                new,
                "mkdir -m 700 lost+found",
                "lost+found",
                "rmdir lost+found",
            ),
            (
                old,
                "mkdir -m 700 lost+found ../other/lost+found; touch lost+found/1",
                "would delete",
                "rm lost+found/1",
            ),
            (
                new,
                "truncate -s 15T huge; chmod 644 huge",
                "make room",
                "rm huge",
            ),
        ] {
            shell("root", data, cause);
            self.assert_refused(text);
            shell("root", data, remedy);
        }
        let _disk = SmallDisk::mount(old.join("../small"), 40);
        let bindir = self.old.program("");
        let source = self.new.address();
        let options =
            format!("--bindir {bindir} --source {source} --user executor --save-in ../small");
        let error = self.rejoin_with(&options).expect_err("the rejoin fails");
        assert!(error.contains("make room"), "{error}");
    }

    /// pg_rewind dies at its first large file, as on a full disk.
    fn fail_halfway(&self) {
        let bindir = self.old.program("");
        let source = self.new.address();
        self.shell(&format!(
            r#"mkdir ../bin; cd ../bin; ln -s {bindir}* .; rm pg_rewind
            printf '%s\n' '#!/bin/sh' 'ulimit -c 0; ulimit -f 8192' 'exec {bindir}pg_rewind "$@"' >pg_rewind
            chmod +x pg_rewind"#
        ));
        let options = format!("--bindir ../bin --source {source} --user executor");
        let error = self.rejoin_with(&options).expect_err("the rejoin fails");
        assert!(error.contains("the rewind is not complete"), "{error}");
    }
}

#[test]
fn a_rejoin_checks_first_keeps_what_is_needed_and_can_be_repeated() {
    let mut pair = Pair::start(Product::Postgres.replicated(2));
    pair.shell(
        "touch ../down; mkdir log; echo crash >log/Mon; echo old >server.key; chmod 400 server.key",
    );
    shell(
        SERVER_ACCOUNT,
        &pair.new_data,
        "mkdir log; echo new | tee log/Mon log/Tue server.key",
    );
    let segments = [(); 2].map(|()| fill_segment(&pair.old));
    pair.fork();
    let _created = pair.new.root("demo", "CREATE DATABASE later");
    pair.old.kill_all();
    stage!(obstacles_are_named_first = pair.meet_obstacles());
    stage!(an_incomplete_rewind_is_named = pair.fail_halfway());
    assert!(pair.rejoin().contains("the archive lacks"));
    pair.assert_follows();
    assert_eq!(pair.old.root("later", "SELECT 1").trim(), "1");
    assert_eq!(
        pair.shell("cat log/* server.key; ls ../other/lost+found")
            .trim(),
        "crash\nold"
    );

    let options = format!("--bindir {} --archive-only", pair.old.program(""));
    assert!(
        pair.rejoin_with(&options)
            .unwrap_err()
            .contains("cannot archive")
    );
    pair.shell("rm ../down");
    pair.rejoin_with(&options).unwrap();
    pair.shell(&format!(
        "test ! -e ../data.unarchived; cd ../archive; ls {}",
        segments.join(" ")
    ));
}

#[test]
fn a_rejoin_fills_and_reads_the_archive() {
    let mut pair = Pair::start(ManagedServer::newest_postgres(2, &[]));
    let removed = fill_segment(&pair.old);
    let mark = pair
        .old_data
        .join(format!("pg_wal/archive_status/{removed}.done"));
    wait_for("the archiver", LIMIT, || mark.exists());
    pair.shell("touch ../down");
    let [copied, unmarked, waiting] = [(); 3].map(|()| fill_segment(&pair.old));
    pair.fork();
    // The checkpoint of an orderly shutdown removes the last common checkpoint.
    pair.old.shut_down(Signal::INT);
    pair.shell(&format!(
        "rm ../down pg_wal/archive_status/{unmarked}.ready; cp pg_wal/{copied} ../archive
        echo \"restore_command = 'cp ../archive/%f %p'\" >>postgresql.conf
        mv postgresql.conf ../archive/{removed} ..
        echo \"$(cat postmaster.opts) \\\"--config-file=$PWD/../postgresql.conf\\\"\" >postmaster.opts"
    ));
    pair.assert_refused("If WAL is missing");
    pair.shell(&format!(
        "cd ../archive; ls {unmarked} {waiting}; mv ../{removed} ."
    ));
    assert!(!pair.rejoin().contains("the archive lacks"));
    pair.shell("mv ../postgresql.conf .");
    pair.assert_follows();
}

#[test]
fn no_rewind_begins_that_would_ruin_the_server_or_undo_a_restore() {
    let mut pair = Pair::start(Product::Postgres.replicated(2));
    pair.old.shut_down(Signal::INT);
    pair.assert_refused("is in recovery");
    pair.new.promote();
    for _ in 0..2 {
        fill_segment(&pair.new);
        let _done = pair.new.root("demo", "CHECKPOINT");
    }
    pair.assert_refused("has removed its WAL");

    // The old server gets a timeline 2 of its own, and the source goes on to timeline 3.
    pair.old.restart();
    for (server, data) in [
        (&mut pair.old, &pair.old_data),
        (&mut pair.new, &pair.new_data),
    ] {
        server.shut_down(Signal::INT);
        shell(
            SERVER_ACCOUNT,
            data,
            "sed -i /conninfo/d postgresql.auto.conf; touch standby.signal",
        );
        server.restart();
        server.promote();
    }
    pair.old.kill_all();
    pair.assert_refused("was restored or promoted");
}
