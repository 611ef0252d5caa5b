//! `quorumsql rebuild-step`: one step of a rebuild, which the service runs as the server's owner.
//! The owner controls the links in a data directory, so root must not follow them.
//!
//! The job is the first line of the standard input. When that input closes, as at the service's
//! death, the process kills its own group. Every step can be repeated after that.

mod catch_up;
mod clone;
pub(super) mod donor;
pub(super) mod example;
mod lock;
mod mysql;
pub(super) mod options;
mod pgsql;
pub(super) mod places;
mod scratch;
mod slot;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, thread};

use anyhow::{Context as _, ensure};
use quorumsql_config::ServerAddress;
use quorumsql_host::own_file;
use rustix::process::{Signal, getpid, kill_process_group};
use serde::{Deserialize, Serialize};

pub(super) use self::catch_up::CatchUp;
use self::lock::StepLock;
use self::places::Plan;
use self::slot::Slot;
use super::files;
use super::programs::Programs;
use super::source::{self, Source};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Checks the source, and makes the plan. The server may run.
    Survey,
    /// Tries MySQL's clone with a scratch instance, or the example for MariaDB. The server may run.
    Trial,
    /// Only ends the programs of an earlier step, as every step does first.
    EndPrograms,
    SetAside,
    Copy,
    /// Compares a running PostgreSQL copy with the source.
    InspectCopy,
    /// Drops the slot that keeps a PostgreSQL source's WAL for the copy.
    DropSlot,
    /// Removes an incomplete copy.
    Wipe,
    PutBack,
    /// Deletes the old data, but not the saved configuration files.
    Discard,
    /// Deletes the saved configuration files.
    Tidy,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) step: Step,
    /// The id of the order.
    pub(super) id: u64,
    pub(super) plan: Plan,
    /// The address of the server that is rebuilt.
    pub(super) server: String,
    pub(super) source: String,
    pub(super) data_dir: PathBuf,
    /// The owner's part of the service's state directory.
    pub(super) work: PathBuf,
    pub(super) engine: Engine,
    /// The host's replacement for the built-in copy.
    pub(super) command: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Engine {
    /// The password is in `PGPASSWORD`.
    Postgres {
        bindir: PathBuf,
        user: String,
        options: String,
    },
    /// MySQL and MariaDB. `program` is the server with its options.
    Mysql {
        program: Vec<String>,
        binlog_index: PathBuf,
        account: Option<CloneAccount>,
    },
}

/// The account on the donor of a clone.
#[derive(Serialize, Deserialize)]
pub(super) struct CloneAccount {
    pub(super) user: String,
    pub(super) password: String,
    pub(super) ca: Option<PathBuf>,
}

/// The standard output of a step.
pub(super) type Answer = Result<Output, String>;

/// The findings of a step.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Output {
    /// From [`Step::Survey`]; empty otherwise.
    pub(super) plan: Plan,
    /// From [`Step::InspectCopy`].
    pub(super) catch_up: Option<CatchUp>,
}

/// Runs `quorumsql rebuild-step`.
pub fn run() -> anyhow::Result<()> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let job: Job = serde_json::from_str(&line)
        .ok()
        .context("only rejoin-service runs this command")?;
    thread::spawn(|| {
        let _any_end_counts = io::copy(&mut io::stdin(), &mut io::sink());
        kill_process_group(getpid(), Signal::KILL)
    });
    let outcome = StepLock::take(&job.work).and_then(|lock| {
        let output = job.perform()?;
        lock.release()?;
        Ok(output)
    });
    let answer: Answer = outcome.map_err(|error| format!("{error:#}"));
    writeln!(io::stdout(), "{}", serde_json::to_string(&answer)?)?;
    Ok(kill_process_group(getpid(), Signal::KILL)?)
}

impl Job {
    fn perform(&self) -> anyhow::Result<Output> {
        let plan = &self.plan;
        let mut output = Output::default();
        match self.step {
            Step::Survey => output.plan = self.survey()?,
            Step::Trial => self.try_copy()?,
            Step::EndPrograms => {}
            Step::SetAside => plan.set_aside(&self.saved_files())?,
            Step::Copy => self.copy()?,
            Step::InspectCopy => output.catch_up = self.inspect_copy()?,
            Step::DropSlot => self.drop_slot()?,
            Step::Wipe => plan.wipe()?,
            Step::PutBack => plan.put_back(&self.saved_files())?,
            Step::Discard => plan.discard()?,
            Step::Tidy => files::remove(&self.saved_files())?,
        }
        Ok(output)
    }

    fn survey(&self) -> anyhow::Result<Plan> {
        let address = self.source()?;
        let plan = match &self.engine {
            Engine::Postgres {
                bindir,
                user,
                options,
            } => {
                pgsql::Server::new(self, bindir, Source::new(&address, user, options))?.survey()?
            }
            Engine::Mysql {
                program,
                binlog_index,
                account,
            } => mysql::Server::new(self, program)?.survey(binlog_index, account.as_ref())?,
        };
        plan.require_separate(&self.work.canonicalize()?)?;
        let mounts = own_file::read(Path::new("/proc/self/mounts"))?;
        plan.require_no_inner_mount(&String::from_utf8_lossy(&mounts))?;
        Ok(plan)
    }

    fn try_copy(&self) -> anyhow::Result<()> {
        if let Some(words) = &self.command
            && example::is_run_by(words)
        {
            // This process is the owner's already.
            return example::try_out(words, &self.source()?, |program| Command::new(program));
        }
        match &self.engine {
            Engine::Mysql {
                program,
                account: Some(account),
                ..
            } => mysql::Server::new(self, program)?.try_clone(account),
            // The survey has tried PostgreSQL's replication, and a host's own command cannot be tried.
            Engine::Mysql { .. } | Engine::Postgres { .. } => Ok(()),
        }
    }

    fn copy(&self) -> anyhow::Result<()> {
        let address = self.source()?;
        match &self.engine {
            Engine::Postgres {
                bindir,
                user,
                options,
            } => pgsql::Server::new(self, bindir, Source::new(&address, user, options))?.copy()?,
            Engine::Mysql {
                program, account, ..
            } => mysql::Server::new(self, program)?.copy(account.as_ref())?,
        }
        self.plan.flush()
    }

    fn inspect_copy(&self) -> anyhow::Result<Option<CatchUp>> {
        let Engine::Postgres {
            bindir,
            user,
            options,
        } = &self.engine
        else {
            return Ok(None);
        };
        let writer = self.source()?;
        let server = source::parse_address(&self.server).map_err(anyhow::Error::msg)?;
        let catch_up = catch_up::inspect(
            &Programs::new(bindir)?,
            &Source::new(&writer, user, options),
            &Source::new(&server, user, options),
            &self.data_dir,
        );
        catch_up.map(Some)
    }

    fn drop_slot(&self) -> anyhow::Result<()> {
        let Engine::Postgres {
            bindir,
            user,
            options,
        } = &self.engine
        else {
            return Ok(());
        };
        let writer = self.source()?;
        let source = Source::new(&writer, user, options);
        Slot::new(self.id, &Programs::new(bindir)?, &source).remove()
    }

    /// The writer. Its name is the only text from the cluster, and no shell or program can take a
    /// name that passes here for anything else.
    fn source(&self) -> anyhow::Result<ServerAddress> {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-:".contains(it);
        let is_name = self.source.chars().all(is_plain) && !self.source.starts_with('-');
        let address = source::parse_address(&self.source).ok().filter(|_| is_name);
        address.with_context(|| format!("the primary {:?} is no HOST:PORT", self.source))
    }

    /// The directory for the server's configuration files, keys and logs.
    fn saved_files(&self) -> PathBuf {
        self.work.join(format!("rebuild-{}", self.id))
    }

    /// Runs the host's command. Its output may hold secrets, so only the service's log gets it.
    fn run_command(&self) -> anyhow::Result<()> {
        let words = self.command.as_deref().unwrap_or_default();
        let (program, arguments) = words.split_first().context("[rebuild] has no `command`")?;
        let mut command = Command::new(program);
        let source = self.source()?;
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(io::stderr());
        command.envs(env::home_dir().map(|home| ("HOME", home)));
        command.env("QUORUMSQL_SOURCE_HOST", &*source.host);
        command.env("QUORUMSQL_SOURCE_PORT", source.port.to_string());
        command.env("QUORUMSQL_DATA_DIR", &self.data_dir);
        let status = command
            .status()
            .with_context(|| format!("cannot run {program}"))?;
        ensure!(
            status.success(),
            "the host's command has failed with {status}; see the agent's log"
        );
        Ok(())
    }
}
