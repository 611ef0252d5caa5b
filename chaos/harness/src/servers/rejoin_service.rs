//! `quorumsql rejoin-service` for one server, with the harness in the place of systemd.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use super::{ManagedServer, directory, words};
use crate::cluster::binary;
use crate::process::{Process, Signal};
use crate::wait::wait_for;

/// The service's command `start`: asks for the start in a file, and waits until that is gone.
const START: &str = r#"touch "$0"; while [ -e "$0" ] && kill -0 $PPID; do sleep 0.05; done"#;
/// The service's command `stop`, for a signal and a pid file.
const STOP: &str = r#"kill -s "$0" "$(head -n 1 "$1")""#;

/// A running service.
#[derive(Debug)]
pub struct RejoinService {
    /// The service's process.
    pub process: Process,
    /// The process of `--before-start`, while that process delays a start of the server.
    before_start: Option<Process>,
    argv: Vec<String>,
    dir: TempDir,
}

impl RejoinService {
    /// The admin statements that add the account with which the service logs in.
    pub const ACCOUNT: [&str; 2] = [
        "SET admin-stats_credentials = 'stats:stats;rejoin:rejoin'",
        "LOAD ADMIN VARIABLES TO RUNTIME",
    ];

    /// `address` is the cluster's name for `server`, and `nodes` are the nodes' hosts.
    ///
    /// # Panics
    /// When the service's files cannot be written.
    #[must_use]
    pub fn start(server: &ManagedServer, address: &str, nodes: &[String], options: &str) -> Self {
        let dir = directory("rejoin");
        let data = server.data();
        let base = data.parent().expect("a server has a directory");
        let own = dir.path().display();
        let base_text = base.display();
        let mysql = format!(
            "binlog_index = '{base_text}/data/binlog.index'\nsocket = '{base_text}/s'\n\
             user = 'root'"
        );
        let (signal, pid_file, section) = match server {
            ManagedServer::Postgres(server) => {
                let section = format!(
                    "[postgresql]\nbindir = '{}'\nuser = 'executor'\n\
                     password_file = '{own}/executor'\nreplication_options = {options:?}",
                    server.program("")
                );
                ("INT", "data/postmaster.pid", section)
            }
            ManagedServer::MariaDb(server) => {
                let section = format!("[mariadb]\n{mysql}\nmariadbd = {:?}", server.argv);
                ("KILL", "pid", section)
            }
            ManagedServer::Mysql(_) => ("KILL", "pid", format!("[mysql]\n{mysql}")),
        };
        let nodes: Vec<_> = nodes.iter().map(|host| format!("{host}:6034")).collect();
        let config = format!(
            "server = '{address}'\ndata_dir = '{base_text}/data'\nstate_dir = '{own}/state'\n\
             stop = ['sh', '-c', {STOP:?}, '{signal}', '{base_text}/{pid_file}']\n\
             start = ['sh', '-c', {START:?}, '{own}/start']\n\
             [cluster]\nnodes = {nodes:?}\nuser = 'rejoin'\npassword_file = '{own}/rejoin'\n{section}\n"
        );
        for (name, text) in [
            ("rejoin.toml", config.as_str()),
            ("rejoin", "rejoin"),
            ("executor", "executor"),
        ] {
            fs::write(dir.path().join(name), text).expect("the directory is ours");
        }
        let program = binary().display().to_string();
        let config = format!("{own}/rejoin.toml");
        let argv = words(&[&program, "rejoin-service", "--config", &config]);
        Self {
            process: spawn(&argv, &dir),
            before_start: None,
            argv,
            dir,
        }
    }

    /// Whether the service waits for [`Self::serve`] to start the server.
    #[must_use]
    pub fn wants_start(&self) -> bool {
        self.dir.path().join("start").exists()
    }

    /// Begins a start of the server as the systemd unit would: `--before-start` comes first, and
    /// may fail.
    pub fn begin_boot(&mut self) {
        let argv = [&self.argv[..], &words(&["--before-start"])].concat();
        (self.before_start).get_or_insert_with(|| spawn(&argv, &self.dir));
    }

    /// Whether [`Self::serve`] has yet to complete a start.
    #[must_use]
    pub fn is_booting(&self) -> bool {
        self.before_start.is_some()
    }

    /// Goes on with a start that has begun, or that the service has asked for.
    pub fn serve(&mut self, server: &mut ManagedServer) {
        if self.wants_start() {
            self.begin_boot();
        }
        if self.before_start.take_if(|it| !it.running()).is_some() {
            if !server.runs() {
                server.restart();
            }
            let _absent = fs::remove_file(self.path("start"));
        }
    }

    /// [`Self::begin_boot`], and waits until the server runs.
    pub fn boot(&mut self, server: &mut ManagedServer) {
        self.begin_boot();
        wait_for("--before-start", Duration::from_secs(120), || {
            self.serve(server);
            !self.is_booting()
        });
    }

    /// kill -9 of the service, which then starts again.
    pub fn restart(&mut self) {
        self.process.kill();
        let _absent = fs::remove_file(self.path("start"));
        self.process = spawn(&self.argv, &self.dir);
    }

    /// Adds a section to the service's file, and restarts the service.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn add_section(&mut self, section: &str) {
        let file = self.path("rejoin.toml");
        let config = crate::own_file::read_to_string(&file).expect("the service's file");
        fs::write(file, config + section).expect("the directory is ours");
        self.restart();
    }

    /// The files of discarded WAL or binary log that the service has kept.
    #[must_use]
    pub fn kept_files(&self) -> Vec<PathBuf> {
        let list = |path: PathBuf| {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        list(self.path("state/discarded")).flat_map(list).collect()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn spawn(argv: &[String], dir: &TempDir) -> Process {
    Process::start("rejoin-service", None, argv, &dir.path().join("log")).ended_by(Signal::KILL)
}
