//! Nodes with `[cluster] seeds`, on loopback addresses.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Process, Signal, run};
use quorumsql_harness::wait::wait_for;

use crate::LIMIT;
use crate::machine::Workspace;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// Node `i` is at `NET.i`, from 1.
struct Nodes {
    running: [Option<Process>; 4],
    net: String,
    workspace: Workspace,
}

impl Nodes {
    fn new() -> Self {
        let nodes = Self {
            running: Default::default(),
            net: own_net(),
            workspace: Workspace::new(),
        };
        (1..=3).for_each(|node| nodes.configure(node, 3, SECRET));
        nodes
    }

    fn path(&self, node: usize, end: &str) -> PathBuf {
        self.workspace.path().join(format!("node{node}.{end}"))
    }

    /// Each node lists the seeds in a different order.
    fn configure(&self, node: usize, seeds: usize, secret: &str) {
        let net = &self.net;
        let root = self.workspace.path().display();
        let seeds = (0..seeds).map(|at| format!("{net}.{}:6035", (at + node) % seeds + 1));
        let seeds = seeds.collect::<Vec<_>>().join(";");
        let host = format!("{net}.{node}");
        let text = format!(
            "node = {{ name = 'node{node}', data_dir = '{root}/node{node}.data', threads = 1 }}
            [listen]
            mysql = '{host}:6033'\npgsql = ''\nadmin_mysql = ''\nadmin_pgsql = ''\nhttp = ''
            grpc = '{host}:6034'\npeer = '{host}:6035'
            [cluster]
            seeds = '{seeds}'\nsecret_file = '{root}/node{node}.secret'\nadmin_password_file = '{root}/password'"
        );
        fs::write(self.path(node, "toml"), text).expect("a bootstrap file");
        fs::write(self.path(node, "secret"), secret).expect("a secret");
        fs::write(self.workspace.path().join("password"), "chosen\n").expect("a password");
    }

    fn start(&mut self, node: usize) {
        let script = format!("exec '{}' run --config node{node}.toml", binary().display());
        self.running[node - 1] = Some(self.workspace.start(&[], &script));
    }

    fn process(&mut self, node: usize) -> &mut Process {
        self.running[node - 1].as_mut().expect("a started node")
    }

    fn lose_disk(&mut self, node: usize) {
        self.process(node).kill();
        fs::remove_dir_all(self.path(node, "data")).expect("a data directory");
    }

    /// Waits until the node gives this reason for being no member.
    fn waits(&mut self, node: usize, reason: &str) {
        let reason = reason.replace("NET", &self.net);
        let process = self.process(node);
        wait_for(&reason, LIMIT, || {
            assert!(process.running(), "{}", process.output());
            process.output().contains(&reason)
        });
        assert!(!self.path(node, "data/identity").exists());
    }

    /// A line of the node's identity.
    fn identity(&self, node: usize, key: &str) -> String {
        let text = own_file::read_to_string(self.path(node, "data/identity")).expect("an identity");
        let value = text.lines().find_map(|line| line.strip_prefix(key));
        value.expect(key).trim_start_matches(" = ").into()
    }

    /// Waits until `count` nodes are members and voters, and returns the cluster's id.
    fn await_cluster(&mut self, count: usize) -> String {
        let voters = format!("{count} of {count} voters reachable");
        for node in 1..=count {
            let mut ctl = Command::new(binary());
            ctl.args(["ctl", "status", "--config"])
                .arg(self.path(node, "toml"));
            let process = self.process(node);
            wait_for(&voters, LIMIT, || {
                assert!(process.running(), "{}", process.output());
                let status = String::from_utf8(ctl.output().expect("ctl").stdout).expect("text");
                let rows = status.lines().filter(|line| line.contains(":6035"));
                status.contains(&voters) && rows.count() == count
            });
        }
        let cluster = self.identity(1, "cluster_id");
        assert!((2..=count).all(|node| self.identity(node, "cluster_id") == cluster));
        cluster
    }

    fn ctl(&self, node: usize, arguments: &[&str]) -> String {
        let [binary, file] = [binary(), self.path(node, "toml")].map(|p| p.display().to_string());
        run(&[&[&*binary, "ctl", "--config", &file], arguments].concat())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in self.running.iter_mut().flatten() {
            process.kill();
            if std::thread::panicking() {
                eprintln!("{}", process.output());
            }
        }
    }
}

#[test]
fn a_first_start_needs_every_seed_with_the_same_secret_and_list() {
    let mut nodes = Nodes::new();
    nodes.start(1);
    nodes.start(2);
    nodes.waits(1, "that it is empty: NET.3:6035 does not answer");
    nodes.configure(3, 3, &SECRET.replace('0', "1"));
    nodes.start(3);
    nodes.waits(1, "NET.3:6035 has another secret");
    nodes.process(3).signal(Signal::TERM);
    assert_eq!(nodes.process(3).wait_exit(LIMIT), Some(0));

    nodes.configure(3, 3, "short");
    nodes.start(3);
    assert_eq!(nodes.process(3).wait_exit(LIMIT), Some(1));
    assert!(nodes.process(3).output().contains("at least 32"));
    nodes.configure(3, 4, SECRET);
    nodes.start(3);
    nodes.waits(1, "NET.3:6035 has other seeds");
    nodes.process(3).kill();

    // Imitate the leftovers of a crash in the middle of a join.
    fs::create_dir(nodes.path(3, "data")).expect("a directory");
    for file in ["data/forming", "data/state.db"] {
        fs::write(nodes.path(3, file), "half").expect("a file");
    }
    nodes.configure(3, 3, &format!("\u{feff}{SECRET}\r\n"));
    nodes.start(3);
    let cluster = nodes.await_cluster(3);

    nodes.configure(4, 4, &SECRET.replace('0', "1"));
    nodes.start(4);
    nodes.waits(4, "NET.1:6035 has another secret");
    nodes.process(4).kill();
    nodes.configure(4, 4, SECRET);
    nodes.start(4);
    assert_eq!(nodes.await_cluster(4), cluster);
}

#[test]
fn lost_disks_never_make_a_second_cluster() {
    let mut nodes = Nodes::new();
    (1..=3).for_each(|node| nodes.start(node));
    let cluster = nodes.await_cluster(3);
    nodes.ctl(
        1,
        &[
            "sql",
            "-e",
            "INSERT INTO mysql_servers (hostname) VALUES ('kept')",
        ],
    );

    // The node that created the cluster returns empty, while one other is down and one is cut off.
    nodes.process(2).kill();
    nodes.process(3).signal(Signal::STOP);
    nodes.lose_disk(1);
    nodes.start(1);
    nodes.waits(1, "NET.3:6035 does not answer");
    nodes.process(3).signal(Signal::CONT);
    nodes.waits(1, "NET.3:6035 is a member, but its cluster has no quorum");

    // The node is admitted, cannot start, and loses that disk too.
    let file = nodes.path(1, "toml");
    let good = own_file::read_to_string(&file).expect("a bootstrap file");
    nodes.process(1).kill();
    fs::write(&file, format!("{good}\n[tls]\nserver_key = '/none'")).expect("a bootstrap file");
    nodes.start(1);
    nodes.start(2);
    assert_eq!(nodes.process(1).wait_exit(LIMIT), Some(1));
    let second = nodes.identity(1, "node_id");
    nodes.lose_disk(1);
    fs::write(&file, good).expect("a bootstrap file");
    nodes.start(1);
    assert_eq!(nodes.await_cluster(3), cluster);
    assert!(!["1", &second].contains(&&*nodes.identity(1, "node_id")));

    // Two empty nodes are a majority of the seeds, and still wait.
    nodes.process(3).kill();
    for node in [1, 2] {
        nodes.lose_disk(node);
    }
    nodes.start(1);
    nodes.start(2);
    nodes.waits(1, "that it is empty: NET.3:6035 does not answer");
    let recover = "force-new-cluster --config node3.toml --yes-i-understand";
    let recover = format!("'{}' {recover}", binary().display());
    nodes.workspace.shell(&recover);
    nodes.start(3);
    nodes.await_cluster(3);
    let servers = nodes.ctl(1, &["sql", "-e", "SELECT hostname FROM mysql_servers"]);
    assert!(servers.contains("kept"), "{servers}");
}
