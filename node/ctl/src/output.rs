//! The option `-o`: prints answers as text or as JSON.

use std::io::{self, Write as _};

use clap::ValueEnum;
use serde::Serialize;

use crate::line;

/// How a command prints its answer. Warnings go to standard error in either.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Format {
    /// For people.
    #[default]
    Text,
    /// One line of JSON for each answer.
    Json,
}

impl Format {
    /// Prints `answer` as JSON, or formatted by `text`.
    pub fn print<T: Serialize>(
        self,
        answer: &T,
        text: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        write(&match self {
            Self::Text => text(answer),
            Self::Json => line(&serde_json::to_string(answer)?),
        })
    }
}

/// The reader of standard output, such as `head`, has gone.
#[derive(thiserror::Error, Debug)]
#[error("standard output is closed")]
pub struct ClosedPipe;

impl ClosedPipe {
    /// The status that a shell reports for a program that SIGPIPE has ended. It is not 0, because
    /// the command may have stopped before its work.
    pub const EXIT_CODE: u8 = 141;
}

/// Writes to standard output. Fails with [`ClosedPipe`] where `print!` would panic.
pub fn write(text: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(ClosedPipe.into()),
        written => Ok(written?),
    }
}
