//! Root runs commands for a node whose data directory belongs to the service's user.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, free_port, run, try_output_trimmed};
use quorumsql_harness::servers::Postgres;
use tempfile::TempDir;

use crate::first_node::configure;

const SERVICE: &str = "daemon";

struct Host {
    directory: TempDir,
    /// The service's directory, with the bootstrap file and the data directory.
    home: String,
    config: String,
    /// A copy, because other users may be unable to enter the repository.
    program: String,
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name).display().to_string();
        let home = path("home");
        let program = path("quorumsql");
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        // Not `fs::copy`: a child of another thread would inherit the open file, and make it busy.
        let _copied = run(&["cp", &binary().display().to_string(), &program]);
        fs::create_dir(&home).unwrap();
        let config = configure(home.as_ref(), &format!("{}.1", own_net()));
        let _given = run(&["chown", "-R", &format!("{SERVICE}:"), &home]);
        Self {
            directory,
            home,
            config,
            program,
        }
    }

    fn command(&self, user: &str, words: &[&str]) -> Result<String, String> {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", user, "--", &self.program]);
        let options_end = words.iter().position(|word| *word == "--");
        let (options, rest) = words.split_at(options_end.unwrap_or(words.len()));
        command.args(options).args(["--config", &self.config]);
        try_output_trimmed(command.args(rest))
    }

    #[track_caller]
    fn as_root(&self, words: &[&str]) -> String {
        let output = self.command("root", words).unwrap();
        self.assert_owned(words);
        output
    }

    #[track_caller]
    fn assert_owned(&self, after: &[&str]) {
        let foreign = run(&["find", &self.home, "!", "-user", SERVICE]);
        assert_eq!(foreign, "", "after {after:?}");
    }

    fn start(&self, user: Option<&str>) -> Process {
        let pid_file = format!("{}/pid", self.home);
        let log_file = format!("QUORUMSQL_LOG__FILE={}/log", self.home);
        let argv = [
            "env",
            &log_file,
            &self.program,
            "run",
            "--config",
            &self.config,
            "--pid-file",
            &pid_file,
        ];
        let log = self.directory.path().join("log");
        let mut node = Process::start("quorumsql run", user, &argv.map(String::from), &log);
        Ports::of(self.config.as_ref(), &[]).wait_open(&mut node, &[]);
        node
    }
}

#[test]
fn root_leaves_only_files_of_the_nodes_user() {
    let host = Host::new();
    let data = format!("{}/data", host.home);
    let secrets = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .unwrap();
    let backup = secrets.path().join("backup").display().to_string();

    host.as_root(&["init"]);
    let mut node = host.start(None);
    host.as_root(&["token", "create"]);
    host.as_root(&["ctl", "backup", "create", &backup]);
    host.as_root(&["client-certificate", "--new-authority"]);
    let fingerprint = format!("SHA256:{}", "A".repeat(64));
    host.as_root(&["accept-server", "db1:3306", &fingerprint]);
    node.kill();
    host.as_root(&["check-config"]);
    host.as_root(&["raft-inspect"]);
    host.as_root(&["force-new-cluster", "--yes-i-understand"]);
    host.start(Some(SERVICE)).kill();
    fs::remove_dir_all(format!("{data}/raft")).unwrap();
    host.as_root(&["raft-rebuild"]);
    host.start(Some(SERVICE)).kill();

    fs::remove_dir_all(&data).unwrap();
    let refusal = host
        .command("root", &["restore", &host.config])
        .unwrap_err();
    let expected = format!("{}: this is no backup", host.config);
    assert!(refusal.contains(&expected), "{refusal}");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
    host.as_root(&["restore", "--", &backup]);
    host.start(Some(SERVICE)).kill();
}

#[test]
fn another_user_is_refused_and_foreign_files_are_named_with_their_remedy() {
    let host = Host::new();
    let data = format!("{}/data", host.home);
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o777)).unwrap();
    let _given = run(&["chown", &format!("{SERVICE}:"), &data]);
    let refusal = host.command("nobody", &["init"]).unwrap_err();
    assert!(refusal.contains("as that user, or as root"), "{refusal}");
    host.assert_owned(&["init"]);

    host.as_root(&["init"]);
    for spoiled in [format!("{data}/raft"), data] {
        let _spoiled = run(&["chown", "-R", "root:", &spoiled]);
        let refusal = host.command(SERVICE, &["raft-rebuild"]).unwrap_err();
        assert!(refusal.contains(&format!("{spoiled} belongs")), "{refusal}");
        let refusal = host.command(SERVICE, &["run"]).unwrap_err();
        let (_, remedy) = refusal.split_once("run as root: ").expect(&refusal);
        let _mended = run(&["sh", "-c", remedy.lines().next().unwrap()]);
        host.start(Some(SERVICE)).kill();
    }
}

#[test]
fn a_node_of_roots_still_starts_in_another_users_directory() {
    let host = Host::new();
    let data = format!("{}/data", host.home);
    host.as_root(&["init"]);
    let _taken = run(&["chown", "-R", "root", &data]);
    let _given = run(&["chown", SERVICE, &data]);
    host.start(None).kill();
}

#[test]
fn a_missing_or_empty_data_directory_is_given_to_the_packages_user() {
    let host = Host::new();
    let script = r#"owner=$(stat -c %u:%g "$1") && mount -t tmpfs none /etc &&
        mkdir /etc/quorumsql && cp "$1" /etc/quorumsql && chown "$owner" /etc/quorumsql &&
        QUORUMSQL_NODE__DATA_DIR=$2 "$0" init"#;
    let shell = ["unshare", "--mount", "sh", "-c", script];
    fs::create_dir(host.directory.path().join("empty")).unwrap();
    for name in ["missing", "empty"] {
        let data = host.directory.path().join(name).display().to_string();
        let _token = run(&[&shell[..], &[&host.program, &host.config, &data]].concat());
        assert_eq!(run(&["find", &data, "!", "-user", SERVICE]), "");
    }
}

#[test]
fn only_its_owner_rejoins_a_postgresql_directory() {
    let host = Host::new();
    for (user, advice) in [("root", "as the owner of"), ("nobody", "as that user")] {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", user, "--", &host.program, "rejoin"]);
        command.args(["--pgdata", &host.home, "--user", "executor"]);
        command.args(["--bindir", &Postgres::client_program("")]);
        command.args(["--source", &format!("127.0.0.1:{}", free_port())]);
        let refusal = try_output_trimmed(&mut command).unwrap_err();
        assert!(refusal.contains(advice), "{refusal}");
        host.assert_owned(&["rejoin"]);
    }
}
