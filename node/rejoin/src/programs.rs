//! Runs PostgreSQL's own programs.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use quorumsql_topology::status::TextRow;
use quorumsql_topology::status::pgsql::State;

use super::control::Control;
use super::data_directory::DataDirectory;
use super::wal::Lsn;

const NEEDED: [&str; 5] = ["postgres", "pg_ctl", "pg_controldata", "pg_rewind", "psql"];
/// The exit code of `pg_ctl status` for a server that does not run.
const NOT_RUNNING: i32 = 3;
/// How many of a failed program's last lines the error shows.
const ERROR_LINES: usize = 10;
/// The pause between two checks of a process.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Programs {
    bindir: PathBuf,
}

/// A row that `psql` has printed, with the names of its columns.
pub(super) struct NamedRow {
    columns: Vec<String>,
    values: Vec<Option<String>>,
}

impl NamedRow {
    pub(super) fn state(&self) -> State<TextRow<'_>> {
        State(TextRow {
            columns: &self.columns,
            values: &self.values,
        })
    }
}

impl Programs {
    pub(super) fn new(bindir: &Path) -> anyhow::Result<Self> {
        if let Some(missing) = NEEDED.iter().find(|name| !bindir.join(name).is_file()) {
            bail!("--bindir {} has no program {missing}", bindir.display());
        }
        Ok(Self {
            bindir: std::path::absolute(bindir)?,
        })
    }

    /// A command that prints untranslated messages, because some messages are parsed.
    pub(super) fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.bindir.join(name));
        command.env("LC_ALL", "C").stdin(Stdio::null());
        command
    }

    pub(super) fn require_version(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let printed = run(self.command("postgres").arg("--version"))?;
        let mut numbers = printed.split(|it: char| !it.is_ascii_digit());
        let major = numbers.find(|it| !it.is_empty()).unwrap_or_default();
        ensure!(
            major == data.version(),
            "the data directory is of PostgreSQL {}, but --bindir has PostgreSQL {major}",
            data.version()
        );
        Ok(())
    }

    pub(super) fn require_stopped(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let mut status = self.command("pg_ctl");
        let status = status.args(["status", "-D"]).arg(data.path()).output()?;
        match status.status.code() {
            Some(NOT_RUNNING) => Ok(()),
            Some(0) => bail!(
                "the server in {} is running: stop it first",
                data.path().display()
            ),
            _ => bail!("{}", last_lines(&status.stderr)),
        }
    }

    pub(super) fn control(&self, data: &DataDirectory) -> anyhow::Result<Control> {
        Control::parse(&run(self.command("pg_controldata").arg(data.path()))?)
    }

    /// Runs one statement for at most ten minutes. Returns the rows, with `|` between the columns.
    pub(super) fn query(&self, conninfo: &str, sql: &str) -> anyhow::Result<String> {
        self.query_with(&[], conninfo, sql)
    }

    fn query_with(&self, options: &[&str], conninfo: &str, sql: &str) -> anyhow::Result<String> {
        run(self
            .command("psql")
            .args(["--no-psqlrc", "--no-password", "--quiet", "-At"])
            .args(options)
            .args(["--set", "ON_ERROR_STOP=1", "--dbname", conninfo])
            .args(["-c", "SET statement_timeout = '10min'", "-c", sql]))
    }

    /// Runs a query for one row, whose values hold no `|`. NULL arrives as an empty text.
    pub(super) fn query_row(&self, conninfo: &str, sql: &str) -> anyhow::Result<NamedRow> {
        let options = ["--pset", "tuples_only=off", "--pset", "footer=off"];
        let output = self.query_with(&options, conninfo, sql)?;
        let mut lines = output.lines().map(|line| line.split('|').map(String::from));
        let (columns, values) = lines
            .next()
            .zip(lines.next())
            .context("the answer has no row")?;
        Ok(NamedRow {
            columns: columns.collect(),
            values: values.map(Some).collect(),
        })
    }

    /// The server's program in `mode`, with the configuration of the last start.
    fn postgres(&self, mode: &[&str], data: &DataDirectory) -> Command {
        let mut command = self.command("postgres");
        command.args(mode).arg("-D").arg(data.path());
        let path_setting =
            |name: &str, path: &Path| [OsStr::new(name), path.as_os_str()].join(OsStr::new("="));
        // Of two values for a setting, the later value wins.
        let config = data.default_config().unwrap_or_else(|| "/dev/null".into());
        command.arg("-c").arg(path_setting("config_file", &config));
        for setting in data.command_line_settings() {
            command.args(["-c", &setting]);
        }
        command
            .arg("-c")
            .arg(path_setting("data_directory", data.path()));
        command
    }

    /// The value of a setting, unless it is empty. The server may run.
    pub(super) fn setting(
        &self,
        data: &DataDirectory,
        name: &str,
    ) -> anyhow::Result<Option<String>> {
        let printed = run(&mut self.postgres(&["-C", name], data))
            .context("cannot read the server's configuration")?;
        Ok(Some(printed.trim().to_owned()).filter(|value| !value.is_empty()))
    }

    /// Runs crash recovery in single-user mode, which opens no port.
    ///
    /// pg_rewind can run the recovery too, but omits the settings of the server's command line. If
    /// `wal_log_hints` is among those settings, that recovery makes the rewind impossible. Its
    /// checkpoints may also recycle the WAL that the rewind must read.
    pub(super) fn recover(&self, data: &DataDirectory, control: &Control) -> anyhow::Result<()> {
        let mut command = self.postgres(&["--single"], data);
        for setting in &control.settings {
            command.args(["-c", setting]);
        }
        command.args([
            "-c",
            "wal_keep_size=2147483647",
            "-c",
            "log_destination=stderr",
        ]);
        run(command.arg("template1")).context("crash recovery has failed")?;
        Ok(())
    }

    /// The number of commits between two positions of the WAL; `None` if the WAL cannot be read.
    pub(super) fn count_commits(
        &self,
        data: &DataDirectory,
        timeline: u32,
        from: Lsn,
        to: Lsn,
    ) -> Option<usize> {
        if from >= to {
            return Some(0);
        }
        let (commits, ending) = self.dump_commits(data, timeline, from, Some(to))?;
        ending.status.success().then_some(commits)
    }

    /// Whether the WAL of `timeline` is known to have no commit after `from`. The server may have
    /// crashed, so the end of the WAL is where `pg_waldump` finds no further record.
    pub(super) fn has_no_commit_after(
        &self,
        data: &DataDirectory,
        timeline: u32,
        from: Lsn,
    ) -> bool {
        self.dump_commits(data, timeline, from, None)
            .is_some_and(|(commits, ending)| {
                let error = String::from_utf8_lossy(&ending.stderr);
                let has_read_all = error.contains("error in WAL record")
                    || error.contains("could not find a valid record");
                commits == 0 && has_read_all
            })
    }

    fn dump_commits(
        &self,
        data: &DataDirectory,
        timeline: u32,
        from: Lsn,
        to: Option<Lsn>,
    ) -> Option<(usize, std::process::Output)> {
        let mut command = self.command("pg_waldump");
        command.arg("--path").arg(data.pg_wal());
        command.args(["--rmgr=Transaction", &format!("--timeline={timeline}")]);
        command.arg(format!("--start={from}"));
        command.args(to.map(|to| format!("--end={to}")));
        let dump = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut dump = dump.spawn().ok()?;
        let records = BufReader::new(dump.stdout.take()?).split(b'\n');
        let is_commit = |record: &Vec<u8>| String::from_utf8_lossy(record).contains("desc: COMMIT");
        let commits = records.map_while(Result::ok).filter(is_commit).count();
        Some((commits, dump.wait_with_output().ok()?))
    }

    /// Where the checkpoint with the record at `position` began; `None` if the WAL cannot be read.
    pub(super) fn redo_of(
        &self,
        data: &DataDirectory,
        timeline: u32,
        position: Lsn,
    ) -> Option<Lsn> {
        let mut command = self.command("pg_waldump");
        command.args(["--limit=1", "--path"]).arg(data.pg_wal());
        command.args([
            format!("--timeline={timeline}"),
            format!("--start={position}"),
        ]);
        let record = run(&mut command).ok()?;
        record
            .split_once(" redo ")?
            .1
            .split_once(';')?
            .0
            .parse()
            .ok()
    }

    pub(super) fn rewind(&self, data: &DataDirectory, conninfo: &str) -> anyhow::Result<()> {
        run(&mut self.rewind_command(data, conninfo)?).map(drop)
    }

    pub(super) fn rewind_command(
        &self,
        data: &DataDirectory,
        conninfo: &str,
    ) -> anyhow::Result<Command> {
        let mut command = self.command("pg_rewind");
        command.arg("--target-pgdata").arg(data.path());
        command.args(["--no-ensure-shutdown", "--source-server", conninfo]);
        // pg_rewind reads no input. Passing the lock as standard input keeps the directory locked
        // even if this process is killed.
        command.stdin(data.share_lock()?);
        Ok(command)
    }
}

/// Returns a program's output, or its last messages as an error.
pub(super) fn run(command: &mut Command) -> anyhow::Result<String> {
    let program = Path::new(command.get_program()).display().to_string();
    let output = (command.output()).with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let messages = last_lines(&output.stderr);
        ensure!(!messages.is_empty(), "{program}: {}", output.status);
        bail!("{messages}");
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) fn last_lines(messages: &[u8]) -> String {
    let text = String::from_utf8_lossy(messages);
    let lines: Vec<_> = text.trim().lines().collect();
    lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n")
}

/// Whether `condition` comes to hold within `limit`.
pub(super) fn wait_until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > limit {
            return false;
        }
        thread::sleep(PAUSE);
    }
    true
}
