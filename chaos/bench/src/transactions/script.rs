//! A work as a script of pgbench, in both forms of statements.

use std::fs;

use clap::ValueEnum;
use tempfile::TempDir;

use crate::generator::{Generator, LOG_PREFIX, Stop};
use crate::load;
use crate::rig::Way;

/// The messages in which statements are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Form {
    /// A Query with literals.
    Text,
    /// Parse, Bind, Describe, Execute and Sync, with parameters of undeclared types, as PQexecParams sends them.
    Unnamed,
}

impl Form {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Unnamed => "unnamed",
        }
    }
}

/// Each run of the script is one transaction. The script takes its kinds of transactions in turn,
/// so that short turns have the same mix.
pub(super) struct Script {
    pub(super) text: String,
    pub(super) unnamed: String,
    /// The variables that each client begins with, as `NAME=VALUE`.
    pub(super) variables: Vec<String>,
}

impl Script {
    /// Starts the clients for a turn of so many `seconds`.
    pub(super) fn start(
        &self,
        way: &Way,
        form: Form,
        clients: usize,
        seconds: f64,
    ) -> anyhow::Result<Generator> {
        let (mode, script) = match form {
            Form::Text => ("simple", &self.text),
            Form::Unnamed => ("extended", &self.unnamed),
        };
        let directory = TempDir::with_prefix("quorumsql-transactions-")?;
        fs::write(directory.path().join("script.sql"), script)?;
        let mut command = load::pgbench(way);
        command
            .current_dir(directory.path())
            .args(["-n", "-M", mode, "--file=script.sql"])
            .args(["--log", "--log-prefix", LOG_PREFIX])
            .arg(format!("--client={clients}"))
            .arg(format!("--jobs={}", clients.min(2)))
            .arg(load::time_limit(seconds));
        for variable in &self.variables {
            command.args(["--define", variable]);
        }
        let mut generator = Generator::spawn(&mut command, Stop::Alarm, directory)?;
        // Transactions would take long to fill the buffer of pgbench's log.
        generator.wait_for_log(0)?;
        Ok(generator)
    }
}
