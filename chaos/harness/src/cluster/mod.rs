//! A cluster of real node processes: the demo or bare nodes, which are killed, paused and started
//! again one by one.

mod bare;

use std::collections::HashMap;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::client::{Error, Rows};
use crate::ports::{Ports, START_LIMIT};
use crate::process::{Process, processes_where, run, signal_pid};
use crate::reservation::{can_listen, reserve};
use crate::wait::wait_for;
use crate::{admin, own_file};

/// Raft's timings for a test that is not about elections. With the defaults, a debug build on a busy
/// machine misses heartbeats, and statements fail while a new leader is elected.
pub const PATIENT: [(&str, &str); 4] = [
    ("QUORUMSQL_RAFT__HEARTBEAT", "1s"),
    ("QUORUMSQL_RAFT__ELECTION_MIN", "2s"),
    ("QUORUMSQL_RAFT__ELECTION_MAX", "3s"),
    ("QUORUMSQL_RAFT__STORAGE_TIMEOUT", "30s"),
];

/// Timings for debug builds on a busy machine, which miss the default heartbeat. Elections begin
/// earlier than with [`PATIENT`], and the storage timeout is the default.
pub const SLOW_TIMINGS: [(&str, &str); 3] = [
    ("QUORUMSQL_RAFT__HEARTBEAT", "1s"),
    ("QUORUMSQL_RAFT__ELECTION_MIN", "1500ms"),
    ("QUORUMSQL_RAFT__ELECTION_MAX", "3s"),
];

/// The binary under test: `QUORUMSQL_BIN`, which `deploy/test` sets, or else the binary beside this
/// program.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn binary() -> PathBuf {
    let path = std::env::var_os("QUORUMSQL_BIN")
        .map(PathBuf::from)
        .or_else(|| built("quorumsql"));
    let path = path.expect("QUORUMSQL_BIN names the binary under test; deploy/test sets it");
    assert!(
        path.exists(),
        "QUORUMSQL_BIN names {}, which is not there",
        path.display()
    );
    path
}

/// Builds the node in the profile of this program when `cargo run` has started it and `QUORUMSQL_BIN` names no other.
pub fn build_binary() -> anyhow::Result<()> {
    let Some(cargo) =
        std::env::var_os("CARGO").filter(|_| std::env::var_os("QUORUMSQL_BIN").is_none())
    else {
        return Ok(());
    };
    let mut command = Command::new(cargo);
    command
        .args(["build", "--quiet", "--bin", "quorumsql"])
        .args((!cfg!(debug_assertions)).then_some("--release"));
    anyhow::ensure!(command.status()?.success(), "{command:?} failed");
    Ok(())
}

/// Finds a `program` that cargo has built in the profile of this one, such as
/// `examples/quorumsql-chaos`. Tests and examples lie at different depths below the profile's folder.
#[must_use]
pub fn built(program: &str) -> Option<PathBuf> {
    let own = std::env::current_exe().ok()?;
    let mut candidates = own.ancestors().map(|folder| folder.join(program));
    candidates.find(|path| path.is_file())
}

/// An address prefix `127.A.B` that no other cluster of this machine uses: tests run side by side on standard ports.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn own_net() -> String {
    // Nodes and Galera members of a killed run may outlive that run's reservation.
    let is_empty = |[a, b]: [u8; 2]| {
        (1..=5).all(|host| {
            [6035, 4567]
                .iter()
                .all(|&port| can_listen([127, a, b, host].into(), port))
        })
    };
    let [a, b] = reserve("net", 10 * 256..210 * 256, |net| {
        is_empty(net.to_be_bytes())
    })
    .expect("a free loopback net")
    .to_be_bytes();
    format!("127.{a}.{b}")
}

/// The nftables table that holds the cut links of the nodes in `net`.
pub(crate) fn cuts_table(net: &str) -> String {
    format!("quorumsql_{}", net.replace('.', "_"))
}

/// Removes the table [`cuts_table`], if there is one.
pub(crate) fn remove_cuts(net: &str) {
    let _absent = Command::new("nft")
        .args(["delete", "table", "ip", &cuts_table(net)])
        .output();
}

/// `environment` as arguments of `env`.
fn assignments(environment: &[(&str, &str)]) -> impl Iterator<Item = String> {
    environment
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
}

/// Running nodes in the demo's layout. [`Self::bare`] is the cheap way to start them, and
/// [`Self::start`] runs `quorumsql demo` itself, with the embedded database and the console.
#[derive(Debug)]
pub struct Demo {
    /// The demo's own process, or the first bare node.
    pub process: Process,
    /// Address prefix; node `i` is at `NET.i`.
    pub net: String,
    /// The other bare nodes.
    joined: Vec<Process>,
    restarted: Vec<(usize, Process)>,
    /// The optional ports (`web`, `mcp`) that each killed node had open. A restart waits for these
    /// ports too.
    switched_on: HashMap<usize, Vec<&'static str>>,
    /// Unmounted when all processes have ended, and before the directory is removed.
    disks: Vec<SmallDisk>,
    dir: TempDir,
}

/// A file system in memory with a fixed size.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs at `path` until the result is dropped.
    ///
    /// # Panics
    /// Without the right to mount.
    #[must_use]
    pub fn mount(path: PathBuf, mebibytes: u32) -> Self {
        std::fs::create_dir_all(&path).expect("a directory to mount on");
        let _quiet = run(&[
            "mount",
            "-t",
            "tmpfs",
            "-o",
            &format!("size={mebibytes}m"),
            "tmpfs",
            &path.display().to_string(),
        ]);
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

impl Demo {
    /// Starts a demo of `nodes` nodes with further arguments (`--mysql`, `--pgsql` …). Returns when
    /// the demo has printed `ready` and all ports of all nodes are open.
    ///
    /// # Panics
    /// When the demo does not become ready.
    #[must_use]
    pub fn start(nodes: usize, args: &[&str]) -> Self {
        Self::start_with(nodes, args, &[])
    }

    /// Like [`Self::start`], with environment variables for every node, such as
    /// `("QUORUMSQL_DRAIN__INITIAL_WAIT", "1s")`.
    ///
    /// # Panics
    /// When the demo does not become ready.
    #[must_use]
    pub fn start_with(nodes: usize, args: &[&str], environment: &[(&str, &str)]) -> Self {
        Self::start_binary(&binary(), nodes, args, environment)
    }

    /// Like [`Self::start_with`], with another build of quorumsql.
    ///
    /// # Panics
    /// When the demo does not become ready.
    #[must_use]
    pub fn start_binary(
        binary: &Path,
        nodes: usize,
        args: &[&str],
        environment: &[(&str, &str)],
    ) -> Self {
        let mut demo = Self::spawn(binary, nodes, args, environment);
        demo.wait_ready();
        let has_mcp = demo.dir.path().join("d/mcp-token").exists();
        let switched_on: &[&str] = if has_mcp { &["web", "mcp"] } else { &["web"] };
        for node in 1..=nodes {
            let ports = demo.ports(node, environment);
            ports.wait_open(&mut demo.process, switched_on);
        }
        demo
    }

    /// Like [`Self::start_binary`], but returns at once.
    ///
    /// # Panics
    /// When the program cannot be started.
    #[must_use]
    pub fn spawn(binary: &Path, nodes: usize, args: &[&str], environment: &[(&str, &str)]) -> Self {
        let dir = TempDir::with_prefix("quorumsql-demo-").expect("a temporary directory");
        let net = own_net();
        remove_cuts(&net); // of a run that was killed
        let data = dir.path().join("d").display().to_string();
        // The checks of MCP targets would count in what tests count; `environment` can overrule this.
        let mut argv = vec!["env".to_owned(), "QUORUMSQL_DEMO_NO_MCP=true".to_owned()];
        argv.extend(assignments(environment));
        argv.extend([
            binary.display().to_string(),
            "demo".into(),
            "--nodes".into(),
            nodes.to_string(),
        ]);
        argv.extend(["--data".into(), data, "--net".into(), net.clone()]);
        argv.extend(args.iter().map(|&a| a.to_owned()));
        let log = dir.path().join("log");
        Self {
            process: Process::start("quorumsql demo", None, &argv, &log),
            net,
            joined: Vec::new(),
            restarted: Vec::new(),
            switched_on: HashMap::new(),
            disks: Vec::new(),
            dir,
        }
    }

    /// Returns when the demo has printed `ready`.
    pub fn wait_ready(&mut self) {
        let log = self.dir.path().join("log");
        self.process.wait_ready(START_LIMIT, || {
            own_file::read_to_string(&log)
                .is_ok_and(|text| text.lines().any(|line| line.trim() == "ready"))
        });
    }

    fn ports(&self, node: usize, environment: &[(&str, &str)]) -> Ports {
        Ports::of(&self.node_dir(node).join("quorumsql.toml"), environment)
    }

    /// IP address of node `i` (from 1).
    #[must_use]
    pub fn host(&self, node: usize) -> String {
        format!("{}.{node}", self.net)
    }

    /// The Unix group of a restarted node. [`crate::network::Network`] recognises the node's
    /// packets by this group.
    pub(crate) fn group(&self, node: usize) -> u32 {
        self.host(node)
            .parse::<Ipv4Addr>()
            .expect("a node has an IPv4 address")
            .to_bits()
    }

    /// Directory of node `i`.
    #[must_use]
    pub fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join("d").join(format!("node{node}"))
    }

    /// Process id of node `i`.
    ///
    /// # Panics
    /// When the node has no pid file.
    #[must_use]
    pub fn pid(&self, node: usize) -> u32 {
        if let Some((_, process)) = self.restarted.iter().rev().find(|(n, _)| *n == node) {
            return process.pid();
        }
        // The file is empty for a moment while a successor writes it.
        wait_for("a number in the pid file", START_LIMIT, || {
            let text = own_file::read_to_string(self.node_dir(node).join("quorumsql.pid"))
                .expect("a node writes its pid file");
            text.trim().parse().ok()
        })
    }

    /// Sends `signal` to node `i`.
    pub fn signal(&self, node: usize, signal: Signal) {
        signal_pid(self.pid(node), signal);
    }

    /// kill -9 of node `i`; returns when the process is gone.
    pub fn kill(&mut self, node: usize) {
        let pid = self.pid(node);
        let switched_on = self.ports(node, &[]).switched_on();
        self.switched_on.insert(node, switched_on);
        self.signal(node, Signal::KILL);
        if let Some((_, process)) = self.restarted.iter_mut().rev().find(|(n, _)| *n == node) {
            process.kill();
        }
        // A thread that is inside an fsync ends only when the disk has answered.
        wait_for("a killed node to be gone", Duration::from_secs(60), || {
            gone(pid)
        });
    }

    /// Moves the data of node `i`, which does not run, to a disk of this size; root only.
    ///
    /// # Panics
    /// When the disk cannot be mounted, or is too small.
    pub fn move_to_small_disk(&mut self, node: usize, mebibytes: u32) {
        let data = self.node_dir(node).join("data");
        let aside = self.node_dir(node).join("data-before");
        std::fs::rename(&data, &aside).expect("the data is moved aside");
        self.disks.push(SmallDisk::mount(data.clone(), mebibytes));
        let _quiet = run(&[
            "cp",
            "--archive",
            &format!("{}/.", aside.display()),
            &data.display().to_string(),
        ]);
    }

    /// Starts a node again with `quorumsql run`. Returns when all ports of the node are open.
    pub fn restart(&mut self, node: usize) {
        self.restart_with(node, &[]);
    }

    /// Like [`Self::restart`], with environment variables.
    pub fn restart_with(&mut self, node: usize, environment: &[(&str, &str)]) {
        self.restart_under(node, &[], environment);
    }

    /// Like [`Self::restart`], with the file `hosts` as the only source of host names. Needs root.
    pub fn restart_with_hosts(&mut self, node: usize, hosts: &Path) {
        let script = r#"printf 'passwd: files\ngroup: files\nhosts: files\n' >"$0.nss" &&
            mount --bind "$0.nss" /etc/nsswitch.conf && mount --bind "$0" /etc/hosts && exec "$@""#;
        let hosts = hosts.display().to_string();
        self.restart_under(
            node,
            &["unshare", "--mount", "sh", "-c", script, &hosts],
            &[],
        );
    }

    /// Like [`Self::restart_with`], under `wrapper`: a command that ends with an `exec` of the
    /// remaining arguments.
    pub fn restart_under(&mut self, node: usize, wrapper: &[&str], environment: &[(&str, &str)]) {
        let ports = self.ports(node, environment);
        let switched_on = self.switched_on.remove(&node).unwrap_or_default();
        ports.wait_open(self.launch(node, wrapper, environment), &switched_on);
    }

    /// Like [`Self::restart_under`], but returns at once: for a start that must fail, or that the
    /// test observes.
    pub fn launch(
        &mut self,
        node: usize,
        wrapper: &[&str],
        environment: &[(&str, &str)],
    ) -> &mut Process {
        let dir = self.node_dir(node);
        let config = dir.join("quorumsql.toml").display().to_string();
        // A change of group clears the parent-death signal, so `--pdeathsig` is given again.
        let own_group = [
            "setpriv",
            "--regid",
            &self.group(node).to_string(),
            "--keep-groups",
            "--pdeathsig",
            "TERM",
            "env",
        ];
        let mut argv: Vec<String> = wrapper
            .iter()
            .chain(&own_group)
            .map(|&word| word.to_owned())
            .collect();
        argv.extend(assignments(environment));
        argv.extend([
            binary().display().to_string(),
            "run".into(),
            "--config".into(),
            config,
        ]);
        let process = Process::start("quorumsql run", None, &argv, &dir.join("log.restarted"));
        self.restarted.push((node, process));
        &mut self.restarted.last_mut().expect("it was just added").1
    }

    /// Waits for the end of a restarted node and returns the exit code, or `None` if the node still
    /// runs after `limit`.
    pub fn exit_code(&mut self, node: usize, limit: Duration) -> Option<i32> {
        self.restarted
            .iter_mut()
            .rev()
            .find(|(n, _)| *n == node)?
            .1
            .wait_exit(limit)
    }

    /// The log of a node, followed by the output of all restarts of the node.
    #[must_use]
    pub fn logs(&self, node: usize) -> String {
        let read =
            |name| own_file::read_to_string(self.node_dir(node).join(name)).unwrap_or_default();
        read("log") + &read("log.restarted")
    }

    /// Writes the bootstrap file of a further node, modelled on node 1, and returns the path. The
    /// node must still join.
    ///
    /// # Errors
    /// When the files cannot be read or written.
    pub fn configure(&self, node: usize) -> io::Result<PathBuf> {
        let first = own_file::read_to_string(self.node_dir(1).join("quorumsql.toml"))?;
        let config = first
            .replace(
                &format!("{}:", self.host(1)),
                &format!("{}:", self.host(node)),
            )
            .replace("node1", &format!("node{node}"));
        std::fs::create_dir_all(self.node_dir(node))?;
        let path = self.node_dir(node).join("quorumsql.toml");
        std::fs::write(&path, config)?;
        Ok(path)
    }

    /// Joins a further node as a `voter` or `learner` through the node `through`, and starts the
    /// new node with these environment variables.
    ///
    /// # Panics
    /// When the join is refused.
    pub fn add_member(
        &mut self,
        node: usize,
        role: &str,
        through: usize,
        environment: &[(&str, &str)],
    ) {
        self.join_member(node, role, through);
        self.restart_with(node, environment);
    }

    /// Like [`Self::add_member`], without the start.
    ///
    /// # Panics
    /// When the join is refused.
    pub fn join_member(&self, node: usize, role: &str, through: usize) {
        let [binary, config] = [binary(), self.configure(node).expect("a bootstrap file")]
            .map(|path| path.display().to_string());
        let [grpc, peer] = [6034, 6035].map(|port| format!("{}:{port}", self.host(through)));
        let token = run(&[
            &binary,
            "token",
            "create",
            "--endpoint",
            &grpc,
            "--role",
            role,
        ]);
        let _joined = run(&[
            &binary,
            "join",
            "--config",
            &config,
            "--peer",
            &peer,
            "--token",
            token.trim(),
        ]);
    }

    /// Writes a backup of the cluster into the directory of node `i`, through that node.
    ///
    /// # Panics
    /// When the backup is refused.
    pub fn create_backup(&self, node: usize) {
        let [binary, backup] =
            [binary(), self.node_dir(node).join("backup")].map(|path| path.display().to_string());
        let grpc = format!("{}:6034", self.host(node));
        let _created = run(&[
            &binary,
            "ctl",
            "--endpoint",
            &grpc,
            "backup",
            "create",
            &backup,
        ]);
    }

    /// Restores the backup of [`Self::create_backup`] on a node without data, and starts the node
    /// as a new cluster.
    ///
    /// # Panics
    /// When the restore is refused.
    pub fn restore_backup(&mut self, node: usize) {
        let dir = self.node_dir(node);
        let [binary, backup, config] = [binary(), dir.join("backup"), dir.join("quorumsql.toml")]
            .map(|path| path.display().to_string());
        let _restored = run(&[&binary, "restore", &backup, "--config", &config]);
        self.restart(node);
    }

    /// Runs a script on a node with [`admin::run_blocking`].
    pub fn try_admin(&self, node: usize, script: &str) -> Result<Rows, Error> {
        admin::run_blocking(&self.host(node), script)
    }

    /// Runs a script that must succeed, and returns the rows of its last statement.
    ///
    /// # Panics
    /// When a statement fails.
    #[track_caller]
    pub fn admin(&self, node: usize, script: &str) -> Rows {
        self.try_admin(node, script).expect(script)
    }

    /// The leader's number, if the node `asked` answers and knows a leader.
    #[must_use]
    pub fn leader(&self, asked: usize) -> Option<usize> {
        let sql = "SELECT slot FROM stats_cluster_nodes WHERE role = 'leader'";
        self.try_admin(asked, sql).ok()?.first()?[0].parse().ok()
    }

    /// The command `quorumsql ctl` with a node as its endpoint.
    #[must_use]
    pub fn ctl(&self, node: usize) -> Command {
        let mut command = Command::new(binary());
        command.args(["ctl", "--endpoint", &format!("{}:6034", self.host(node))]);
        command
    }

    /// Ends the demo as Ctrl-C does. Returns the exit code, or `None` if the demo still runs after
    /// 30 s.
    pub fn interrupt(&mut self) -> Option<i32> {
        self.process.signal(Signal::INT);
        self.process.wait_exit(Duration::from_secs(30))
    }

    /// Sends an HTTP GET to a node's port 6070. Returns the status code and the body, or `None`
    /// without an answer.
    #[must_use]
    pub fn http(&self, node: usize, path: &str) -> Option<(u16, String)> {
        // Tests poll this, and a start of curl costs more than the answer. HTTP/1.0 has no chunks.
        let mut socket = TcpStream::connect((self.host(node), 6070)).ok()?;
        socket
            .set_read_timeout(Some(Duration::from_secs(30)))
            .ok()?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.host(node));
        socket.write_all(request.as_bytes()).ok()?;
        let answer = io::read_to_string(socket).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }
}

/// Whether all threads of a process have ended; a zombie counts as ended. The sockets close only
/// with the last thread.
#[must_use]
pub fn gone(pid: u32) -> bool {
    let ended = own_file::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| {
        stat.rsplit(')')
            .next()
            .is_some_and(|rest| rest.trim_start().starts_with('Z'))
    });
    ended
        && std::fs::read_dir(format!("/proc/{pid}/task"))
            .map_or(true, |threads| threads.count() <= 1)
}

/// The processes whose command line names a node's file below the demo's directory `dir`.
fn nodes_in(dir: &Path) -> Vec<u32> {
    let mark = dir.join("d/node").display().to_string();
    processes_where(|process| {
        own_file::read_to_string(process.join("cmdline")).is_ok_and(|words| words.contains(&mark))
    })
}

impl Drop for Demo {
    fn drop(&mut self) {
        // An orderly stop of a whole cluster takes seconds, and the data is thrown away.
        for pid in nodes_in(self.dir.path()) {
            signal_pid(pid, Signal::KILL);
        }
        self.restarted.clear();
        let _code = self.interrupt();
        if std::thread::panicking() {
            let kept =
                std::env::temp_dir().join(format!("quorumsql-failed-{}", std::process::id()));
            let _copied = Command::new("cp")
                .arg("-r")
                .arg(self.dir.path())
                .arg(&kept)
                .status();
            eprintln!("logs of the failed cluster are kept in {}", kept.display());
        }
        self.disks.clear();
    }
}
