//! Why a document cannot be read or applied.

/// Names places (line, table, row, column), never a secret value.
#[derive(thiserror::Error, Debug)]
pub enum DocumentError {
    /// The text cannot be parsed.
    #[error("line {line}: {problem}")]
    Syntax {
        /// The line, counted from 1.
        line: usize,
        /// What is wrong there.
        problem: String,
    },
    /// A part has the wrong type.
    #[error("{place}: expected {expected}")]
    Shape {
        /// The part.
        place: String,
        /// What it must be.
        expected: &'static str,
    },
    /// A table or a variable that the cluster does not take; the text names it.
    #[error("{0}")]
    Refused(String),
    /// A row cannot be used.
    #[error("{table}, row {number}: {problem}")]
    Row {
        /// Its table.
        table: &'static str,
        /// Its position in the table.
        number: usize,
        /// What is wrong with it.
        problem: String,
    },
    /// The stored rows cannot be read.
    #[error("cannot read the configuration: {0}")]
    Sqlite(#[from] rusqlite::Error),
}

impl DocumentError {
    pub(crate) fn syntax(line: usize, problem: impl Into<String>) -> Self {
        Self::Syntax {
            line,
            problem: problem.into(),
        }
    }

    pub(super) fn shape(place: &str, expected: &'static str) -> Self {
        Self::Shape {
            place: place.to_owned(),
            expected,
        }
    }
}
