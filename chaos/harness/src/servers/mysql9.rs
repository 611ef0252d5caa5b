//! MySQL 9 from conda-forge in the prefix `QUORUMSQL_MYSQL9`, or else from Debian sid in the chroot
//! `QUORUMSQL_SID` (by default `sid` in the temporary directory). `deploy/test --full` installs
//! either. `deploy/test --server` puts an older release in its place.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use tempfile::TempDir;

use super::{MYSQL_ACCOUNTS, greets, words};
use crate::installed::{assert_chosen_version, conda_prefix};
use crate::prepared::copy_data;
use crate::process::{Process, Signal, free_port, run, try_run};
use crate::wait::wait_for;

/// A running MySQL 9, whose accounts use `caching_sha2_password`.
#[derive(Debug)]
pub struct Mysql9 {
    /// Port on 127.0.0.1.
    pub port: u16,
    /// The server process.
    pub process: Process,
    pub(super) argv: Vec<String>,
    dir: TempDir,
}

impl Mysql9 {
    /// The root directory that MySQL's programs see: the chroot, or `/` without a chroot.
    #[must_use]
    pub fn chroot() -> PathBuf {
        if prefix().is_some() {
            return "/".into();
        }
        env::var_os("QUORUMSQL_SID").map_or_else(|| env::temp_dir().join("sid"), PathBuf::from)
    }

    /// The command that starts `mysql`, `mysqldump` or another program of MySQL 9: `chroot`, the
    /// root directory and the program.
    #[must_use]
    pub fn program(name: &str) -> [&'static str; 3] {
        let program = prefix().map_or(name.into(), |prefix| prefix.join("bin").join(name));
        // Leaked, so that tests can join these words with literals.
        let [root, program] =
            [Self::chroot(), program].map(|path| &*path.display().to_string().leak());
        ["chroot", root, program]
    }

    /// The option that names the directory of plugins.
    #[must_use]
    pub fn plugin_dir() -> String {
        let directory = prefix().map_or("/usr/lib/mysql/plugin".into(), |prefix| {
            prefix.join("lib/plugin")
        });
        format!("--plugin-dir={}", directory.display())
    }

    /// Starts a server; `extra` are further options.
    ///
    /// # Panics
    /// When MySQL 9 is not installed.
    #[must_use]
    pub fn start(server_id: u32, extra: &[&str]) -> Self {
        let program = prefix().map_or_else(
            || Self::chroot().join("usr/sbin/mysqld"),
            |prefix| prefix.join("bin/mysqld"),
        );
        let server = Self::start_from(&program, server_id, extra);
        assert_chosen_version("mysql", || server.root("SELECT @@version"));
        server
    }

    /// Like [`Self::start`], with MySQL 8.0, which `deploy/test --long` installs.
    pub(super) fn start_older(server_id: u32, extra: &[&str]) -> Self {
        Self::start_version("8.0", server_id, extra)
    }

    /// Like [`Self::start`], with another version that `deploy/test --long` installs.
    #[must_use]
    pub fn start_version(version: &str, server_id: u32, extra: &[&str]) -> Self {
        let prefix = conda_prefix(&format!("mysql-{version}"));
        let plugins = format!("--plugin-dir={prefix}/lib/plugin");
        let program = Path::new(&prefix).join("bin/mysqld");
        Self::start_from(&program, server_id, &[extra, &[&plugins]].concat())
    }

    /// Starts MySQL 8.4 on the data of a stopped server of [`Self::start_older`].
    pub(super) fn upgrade(&mut self) {
        let [old, new] = ["mysql-8.0", "mysql-8.4"].map(conda_prefix);
        for word in &mut self.argv {
            *word = word.replace(&old, &new);
        }
        self.process = spawn(&self.argv, &self.dir);
        // The server upgrades its system tables first, which takes far longer than a start.
        self.process
            .wait_ready(Duration::from_secs(600), || greets(self.port));
    }

    fn start_from(program: &Path, server_id: u32, extra: &[&str]) -> Self {
        let dir = Self::directory();
        copy_data(
            &temporary(),
            program,
            &[MYSQL_ACCOUNTS],
            &dir.path().join("data"),
            || Self::initialise(program),
        );
        Self::boot(program, dir, server_id, extra)
    }

    fn directory() -> TempDir {
        let parent = temporary();
        TempDir::with_prefix_in("quorumsql-mysql-", &parent).unwrap_or_else(|error| {
            panic!(
                "{}: {error}; deploy/test --full installs MySQL 9",
                parent.display()
            )
        })
    }

    /// A directory with the data of a server that has accounts and databases.
    fn initialise(program: &Path) -> TempDir {
        let dir = Self::directory();
        let options = Self::command(program, &dir);
        let init = options
            .iter()
            .map(String::as_str)
            .chain(["--initialize-insecure"])
            .collect::<Vec<_>>();
        let _init = run(&init);
        let mut server = Self::boot(program, dir, 1, &[]);
        let _accounts = server.root(MYSQL_ACCOUNTS);
        server.process.stop();
        // `auto.cnf` holds the server's UUID, which each copy must generate anew.
        fs::remove_file(server.dir.path().join("data/auto.cnf")).expect("a server has an identity");
        server.dir
    }

    /// The server program and the options that every start needs.
    fn command(program: &Path, dir: &TempDir) -> Vec<String> {
        let root = Self::chroot().display().to_string();
        let mut argv = words(&["chroot", &root, &inside(program)]);
        let inside = inside(dir);
        argv.extend(words(&["--no-defaults", "--user=root"]));
        argv.extend([
            format!("--datadir={inside}/data"),
            format!("--log-error={inside}/error.log"),
            format!("--tmpdir={inside}"),
        ]);
        argv
    }

    /// Starts a server on the data in `dir`.
    fn boot(program: &Path, dir: TempDir, server_id: u32, extra: &[&str]) -> Self {
        let port = free_port();
        let inside = inside(&dir);
        let mut argv = Self::command(program, &dir);
        argv.extend([
            format!("--port={port}"),
            format!("--socket={inside}/s"),
            format!("--pid-file={inside}/pid"),
            format!("--server-id={server_id}"),
        ]);
        argv.extend(words(&[
            "--bind-address=127.0.0.1",
            "--loose-mysqlx=OFF",
            "--secure-file-priv=NULL",
            "--gtid-mode=ON",
            "--enforce-gtid-consistency=ON",
        ]));
        argv.extend(words(&[
            "--performance-schema=OFF",
            "--innodb-buffer-pool-size=64M",
            "--innodb-flush-log-at-trx-commit=0",
        ]));
        argv.extend(words(extra));
        let process = spawn(&argv, &dir);
        let mut server = Self {
            port,
            process,
            argv,
            dir,
        };
        server.wait_ready();
        server
    }

    /// Starts a killed or stopped server again.
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = spawn(&self.argv, &self.dir);
        self.wait_ready();
    }

    /// Copies the database `demo` and the GTIDs from the server at `source_port`.
    pub(super) fn rebuild(&mut self, source_port: u16) {
        // The read lock of --source-data makes the dump's GTIDs match the dump's rows.
        let options = format!(
            "--no-defaults -h127.0.0.1 -P{source_port} -udemo -pdemo --single-transaction \
             --source-data=2 --add-drop-database --databases demo"
        );
        let options: Vec<_> = options.split(' ').collect();
        let dump = run(&[&Self::program("mysqldump")[..], &options].concat());
        fs::write(self.dir.path().join("dump.sql"), dump).expect("the directory is ours");
        // The server has no port meanwhile, so that the executor cannot attach a half-restored
        // server.
        let offline = words(&["--skip-networking", "--skip-replica-start"]);
        self.process.kill();
        self.process = spawn(&[self.argv.clone(), offline].concat(), &self.dir);
        let version = wait_for("MySQL's socket", Duration::from_secs(120), || {
            self.try_root("SELECT @@version").ok()
        });
        let logs = if version.starts_with("8.0") {
            "MASTER"
        } else {
            "BINARY LOGS AND GTIDS"
        };
        let _reset = self.root(&format!("RESET REPLICA ALL; RESET {logs}"));
        let _loaded = self.root(&format!("source {}/dump.sql", inside(&self.dir)));
        self.process.stop();
        self.restart();
    }

    /// The data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn wait_ready(&mut self) {
        self.process
            .wait_ready(Duration::from_secs(90), || greets(self.port));
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Runs statements as root through the Unix socket and returns what the client prints.
    ///
    /// # Panics
    /// When a statement fails.
    #[must_use]
    pub fn root(&self, sql: &str) -> String {
        (self.try_root(sql)).unwrap_or_else(|error| panic!("{sql} failed: {error}"))
    }

    pub(super) fn try_root(&self, sql: &str) -> Result<String, String> {
        let socket = format!("{}/s", inside(&self.dir));
        let options = ["--no-defaults", "-uroot", "-S", &socket, "-N", "-e", sql];
        try_run(&[&Self::program("mysql")[..], &options].concat())
    }
}

/// The prefix of conda-forge's MySQL, if that is installed.
fn prefix() -> Option<PathBuf> {
    env::var_os("QUORUMSQL_MYSQL9").map(PathBuf::from)
}

/// A temporary directory that the server can reach.
fn temporary() -> PathBuf {
    prefix().map_or_else(|| Mysql9::chroot().join("tmp"), |_| env::temp_dir())
}

/// The path of a file from the server's point of view.
fn inside(path: impl AsRef<Path>) -> String {
    let relative = path
        .as_ref()
        .strip_prefix(Mysql9::chroot())
        .expect("the file is in the chroot");
    format!("/{}", relative.display())
}

fn spawn(argv: &[String], dir: &TempDir) -> Process {
    Process::start("mysqld", None, argv, &dir.path().join("log")).ended_by(Signal::KILL)
}
