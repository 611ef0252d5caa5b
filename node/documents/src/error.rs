//! Why a document cannot be read or applied.

/// Names places (line, table, row, column), never a secret value.
#[derive(thiserror::Error, Debug)]
pub enum DocumentError {
    #[error("line {line}: {problem}")]
    Syntax { line: usize, problem: String },
    #[error("{place}: expected {expected}")]
    Shape {
        place: String,
        expected: &'static str,
    },
    /// A table or a variable that the cluster does not take; the text names it.
    #[error("{0}")]
    Refused(String),
    #[error("{table}, row {number}: {problem}")]
    Row {
        table: &'static str,
        number: usize,
        problem: String,
    },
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
