//! A server behind a node, and a file to load.

use std::process::Command;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process::{python_program, run, try_output};
use quorumsql_harness::servers::{Mysql9, Server};
use tempfile::NamedTempFile;

/// Rows of [`Lab::file`]. PHP sends them in more than 256 packets, so that the ids wrap.
pub(crate) const ROWS: usize = 5000;
pub(crate) const PASSWORD: &str = "secret";
pub(crate) const PHP: &[&str] = &["php", "-d", "mysqli.allow_local_infile=1"];

/// Where a program connects, and as whom.
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: &'static str,
    pub(crate) password: &'static str,
}

pub(crate) struct Lab {
    demo: Demo,
    server: Server,
    /// The file to load, which MySQL's programs can also read from a chroot.
    file: NamedTempFile,
    user: &'static str,
}

impl Lab {
    pub(crate) fn start(server: Server) -> Self {
        let file = NamedTempFile::with_prefix_in("it's ", Mysql9::chroot().join("tmp")).unwrap();
        let row = |id| format!("{id}\t{}\n", format!("{id:05}").repeat(44));
        std::fs::write(&file, (1..=ROWS).map(row).collect::<String>()).unwrap();
        let address = format!("127.0.0.1:{}", server.port());
        let lab = Self {
            demo: Demo::bare(1, &[("mysql", &address)], &[]),
            server,
            file,
            user: "",
        };
        lab.root("CREATE TABLE loaded (id INT PRIMARY KEY, v LONGTEXT)");
        lab
    }

    /// Goes on as a new user, all of whose server connections are therefore opened from now on.
    pub(crate) fn compress_servers(&mut self, is_on: bool) {
        let user = if is_on { "packed" } else { "plain" };
        self.user = user;
        self.root(&format!(
            "CREATE USER {user} IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON *.* TO {user}"
        ));
        let insert = format!(
            "INSERT INTO mysql_users (username, password, default_hostgroup) \
             VALUES ('{user}', '{PASSWORD}', 10)"
        );
        self.load("USERS", &insert);
        let update = format!("UPDATE mysql_servers SET compression = {}", u8::from(is_on));
        self.load("SERVERS", &update);
        let status =
            "SHOW SESSION STATUS WHERE Variable_name IN ('Compression', 'Compression_algorithm')";
        let status = self.node().mariadb(&["-e", status]).unwrap();
        assert_eq!(status.contains("\tON"), is_on, "{status}");
        assert_eq!(
            status.contains("zstd"),
            is_on && !self.is_mariadb(),
            "{status}"
        );
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        matches!(self.server, Server::MariaDb(_))
    }

    pub(crate) fn file(&self) -> &str {
        self.file.path().to_str().unwrap()
    }

    /// Runs statements directly on the server, in the database `demo`.
    pub(crate) fn root(&self, sql: &str) -> String {
        self.server.root(sql)
    }

    fn target(&self, host: String, port: u16) -> Target {
        let user = self.user;
        let password = PASSWORD;
        Target {
            host,
            port,
            user,
            password,
        }
    }

    pub(crate) fn direct(&self) -> Target {
        self.target("127.0.0.1".into(), self.server.port())
    }

    pub(crate) fn node(&self) -> Target {
        self.target(self.demo.host(1), 6033)
    }

    pub(crate) fn admin_port(&self) -> Target {
        Target {
            user: "admin",
            password: "admin",
            ..self.target(self.demo.host(1), 6032)
        }
    }

    /// Makes a change, and puts `module` in force.
    pub(crate) fn load(&self, module: &str, change: &str) {
        let sql = format!("{change}; LOAD MYSQL {module} TO RUNTIME FORCE WAIT ALL 60000");
        self.demo.admin(1, &sql);
    }

    /// Asserts that a program has the same output directly and through a node, and returns the
    /// output.
    pub(crate) fn same(&self, what: &str, program: impl Fn(&Target) -> String) -> String {
        let direct = program(&self.direct());
        let through = program(&self.node());
        assert!(
            direct == through,
            "{what} as {}:\n{direct:.2000}\nthrough a node:\n{through:.2000}",
            self.user
        );
        direct
    }
}

impl Target {
    /// Runs a program that takes the usual options. An error is what it has printed as one.
    pub(crate) fn run(&self, program: &[&str], options: &[&str]) -> Result<String, String> {
        let mut command = Command::new(program[0]);
        command
            .args(&program[1..])
            .args(["--no-defaults", "-h", &self.host, "-u", self.user])
            .arg(format!("--port={}", self.port))
            .args(options)
            .env("MYSQL_PWD", self.password);
        try_output(&mut command)
    }

    pub(crate) fn mariadb(&self, options: &[&str]) -> Result<String, String> {
        self.run(
            &["mariadb"],
            &[&["-N", "--local-infile", "demo"], options].concat(),
        )
    }

    pub(crate) fn python(&self, name: &str, arguments: &[&str]) -> String {
        let python = python_program();
        self.script(&[&python], name, arguments)
    }

    /// Runs one of `programs/`, whose first arguments say where to connect.
    pub(crate) fn script(&self, interpreter: &[&str], name: &str, arguments: &[&str]) -> String {
        let path = program(name);
        let port = self.port.to_string();
        let first = [&*path, &self.host, &port, self.user, self.password];
        run(&[interpreter, &first, arguments].concat())
    }
}

pub(crate) fn program(name: &str) -> String {
    format!("tests/protocol/programs/{name}")
}

/// The statement that loads a file into the lab's table.
pub(crate) fn load_data(file: &str) -> String {
    let file = file.replace('\'', "''");
    format!("LOAD DATA LOCAL INFILE '{file}' INTO TABLE loaded")
}
