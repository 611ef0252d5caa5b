//! Three nodes, and the programs that are run against them. In admin statements, `{p}` stands for
//! `mysql` or `pgsql`.

use std::time::Duration;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Deadline, Process};
use tempfile::TempDir;

use crate::client::{Client, Error, Rows};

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
    protocol: &'static str,
}

impl Lab {
    /// The first server is the writer.
    pub(crate) async fn start(protocol: &'static str, ports: &[u16]) -> Self {
        let servers: Vec<_> = ports.iter().map(|it| format!("127.0.0.1:{it}")).collect();
        let (flag, servers) = (format!("--{protocol}"), servers.join(","));
        let demo = Demo::start_with(
            3,
            &[&flag, &servers],
            &[&PATIENT[..], &QUICK_DRAIN].concat(),
        );
        let lab = Self { demo, protocol };
        lab.load("QUERY RULES", "DELETE FROM {p}_query_rules").await;
        lab
    }

    /// The one of two that belongs to the lab's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        if self.protocol == "mysql" {
            mysql
        } else {
            pgsql
        }
    }

    pub(crate) fn node(&self, node: usize) -> Address {
        (self.demo.host(node), self.pick(6033, 6133))
    }

    /// The server at `port`, and then each node.
    pub(crate) fn ways_to(&self, port: u16) -> [Address; 4] {
        let direct = ("127.0.0.1".into(), port);
        [direct, self.node(1), self.node(2), self.node(3)]
    }

    pub(crate) async fn login(&self, node: usize, database: &str) -> Result<Client, Error> {
        let (host, port) = self.node(node);
        if self.protocol == "mysql" {
            Client::mysql((&host, port), ("demo", "demo"), Some(database)).await
        } else {
            Client::pgsql((&host, port), ("demo", "demo"), database).await
        }
    }

    pub(crate) async fn client(&self, node: usize) -> Client {
        self.login(node, "demo").await.unwrap()
    }

    pub(crate) async fn admin(&self, node: usize, sql: &str) -> Rows {
        let (host, sql) = (self.demo.host(node), sql.replace("{p}", self.protocol));
        Client::admin(&host).await.query(&sql).await.expect(&sql)
    }

    /// Makes a change, and puts its module in force on all nodes.
    pub(crate) async fn load(&self, module: &str, change: &str) {
        self.admin(1, change).await;
        let load = format!("LOAD {{p}} {module} TO RUNTIME FORCE WAIT ALL 60000");
        self.admin(1, &load).await;
    }

    pub(crate) async fn set(&self, name: &str, value: &str) {
        let set = format!("SET {{p}}-{name} = '{value}'");
        self.load("VARIABLES", &set).await;
    }

    pub(crate) async fn set_user(&self, assignments: &str) {
        let update = format!("UPDATE {{p}}_users SET {assignments}");
        self.load("USERS", &update).await;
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

    /// Starts a reader, and returns it with its session once that is in the process list.
    pub(crate) async fn begin_stream(
        &self,
        node: usize,
        follow: Follow,
    ) -> (Program, (String, u16)) {
        let pattern = self.pick("Binlog Dump", "% replication");
        let look = async || self.session(node, pattern).await;
        eventually("earlier readers to go", async || {
            look().await.is_none().then_some(())
        })
        .await;
        let program = follow(&self.node(node));
        (program, eventually("a reader's session", look).await)
    }
}

/// A client program with a directory of its own, which `{dir}` stands for in its arguments.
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

    /// Waits for its end. Returns whether it has succeeded, and all that it has printed.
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

/// Polls `look` until it finds something.
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Deadline::after(PATIENCE);
    loop {
        if let Some(found) = look().await {
            return found;
        }
        tokio::time::sleep(deadline.next_pause(what)).await;
    }
}
