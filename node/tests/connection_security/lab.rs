//! One server behind some nodes. In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::process::Command;
use std::time::Duration;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::process::{try_output_trimmed, wait_for};
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};

/// What a client printed, or its error.
pub(crate) type Answer = Result<String, String>;

pub(crate) enum Server {
    MariaDb(MariaDb),
    Mysql9(Mysql9),
    Postgres(Postgres),
}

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
    /// The path of a certificate and its key, without `.pem` and `.key`.
    pub(crate) certificate: Option<String>,
    pub(crate) uses_tls: bool,
}

impl Lab {
    pub(crate) fn start(server: Server, nodes: usize) -> Self {
        let (flag, server_port) = match &server {
            Server::MariaDb(server) => ("--mysql", server.port),
            Server::Mysql9(server) => ("--mysql", server.port),
            Server::Postgres(server) => ("--pgsql", server.port),
        };
        let address = format!("127.0.0.1:{server_port}");
        let demo = Demo::start_with(nodes, &[flag, &address], &PATIENT);
        let lab = Self {
            demo,
            node: nodes,
            server,
            server_port,
        };
        lab.load("QUERY RULES", "DELETE FROM {p}_query_rules");
        lab.load(
            "SERVERS",
            "DELETE FROM {p}_replication_hostgroups; UPDATE {p}_servers SET hostgroup_id = 10",
        );
        lab.set(&[("monitor_ping_interval", "200")]);
        lab
    }

    /// The one of two that belongs to the lab's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        if matches!(self.server, Server::Postgres(_)) {
            pgsql
        } else {
            mysql
        }
    }

    /// Runs statements on the server itself.
    pub(crate) fn root(&self, sql: &str) -> String {
        let output = match &self.server {
            Server::MariaDb(server) => server.root(sql),
            Server::Mysql9(server) => server.root(sql),
            Server::Postgres(server) => server.root("demo", sql),
        };
        output.trim().to_owned()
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

    /// Asserts the answer that a wrong password gets, and returns it.
    #[track_caller]
    pub(crate) fn denies(&self, login: &Login) -> String {
        let error = self.query(login, "SELECT 6 * 7").unwrap_err();
        let denied = self.pick("Access denied for user", "password authentication failed");
        assert!(error.contains(denied), "{error}");
        error
    }

    /// Waits until a statement gives `expected`.
    pub(crate) fn awaits(&self, login: &Login, sql: &str, expected: &str) {
        eventually(expected, || {
            self.query(login, sql).unwrap_or_else(|error| error)
        });
    }

    pub(crate) fn try_admin(&self, node: usize, sql: &str) -> Answer {
        let login = Login {
            address: (self.demo.host(node), 6032),
            ..self.login("admin", "admin")
        };
        let sql = sql.replace("{p}", self.pick("mysql", "pgsql"));
        try_output_trimmed(mariadb(&login).args(["-e", &sql]))
    }

    pub(crate) fn admin(&self, node: usize, sql: &str) -> String {
        self.try_admin(node, sql).expect(sql)
    }

    /// Runs `changes`, puts `module` in force on all nodes, and returns the warnings.
    pub(crate) fn try_load(&self, module: &str, changes: &str) -> Answer {
        let load = format!("LOAD {{p}} {module} TO RUNTIME FORCE WAIT ALL 60000");
        self.try_admin(1, &format!("{changes}; {load}; SHOW WARNINGS"))
    }

    pub(crate) fn load(&self, module: &str, changes: &str) -> String {
        self.try_load(module, changes).expect(changes)
    }

    /// Sets variables, named without their protocol.
    pub(crate) fn set(&self, values: &[(&str, &str)]) -> String {
        let set = |(name, value): &(&str, &str)| format!("SET {{p}}-{name} = '{value}'");
        let changes: Vec<_> = values.iter().map(set).collect();
        self.load("VARIABLES", &changes.join("; "))
    }

    /// Adds or replaces a user of the nodes.
    pub(crate) fn try_user(&self, name: &str, password: &str, attributes: &str) -> Answer {
        let replace = format!(
            "REPLACE INTO {{p}}_users (username, password, default_hostgroup, attributes) \
             VALUES ('{name}', '{password}', 10, '{attributes}')"
        );
        self.try_load("USERS", &replace)
    }

    pub(crate) fn user(&self, name: &str, password: &str, attributes: &str) -> String {
        self.try_user(name, password, attributes).unwrap()
    }

    /// Waits until the monitor's last ping has an error with this text; `good` stands for none.
    pub(crate) fn awaits_ping(&self, expected: &str) {
        let last = "SELECT ifnull(ping_error, 'good') FROM monitor.{p}_server_ping_log \
                    ORDER BY time_start_us DESC LIMIT 1";
        eventually(expected, || self.admin(1, last));
    }

    pub(crate) fn awaits_log(&self, expected: &str) {
        eventually(expected, || self.demo.logs(self.node));
    }
}

/// Waits until the text that `look` gives contains `expected`.
pub(crate) fn eventually(expected: &str, mut look: impl FnMut() -> String) {
    let mut last = String::new();
    wait_for(expected, Duration::from_secs(60), || {
        let text = look();
        if text.contains(expected) {
            return Some(());
        }
        if text != last {
            println!(
                "waiting for {expected:?}: {}",
                text.lines().last().unwrap_or_default()
            );
        }
        last = text;
        None
    });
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
