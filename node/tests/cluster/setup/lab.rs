//! A cluster made by `init` and `join`, and `ctl` without a terminal.

use std::process::{Command, Stdio};

use quorumsql_harness::cluster::{PATIENT, binary, own_net};
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, try_output_trimmed};
use quorumsql_harness::wait::{PATIENCE, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use crate::first_node::configure;

/// The application's password, which needs quoting everywhere.
pub(super) const PASSWORD: &str = r#"it's a "s3cret\"#;

pub(super) struct Lab {
    net: String,
    nodes: Vec<Process>,
    config: String,
    pub(super) directory: TempDir,
}

/// The exit code and the output of a command.
pub(super) struct Outcome {
    code: Option<i32>,
    pub(super) stdout: String,
    all: String,
}

impl Lab {
    pub(super) fn start(nodes: usize) -> Self {
        Self::start_with(nodes, |_| {})
    }

    /// `edit` gets the path of each node's bootstrap file before the node starts.
    pub(super) fn start_with(nodes: usize, edit: impl Fn(&str)) -> Self {
        let mut lab = Self {
            net: own_net(),
            nodes: Vec::new(),
            config: String::new(),
            directory: tempfile::tempdir().unwrap(),
        };
        for node in 1..=nodes {
            let directory = lab.directory.path().join(node.to_string());
            std::fs::create_dir(&directory).unwrap();
            let config = configure(&directory, &lab.host(node));
            edit(&config);
            let mut argv = vec!["env".into(), format!("QUORUMSQL_NODE__NAME=n{node}")];
            argv.extend(PATIENT.map(|(name, value)| format!("{name}={value}")));
            argv.push(binary().display().to_string());
            let command = |words: &[&str], config: &str| {
                let mut command = Command::new("env");
                try_output_trimmed(
                    command
                        .args(&argv[1..])
                        .args(words)
                        .args(["--config", config]),
                )
            };
            if node == 1 {
                command(&["init"], &config).unwrap();
                lab.config.clone_from(&config);
            } else {
                let token = wait_for("a token", PATIENCE, || {
                    command(&["token", "create"], &lab.config).ok()
                });
                let peer = format!("{}:6035", lab.host(1));
                command(&["join", "--peer", &peer, "--token", &token], &config).unwrap();
            }
            argv.extend(["run".into(), "--config".into(), config.clone()]);
            let mut process = Process::start("quorumsql run", None, &argv, &directory.join("log"));
            Ports::of(config.as_ref(), &[]).wait_open(&mut process, &[]);
            lab.nodes.push(process);
        }
        let formed = format!("{nodes} of {nodes} voters reachable");
        wait_for("all voters", PATIENCE, || {
            lab.ctl("status").stdout.contains(&formed)
        });
        lab
    }

    pub(super) fn host(&self, node: usize) -> String {
        format!("{}.{node}", self.net)
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.nodes[node - 1].kill();
    }

    pub(super) fn run<'a>(
        &self,
        words: impl IntoIterator<Item = &'a str>,
        password: &str,
    ) -> Outcome {
        let mut command = Command::new(binary());
        command
            .args(["ctl", "--config", &self.config])
            .args(words)
            .stdin(Stdio::null());
        command.env_remove("PGPASSWORD").env_remove("MYSQL_PWD");
        let output = command
            .env("QUORUMSQL_APP_PASSWORD", password)
            .output()
            .unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        let all = format!("{stdout}{stderr}");
        assert!(!all.contains("s3cret"), "{all}");
        Outcome {
            code: output.status.code(),
            stdout,
            all,
        }
    }

    /// `line` is split at spaces.
    pub(super) fn ctl(&self, line: &str) -> Outcome {
        self.ctl_with(line, "")
    }

    /// With the application's password in the environment.
    pub(super) fn ctl_with(&self, line: &str, password: &str) -> Outcome {
        self.run(line.split(' '), password)
    }

    pub(super) fn sql(&self, statements: &str) -> String {
        self.run(["sql", "-e", statements], "").exits(0).stdout
    }

    pub(super) fn revision(&self) -> u64 {
        let history = self.ctl("config history -o json").exits(0).json();
        history["revisions"][0]["revision"].as_u64().unwrap_or(0)
    }

    /// Waits until `ctl doctor` ends with `code` and says `text`.
    pub(super) fn await_doctor(&self, code: i32, text: &str) {
        wait_for(&format!("doctor to say {text}"), PATIENCE, || {
            let outcome = self.ctl("doctor");
            println!("{}", outcome.all);
            outcome.code == Some(code) && outcome.all.contains(text)
        });
    }

    /// Repeats `setup` until the output shows that `replica` has answered a read.
    pub(super) fn await_trial_read(&self, setup: &str, replica: &str) {
        let answered = format!("was answered by the replica {replica}.");
        wait_for("a read on the replica", PATIENCE, || {
            let outcome = self.ctl(setup).exits(0);
            println!("{}", outcome.all);
            outcome.all.contains(&answered)
        });
    }

    pub(super) fn assert_logs_hide_passwords(&self) {
        let history = self.ctl("config history").exits(0).stdout;
        for text in self.nodes.iter().map(Process::output).chain([history]) {
            assert!(!text.contains("s3cret") && !text.contains("Qs-"), "{text}");
        }
    }
}

impl Outcome {
    #[track_caller]
    pub(super) fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.all);
        self
    }

    #[track_caller]
    pub(super) fn says(self, text: &str) -> Self {
        assert!(self.all.contains(text), "{text:?} is not in:\n{}", self.all);
        self
    }

    #[track_caller]
    pub(super) fn says_once(self, text: &str) -> Self {
        assert_eq!(
            self.all.matches(text).count(),
            1,
            "{text:?} in:\n{}",
            self.all
        );
        self
    }

    #[track_caller]
    pub(super) fn does_not_say(self, text: &str) -> Self {
        assert!(!self.all.contains(text), "{text:?} is in:\n{}", self.all);
        self
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).expect(&self.all)
    }

    /// The printed lines that begin with one of `starts`.
    pub(super) fn lines(&self, starts: &[&str]) -> Vec<&str> {
        let is_wanted = |line: &&str| starts.iter().any(|start| line.starts_with(start));
        self.stdout.lines().filter(is_wanted).collect()
    }

    pub(super) fn statements(&self) -> Vec<&str> {
        self.lines(&["CREATE ", "GRANT ", "REVOKE ", "ALTER ", "SET "])
    }
}
