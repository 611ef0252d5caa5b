//! Turns the configuration of ProxySQL or PgBouncer into a [`Document`], and reports the settings
//! that could not be imported unchanged (docs/start/from-proxysql.md,
//! docs/start/pool-one-server.md#replace-pgbouncer).
//!
//! This module only reads its sources, and knows nothing of the
//! cluster.

mod files;
pub mod pgbouncer;
mod places;
pub mod proxysql;
pub mod served;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use quorumsql_host::user_file::FileError;
use quorumsql_store::tables::{ModuleDescription, Schema, VariableEffect};
use serde::Serialize;

pub use crate::limits::Excess;
use crate::{Document, DocumentError, spelling};
pub use files::FileScope;
use places::Places;

/// The result of an import.
#[derive(Debug, Default)]
pub struct Import {
    /// The configuration that was carried over.
    pub document: Document,
    /// The report for the operator.
    pub findings: Vec<Finding>,
    /// Mistakes by table. A mistake fails the import unless its table is skipped.
    mistakes: Vec<(String, ImportError)>,
    /// Where each setting and row stands, if the source is a file.
    places: Places,
    /// PgBouncer's settings of its own listeners, which only `run FILE` uses.
    listeners: BTreeMap<String, String>,
    /// Whether the configuration is for the machine of the source.
    is_in_place: bool,
}

/// A difference between the source and the imported configuration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct Finding {
    /// How serious the difference is.
    pub class: FindingClass,
    /// A table, column, variable or setting.
    pub subject: String,
    /// A description of the difference for the operator.
    pub explanation: String,
}

/// The classes of findings, the most serious first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingClass {
    /// Clients will notice a difference unless the operator does something.
    NeedsDecision,
    /// Left out, because quorumsql lacks the feature.
    NotSupported,
    /// Imported in another form.
    Changed,
    /// Left out, because the setting is not needed.
    Ignored,
}

/// Why a source cannot be read.
#[derive(thiserror::Error, Debug)]
pub enum ImportError {
    /// A file cannot be read.
    #[error("cannot read {0}: {1}")]
    File(PathBuf, FileError),
    /// The name of a file to serve does not tell its format.
    #[error(
        "{0}: the name must end in .yaml or .json, in .ini for PgBouncer, or in .cnf for ProxySQL; \
         a node's own file goes after --config"
    )]
    UnknownFormat(PathBuf),
    /// A file to serve has a mistake. The text names the file and the line.
    #[error("{0}")]
    Refused(String),
    /// A file has nothing but comments.
    #[error("{0}: nothing to import: the file has no settings")]
    Empty(PathBuf),
    /// A database or a running ProxySQL exceeds a limit.
    #[error("the source has {0}")]
    TooLarge(Excess),
    /// A file has a mistake.
    #[error("{0}: {1}")]
    Content(PathBuf, DocumentError),
    /// `proxysql.db` cannot be read.
    #[error("cannot read the database: {0}")]
    Database(rusqlite::Error),
    /// `proxysql.db` fails SQLite's check.
    #[error("the database is damaged: {0}")]
    Damaged(String),
    /// The running ProxySQL cannot be queried.
    #[error("cannot read from the admin port: {0}")]
    AdminPort(Box<mysql_async::Error>),
    /// The source lacks ProxySQL's tables.
    #[error(
        "the source has no table mysql_servers: it is not ProxySQL's, or the account is not an admin account"
    )]
    NotProxysql,
    /// No two readings of a running ProxySQL agreed.
    #[error(
        "the configuration changed each time that it was read; stop the tools that change it and try again"
    )]
    Unsteady,
}

impl From<Document> for Import {
    fn from(document: Document) -> Self {
        Self {
            document,
            ..Self::default()
        }
    }
}

impl Import {
    /// Fails with the first mistake in a table that was not skipped.
    pub fn check(&mut self) -> Result<(), ImportError> {
        self.mistakes
            .drain(..)
            .next()
            .map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Keeps only the tables, variables, findings and mistakes that belong to `modules`.
    pub fn restrict(&mut self, modules: &[&ModuleDescription]) {
        let belongs = |section: &str| {
            let variables = section
                .strip_suffix("_variables")
                .map(|prefix| format!("{prefix}-"));
            modules.iter().any(|module| match module.variable_prefix {
                Some(prefix) => variables.as_deref() == Some(prefix),
                None => module.tables.contains(&section),
            })
        };
        self.document.restrict(modules);
        self.findings.retain(|finding| belongs(&finding.subject));
        self.mistakes.retain(|(section, _)| belongs(section));
    }

    /// Whether the operator must accept the report before the document is applied.
    pub fn needs_consent(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.class <= FindingClass::NotSupported)
    }

    /// Leaves out a table or a variable, with its findings. Returns `false` if nothing has that
    /// name.
    pub fn skip(&mut self, name: &str) -> bool {
        let findings = self
            .findings
            .extract_if(.., |finding| finding.subject == name);
        let mistakes = self.mistakes.extract_if(.., |(table, _)| table == name);
        let reported = findings.count() + mistakes.count() > 0;
        self.document.tables.remove(name).is_some()
            || self.document.variables.remove(name).is_some()
            || reported
    }

    fn report(&mut self, class: FindingClass, subject: &str, explanation: impl Into<String>) {
        self.findings.push(Finding {
            class,
            subject: subject.to_owned(),
            explanation: explanation.into(),
        });
    }

    /// Sets a variable, or reports the value if it is invalid in quorumsql.
    fn set(&mut self, name: &str, value: String) {
        let (name, value) = spelling::variable(name.to_owned(), value);
        match Schema::newest().check_variable(&name, &value) {
            Ok(()) => drop(self.document.variables.insert(name, value)),
            Err(why) => {
                let place = self.places.of_name(&name).map(|place| format!("{place}: "));
                let explanation = format!("left out: {}{why}", place.unwrap_or_default());
                // A newer ProxySQL may take more values for a variable that tunes its internals.
                let class = match Schema::newest().variable(&name).map(|known| known.effect) {
                    Some(VariableEffect::Meaningless) => FindingClass::Ignored,
                    _ => FindingClass::NeedsDecision,
                };
                self.report(class, &name, explanation);
            }
        }
    }

    /// Sorts the report. Drops tables without rows, so that an import never empties a table.
    fn finish(mut self) -> Self {
        self.document.tables.retain(|_, rows| !rows.is_empty());
        self.findings.sort();
        self.findings.dedup();
        self
    }
}

impl FindingClass {
    /// The word in the report.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NeedsDecision => "needs decision",
            Self::NotSupported => "not supported",
            Self::Changed => "changed",
            Self::Ignored => "ignored",
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}: {}",
            self.class.as_str(),
            self.subject,
            self.explanation
        )
    }
}

#[cfg(test)]
impl Import {
    /// The document, then class and subject of each finding.
    fn summary(&self) -> String {
        let mut text = crate::yaml::write(&self.document);
        text.extend(
            self.findings
                .iter()
                .map(|finding| format!("{}: {}\n", finding.class.as_str(), finding.subject)),
        );
        text
    }
}
