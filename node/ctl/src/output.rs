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

/// Writes to standard output. Unlike `print!`, does not panic on a closed pipe.
pub(crate) fn write(text: &str) -> anyhow::Result<()> {
    Ok(io::stdout().write_all(text.as_bytes())?)
}
