//! A server behind some nodes. In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::process::Command;

use quorumsql_harness::client::Error;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::lab;
use quorumsql_harness::process::try_output_trimmed;
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::{PATIENCE, contains, wait_for};

/// The output of a client, or the error.
pub(crate) type Answer = Result<String, String>;

pub(crate) struct Lab {
    demo: Demo,
    /// The node that clients use. Changes are made at node 1.
    pub(crate) node: usize,
    server: Server,
    pub(crate) server_port: u16,
}

/// How a client connects.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) address: (String, u16),
    pub(crate) user: &'static str,
    pub(crate) password: &'static str,
    /// The path of a certificate and key, without `.pem` and `.key`.
    pub(crate) certificate: Option<String>,
    pub(crate) uses_tls: bool,
}

impl Lab {
    pub(crate) fn start(server: Server, nodes: usize) -> Self {
        let lab::Lab { demo, server, .. } = lab::Lab::start_with(server, nodes, &[]);
        let server_port = server.port();
        let lab = Self {
            demo,
            node: nodes,
            server,
            server_port,
        };
        lab.load(
            "SERVERS",
            "DELETE FROM {p}_replication_hostgroups; UPDATE {p}_servers SET hostgroup_id = 10",
        );
        lab.set(&[("monitor_ping_interval", "200")]);
        lab
    }

    /// Chooses the value for the lab's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        self.server.protocol().pick(mysql, pgsql)
    }

    /// Runs statements directly on the server.
    pub(crate) fn root(&self, sql: &str) -> String {
        self.server.root(sql)
    }

    pub(crate) fn login(&self, user: &'static str, password: &'static str) -> Login {
        Login {
            address: (self.demo.host(self.node), self.pick(6033, 6133)),
            user,
            password,
            certificate: None,
            uses_tls: false,
        }
    }

    /// The client's command, without statements.
    pub(crate) fn client(&self, login: &Login) -> Command {
        self.pick::<fn(&Login) -> Command>(mariadb, psql)(login)
    }

    pub(crate) fn query(&self, login: &Login, sql: &str) -> Answer {
        try_output_trimmed(self.client(login).args([self.pick("-e", "-c"), sql]))
    }

    /// Asserts that a statement reaches the server.
    #[track_caller]
    pub(crate) fn admits(&self, login: &Login) {
        assert_eq!(self.query(login, "SELECT 6 * 7"), Ok("42".into()));
    }

    /// Asserts that the login is refused like a wrong password, and returns the error.
    #[track_caller]
    pub(crate) fn denies(&self, login: &Login) -> String {
        let error = self.query(login, "SELECT 6 * 7").unwrap_err();
        let denied = self.pick("Access denied for user", "password authentication failed");
        assert!(error.contains(denied), "{error}");
        error
    }

    /// Waits until a statement gives `expected`.
    pub(crate) fn awaits(&self, login: &Login, sql: &str, expected: &str) {
        wait_for(expected, PATIENCE, || {
            contains(
                self.query(login, sql).unwrap_or_else(|error| error),
                expected,
            )
        });
    }

    /// Runs an admin script, and returns its last result set with tabs between the values.
    pub(crate) fn try_ask(&self, node: usize, script: &str) -> Result<String, Error> {
        let script = self.server.protocol().expand(script);
        let rows = self.demo.try_admin(node, &script)?;
        Ok(Vec::from_iter(rows.iter().map(|row| row.join("\t"))).join("\n"))
    }

    pub(crate) fn ask(&self, node: usize, script: &str) -> String {
        self.try_ask(node, script).expect(script)
    }

    /// Runs `changes`, puts `module` in force on all nodes, and returns the warnings.
    pub(crate) fn try_load(&self, module: &str, changes: &str) -> Result<String, Error> {
        let load = format!("LOAD {{p}} {module} TO RUNTIME FORCE WAIT ALL 60000");
        self.try_ask(1, &format!("{changes}; {load}; SHOW WARNINGS"))
    }

    pub(crate) fn load(&self, module: &str, changes: &str) -> String {
        self.try_load(module, changes).expect(changes)
    }

    /// Sets variables, named without the protocol prefix.
    pub(crate) fn set(&self, values: &[(&str, &str)]) -> String {
        let set = |(name, value): &(&str, &str)| format!("SET {{p}}-{name} = '{value}'");
        let changes: Vec<_> = values.iter().map(set).collect();
        self.load("VARIABLES", &changes.join("; "))
    }

    /// Adds or replaces a user of the nodes.
    pub(crate) fn try_user(
        &self,
        name: &str,
        password: &str,
        attributes: &str,
    ) -> Result<String, Error> {
        let replace = format!(
            "REPLACE INTO {{p}}_users (username, password, default_hostgroup, attributes) \
             VALUES ('{name}', '{password}', 10, '{attributes}')"
        );
        self.try_load("USERS", &replace)
    }

    pub(crate) fn user(&self, name: &str, password: &str, attributes: &str) -> String {
        self.try_user(name, password, attributes).unwrap()
    }

    /// Waits until the last ping of every node has an error with this text; `good` stands for
    /// none. Each node reads changed files at its own time, so one node does not speak for another.
    pub(crate) fn awaits_ping(&self, expected: &str) {
        let last = "SELECT ifnull(ping_error, 'good') FROM monitor.{p}_server_ping_log \
                    ORDER BY time_start_us DESC LIMIT 1";
        for node in 1..=self.node {
            wait_for(expected, PATIENCE, || {
                contains(self.ask(node, last), expected)
            });
        }
    }

    pub(crate) fn awaits_log(&self, expected: &str) {
        wait_for(expected, PATIENCE, || {
            contains(self.demo.logs(self.node), expected)
        });
    }
}

fn mariadb(login: &Login) -> Command {
    let mut command = Command::new("mariadb");
    let (host, port) = &login.address;
    command.args([
        "--no-defaults",
        "-N",
        "--unbuffered",
        "-h",
        host,
        "-P",
        &port.to_string(),
    ]);
    command.args(["-u", login.user, &format!("--password={}", login.password)]);
    command.arg(if login.uses_tls {
        "--ssl"
    } else {
        "--skip-ssl"
    });
    if let Some(path) = &login.certificate {
        command.args([
            format!("--ssl-cert={path}.pem"),
            format!("--ssl-key={path}.key"),
        ]);
    }
    command
}

fn psql(login: &Login) -> Command {
    let mut command = Command::new("psql");
    let (host, port) = &login.address;
    command.args([
        "-XAtw",
        "-h",
        host,
        "-p",
        &port.to_string(),
        "-U",
        login.user,
        "demo",
    ]);
    command.env("PGPASSWORD", login.password);
    command.env(
        "PGSSLMODE",
        if login.uses_tls { "require" } else { "disable" },
    );
    if let Some(path) = &login.certificate {
        command.env("PGSSLCERT", format!("{path}.pem"));
        command.env("PGSSLKEY", format!("{path}.key"));
    }
    command
}
