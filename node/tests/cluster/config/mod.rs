//! The services Config and Sql through `ctl` and grpcurl, imports and configuration files, on one cluster in front of PostgreSQL.

mod apply;
mod files;
mod import;
mod saved;
mod services;

use std::process::Command;

use quorumsql_harness::cluster::{Demo, SLOW_TIMINGS, binary};
use quorumsql_harness::servers::Postgres;
use serde_json::Value;

use super::support::{admin, execute};

/// A part of every password of these tests, which must appear in no answer and no log.
const SECRET: &str = "hunter2";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn configuration_is_applied_imported_and_exported() {
    let server = Postgres::start(&[]);
    let mut cluster = Cluster {
        demo: Demo::start_with(3, &[], &SLOW_TIMINGS),
        files: tempfile::tempdir().expect("a directory"),
    };
    // On a loaded machine, reads would otherwise give up on the leader and answer with old rows.
    let patience = [
        "SET admin-read_timeout_ms=5000",
        "SET admin-write_timeout_ms=60000",
        "LOAD ADMIN VARIABLES TO RUNTIME",
    ];
    execute(&mut admin(&cluster.demo.host(1)).await, &patience).await;

    step!(both_versions_are_shown(&cluster));
    apply::write_documents(&cluster);
    cluster.write("stats", "stats");
    step!(apply::a_document_is_one_revision_and_can_be_undone(
        &cluster
    ));
    step!(apply::one_of_two_editors_wins(&cluster));
    stage!(apply::guards_refuse_the_whole_document(&cluster));
    step!(apply::hashed_and_masked_passwords_are_no_difference(
        &cluster
    ));
    step!(apply::a_large_document_is_one_revision(&cluster));
    step!(saved::a_document_is_read_as_people_save_it(&cluster));
    step!(saved::warnings_name_what_will_not_happen(&cluster));
    step!(saved::names_stay_in_their_lines(&cluster));
    step!(services::grpcurl_calls_every_method(&cluster));
    step!(services::watch_tells_past_and_new_revisions(&cluster));
    step!(services::sql_has_transactions_and_rights(&cluster));
    // Two of the following steps read the layer `disk`.
    cluster.sql(1, "SAVE MYSQL USERS TO DISK");
    step!(services::no_statement_shows_a_password(&cluster));
    step!(files::an_export_can_be_loaded_again(&cluster).await);
    stage!(import::imported_hashes_let_users_in(&cluster).await);
    step!(import::an_admin_port_is_read(&cluster));
    step!(import::users_of_pgbouncer_reach_their_database(&cluster, &server).await);
    step!(apply::nothing_is_applied_without_a_quorum(&mut cluster).await);
    (1..=3).for_each(|node| {
        assert!(
            !cluster.demo.logs(node).contains(SECRET),
            "a password in the log of node {node}"
        )
    });
}

fn both_versions_are_shown(cluster: &Cluster) {
    let build = env!("QUORUMSQL_BUILD");
    assert_eq!(
        cluster.ctl(2, "version"),
        format!("ctl: quorumsql {build}\nnode2: quorumsql {build}\n")
    );
}

struct Cluster {
    demo: Demo,
    files: tempfile::TempDir,
}

impl Cluster {
    /// Writes a file into the working directory of `ctl`.
    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.files.path().join(name), text).expect("a file");
    }

    /// The command `ctl` with `words` as arguments.
    fn command(&self, node: usize, words: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .current_dir(&self.files)
            .args([
                "ctl",
                "--endpoint",
                &format!("{}:6034", self.demo.host(node)),
            ])
            .args(words.split(' '));
        command
    }

    #[track_caller]
    fn ctl(&self, node: usize, words: &str) -> String {
        output(&mut self.command(node, words), 0)
    }

    #[track_caller]
    fn refuses(&self, words: &str, exit_code: i32, reason: &str) {
        assert_has(&output(&mut self.command(1, words), exit_code), reason);
    }

    #[track_caller]
    fn json(&self, node: usize, words: &str) -> Value {
        serde_json::from_str(&self.ctl(node, &format!("{words} -o json")))
            .expect("nothing but JSON")
    }

    #[track_caller]
    fn sql(&self, node: usize, sql: &str) -> String {
        output(self.command(node, "sql -e").arg(sql), 0)
    }

    fn revision(&self) -> u64 {
        self.json(1, "config diff")["revision"]
            .as_u64()
            .expect("a revision")
    }
}

/// Standard output; of a program that fails, standard error too.
#[track_caller]
fn output(command: &mut Command, exit_code: i32) -> String {
    let output = command.output().expect("the program runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let both = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.code() == Some(exit_code) && !both.contains(SECRET),
        "{command:?}: {}\n{both}",
        output.status
    );
    if exit_code == 0 { stdout } else { both }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
