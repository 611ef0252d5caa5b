//! Reads the options of a MySQL or MariaDB server, and tries the logins that the service will need.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_host::process::control_runtime;
use tokio::time::timeout;

use super::files::ServiceFiles;
use super::local::LocalServer;
use super::nodes::Membership;
use super::{Report, SetupArgs, absolute, ask_password, words};
use crate::programs;
use crate::rebuild::donor::Donor;
use crate::rebuild::options::Options;
use crate::rebuild::{CloneAccount, example};
use crate::service::config::{default_socket, read_password};

const DEFAULT_DATA_DIR: &str = "/var/lib/mysql";
const DEFAULT_PORT: &str = "3306";
const MARIADB_EXAMPLE: &str = "/usr/share/quorumsql/examples/rebuild-mariadb";
const ANSWER_TIME: Duration = Duration::from_secs(10);

pub(super) struct Server {
    is_mariadb: bool,
    program: String,
    /// Empty, or `--defaults-file`.
    arguments: Vec<String>,
    options: Options,
}

impl Server {
    pub(super) fn new(bindir: &Path, config: Option<&Path>) -> anyhow::Result<Self> {
        let name = ["mariadbd", "mysqld"]
            .into_iter()
            .find(|name| bindir.join(name).is_file())
            .with_context(|| format!("{} has no postgres, mysqld or mariadbd", bindir.display()))?;
        let program = bindir.join(name).display().to_string();
        let arguments =
            Vec::from_iter(config.map(|file| format!("--defaults-file={}", file.display())));
        Ok(Self {
            is_mariadb: name == "mariadbd",
            options: Options::read(&program, &arguments)?,
            program,
            arguments,
        })
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        let configured = self.options.value("datadir");
        configured.unwrap_or(DEFAULT_DATA_DIR).into()
    }

    pub(super) fn port(&self) -> anyhow::Result<u16> {
        let port = self.options.value("port").unwrap_or(DEFAULT_PORT);
        port.parse().context("the server's option `port`")
    }

    /// Checks the logins, and adds this product's sections to `files`.
    pub(super) fn add(
        &self,
        args: &SetupArgs,
        local: &LocalServer,
        membership: &Membership,
        files: &mut ServiceFiles,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let configured = self.options.value("socket").map(String::from);
        let socket = configured.unwrap_or_else(default_socket);
        let password = args.local_password_file.as_deref().map(read_password);
        let password = password.transpose()?;
        let running_index = ask_running(&socket, &args.local_user, password.as_deref(), report)?;
        let index = self.binlog_index().or(running_index).context(
            "the name of the binary log is unknown. To do: name it in the server's option file, as in log_bin = mysql-bin",
        )?;
        if !membership.is_in_use {
            report.warnings.extend(self.warnings(membership));
        }

        let (section, key) = if self.is_mariadb {
            ("mariadb", "mariadbd")
        } else {
            ("mysql", "mysqld")
        };
        files.begin_section(section);
        files.set(
            key,
            [vec![self.program.clone()], self.arguments.clone()].concat(),
        );
        files.set_path("binlog_index", &local.data_dir.join(index));
        files.set("socket", socket);
        files.set("user", args.local_user.as_str());
        if let Some(password) = password {
            files.attach("password_file", "local-password", password);
        }

        files.begin_section("rebuild");
        let command = match &args.rebuild_command {
            Some(command) => words(command),
            None if self.is_mariadb => {
                let example = vec!["bash".to_owned(), MARIADB_EXAMPLE.to_owned()];
                [example, self.arguments.clone()].concat()
            }
            None => return self.add_clone(args, local, membership, files, report),
        };
        if example::is_run_by(&command) {
            try_example(&command, local, membership, report);
        }
        files.set("command", command);
        Ok(())
    }

    fn add_clone(
        &self,
        args: &SetupArgs,
        local: &LocalServer,
        membership: &Membership,
        files: &mut ServiceFiles,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let user = &args.clone_user;
        let account = CloneAccount {
            user: user.clone(),
            password: ask_password(
                args.clone_password_file.as_deref(),
                &format!("the account {user} on the primary"),
                "--clone-password-file",
            )?,
            ca: absolute(args.clone_ca.as_ref())?,
        };
        // This command runs as root, but a rebuild reads the file as the server's user.
        if let Some(ca) = &account.ca {
            programs::run(local.as_owner("test").arg("-r").arg(ca))
                .with_context(|| format!("the server's user cannot read {}", ca.display()))?;
        }
        let writer = &membership.writer;
        Donor::inspect(writer, &account, &self.options)?;
        report
            .checked
            .push(format!("{user} may clone {writer} to this host"));
        files.set("user", user.as_str());
        files.attach("password_file", "clone-password", account.password);
        if let Some(ca) = &account.ca {
            files.set_path("ca", ca);
        }
        Ok(())
    }

    /// The index of the binary log, as the server names it by its options (`--log-bin` and
    /// `--log-bin-index` in both manuals). `None` if the name depends on the host's.
    fn binlog_index(&self) -> Option<PathBuf> {
        if let Some(index) = self.options.value("log_bin_index").map(Path::new) {
            let has_extension = index.extension().is_some();
            return Some(if has_extension {
                index.into()
            } else {
                index.with_extension("index")
            });
        }
        let base = match (self.options.get("log_bin"), self.is_mariadb) {
            (None, false) => "binlog".to_owned(),
            (None, true) => return None,
            (Some(option), _) => match &option.value {
                Some(name) => name.clone(),
                None => format!("{}-bin", self.options.value("log_basename")?),
            },
        };
        Some(Path::new(&base).with_extension("index"))
    }

    /// The options whose packaged values would spoil a copy of the writer.
    fn warnings(&self, membership: &Membership) -> Vec<String> {
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let options = &self.options;
        let is_hidden = options.value("bind_address").is_some_and(is_local)
            && !is_local(&membership.server.host);
        let lacks = |name| options.get(name).is_none();
        let faults = [
            (is_hidden, "a bind_address that the nodes reach"),
            (lacks("server_id"), "a server_id of its own"),
            (
                lacks("read_only") && lacks("super_read_only"),
                "read_only = 1",
            ),
            (!self.is_mariadb && lacks("gtid_mode"), "gtid_mode = ON"),
        ];
        let found = faults.into_iter().filter(|(is_fault, _)| *is_fault);
        found
            .map(|(_, needed)| {
                format!("the option files lack {needed}; add that before the rebuild")
            })
            .collect()
    }
}

/// A failure is only a warning, because a rejoin needs no copy.
fn try_example(
    command: &[String],
    local: &LocalServer,
    membership: &Membership,
    report: &mut Report,
) {
    let writer = &membership.writer;
    if *writer == membership.server {
        report.warnings.push("a rebuild was not tried, because this server is the primary. A rebuild needs mariadb-backup on both hosts, and ssh from the server's user to the next primary's host".into());
        return;
    }
    match example::try_out(command, writer, |program| local.as_owner(program)) {
        Ok(()) => report
            .checked
            .push(format!("a backup of {writer} arrives by ssh")),
        Err(error) => report
            .warnings
            .push(format!("a rebuild would fail: {error:#}")),
    }
}

/// Logs in to the server if it runs, and returns the index of its binary log if it has one.
fn ask_running(
    socket: &str,
    user: &str,
    password: Option<&str>,
    report: &mut Report,
) -> anyhow::Result<Option<PathBuf>> {
    let login = OptsBuilder::default()
        .socket(Some(socket))
        .user(Some(user))
        .pass(password);
    let question = async {
        let mut connection = Conn::new(login).await?;
        let index: Option<Option<String>> =
            connection.query_first("SELECT @@log_bin_index").await?;
        connection.disconnect().await?;
        mysql_async::Result::Ok(index.flatten())
    };
    let answer = control_runtime()?.block_on(async { timeout(ANSWER_TIME, question).await });
    match answer.with_context(|| format!("the server at {socket} does not answer"))? {
        Ok(index) => {
            report.checked.push(format!("{user} logs in at {socket}"));
            Ok(index.map(PathBuf::from))
        }
        Err(mysql_async::Error::Io(_)) => Ok(None),
        Err(error) => Err(error).with_context(|| {
            format!("cannot log in at {socket}. Name an account with --local-user and --local-password-file")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_name_the_index_of_the_binary_log() {
        for (is_mariadb, line, expected) in [
            (false, "", Some("binlog.index")),
            (false, "--log-bin=/logs/bin.log", Some("/logs/bin.index")),
            (false, "--log-bin=a --log-bin-index=b", Some("b.index")),
            (false, "--log-bin", None),
            (true, "--log-bin --log-basename=db", Some("db-bin.index")),
            (true, "", None),
        ] {
            let server = Server {
                is_mariadb,
                program: String::new(),
                arguments: Vec::new(),
                options: Options::of_line(line),
            };
            assert_eq!(server.binlog_index(), expected.map(PathBuf::from), "{line}");
        }
    }
}
