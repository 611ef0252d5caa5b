//! Turns the configuration of ProxySQL or PgBouncer into a [`Document`] and a report of what could not be taken as it was
//! (docs/from-proxysql.md, docs/from-pgbouncer.md). Sources are only read, and the cluster is not
//! known here.

mod files;
pub mod pgbouncer;
pub mod proxysql;

use std::fmt;
use std::path::PathBuf;

use quorumsql_raft::tables::Schema;
use serde::Serialize;

use crate::{Document, DocumentError};
pub use files::FileScope;

/// A source in our terms.
#[derive(Debug, Default)]
pub struct Import {
    /// The configuration that was carried over.
    pub document: Document,
    /// What the operator should know about the rest.
    pub findings: Vec<Finding>,
}

/// Something that is not the same here as in the source.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct Finding {
    /// How much it matters.
    pub class: FindingClass,
    /// A table, column, variable or setting.
    pub subject: String,
    /// What differs, in words for the operator.
    pub explanation: String,
}

/// The most serious comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingClass {
    /// Clients will notice a difference unless the operator does something.
    NeedsDecision,
    /// Left out, because quorumsql does not have it.
    NotSupported,
    /// Taken in another form.
    Changed,
    /// Left out, because it is not needed.
    Ignored,
}

/// Why a source cannot be read.
#[derive(thiserror::Error, Debug)]
pub enum ImportError {
    /// A file cannot be read.
    #[error("cannot read {0}: {1}")]
    File(PathBuf, std::io::Error),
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

impl Import {
    /// Whether the operator must accept the report before the document is applied.
    pub fn needs_consent(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.class <= FindingClass::NotSupported)
    }

    /// Leaves out a table or a variable, with its findings; `false` if there is none of that name.
    pub fn skip(&mut self, name: &str) -> bool {
        let reported = self
            .findings
            .extract_if(.., |finding| finding.subject == name)
            .count()
            > 0;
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

    /// Takes a variable if its value is valid here.
    fn set(&mut self, name: &str, value: String) {
        match Schema::newest().check_variable(name, &value) {
            Ok(()) => drop(self.document.variables.insert(name.to_owned(), value)),
            Err(why) => self.report(
                FindingClass::NeedsDecision,
                name,
                format!("left out: {why}"),
            ),
        }
    }

    /// Orders the report. A table without rows is dropped, so that an import never empties one.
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
