//! Three nodes, and the programs that are run against them. In admin statements, `{p}` stands for
//! `mysql` or `pgsql`.

use std::ops::Deref;
use std::time::Duration;

use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::own_file;
use quorumsql_harness::process::Process;
use quorumsql_harness::wait::eventually;
use tempfile::TempDir;

pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Nobody waits for a load balancer.
const QUICK_DRAIN: [(&str, &str); 2] = [
    ("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s"),
    ("QUORUMSQL_DRAIN__IDLE_SPREAD", "1s"),
];

/// A host and a port.
pub(crate) type Address = (String, u16);

/// Starts a program that reads a log for ever.
pub(crate) type Follow = fn(&Address) -> Program;

pub(crate) struct Lab {
    pub(crate) demo: Demo,
    nodes: Nodes,
}

impl Deref for Lab {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Lab {
    /// The first server is the writer.
    pub(crate) async fn start(protocol: Protocol, ports: &[u16]) -> Self {
        let servers: Vec<_> = ports.iter().map(|it| format!("127.0.0.1:{it}")).collect();
        let environment = [&PATIENT[..], &QUICK_DRAIN].concat();
        let demo = Demo::bare(3, &[(protocol.name(), &servers.join(","))], &environment);
        let nodes = Nodes::of(&demo, protocol);
        let lab = Self { demo, nodes };
        lab.rules(&[]).await;
        lab
    }

    /// The server at `port`, and then each node.
    pub(crate) fn ways_to(&self, port: u16) -> [Address; 4] {
        let direct = ("127.0.0.1".into(), port);
        [direct, self.address(1), self.address(2), self.address(3)]
    }

    pub(crate) async fn set_user(&self, assignments: &str) {
        let update = format!("UPDATE {{p}}_users SET {assignments}");
        self.load("USERS", &[&update]).await;
    }

    /// Id and server port of a node's session whose command is like `pattern`.
    pub(crate) async fn session(&self, node: usize, pattern: &str) -> Option<(String, u16)> {
        let sql = format!(
            "SELECT SessionID, srv_port FROM stats_{{p}}_processlist \
             WHERE command LIKE '{pattern}' AND srv_port > 0 AND SessionID >> 24 = {node}"
        );
        let row = self.admin(node, &sql).await.into_iter().next()?;
        Some((row[0].clone(), row[1].parse().unwrap()))
    }

    /// Starts a reader, and waits until the process list has the session. Returns the reader and
    /// the session.
    pub(crate) async fn begin_stream(
        &self,
        node: usize,
        follow: Follow,
    ) -> (Program, (String, u16)) {
        let pattern = self.pick("Binlog Dump", "% replication");
        let look = async || self.session(node, pattern).await;
        eventually("earlier readers to go", PATIENCE, async || {
            look().await.is_none()
        })
        .await;
        let program = follow(&self.address(node));
        (
            program,
            eventually("a reader's session", PATIENCE, look).await,
        )
    }
}

/// A client program with a temporary directory, which `{dir}` stands for in the arguments.
pub(crate) struct Program {
    process: Process,
    pub(crate) dir: TempDir,
}

impl Program {
    pub(crate) fn start(argv: &[&str]) -> Self {
        let dir = TempDir::with_prefix("quorumsql-client-").unwrap();
        let path = dir.path().display().to_string();
        let argv: Vec<_> = argv.iter().map(|it| it.replace("{dir}", &path)).collect();
        let process = Process::start("client", None, &argv, &dir.path().join("log"));
        Self { process, dir }
    }

    /// Waits for the end. Returns whether the program has succeeded, and the output.
    pub(crate) fn finish(&mut self) -> (bool, String) {
        let code = self.process.wait_exit(PATIENCE);
        let output = own_file::read(self.dir.path().join("log")).unwrap();
        let output = String::from_utf8_lossy(&output).into_owned();
        (code.expect(&output) == 0, output)
    }

    pub(crate) fn output(mut self) -> String {
        let (has_succeeded, output) = self.finish();
        assert!(has_succeeded, "{output}");
        output
    }

    #[track_caller]
    pub(crate) fn ends_with(mut self, reason: &str) {
        let (_, output) = self.finish();
        assert!(output.contains(reason), "{reason:?} is not in: {output}");
    }
}
