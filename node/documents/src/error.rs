//! Why a document cannot be read or applied.

/// An error in a document. The message names the line, table, row or column, but never a secret
/// value.
#[derive(thiserror::Error, Debug)]
pub enum DocumentError {
    /// The text cannot be parsed.
    #[error("line {line}: {problem}")]
    Syntax {
        /// The line, counted from 1.
        line: usize,
        /// The mistake on that line.
        problem: String,
    },
    /// A part has the wrong type.
    #[error("{}: expected {expected}", place(section, *row, member.as_deref()))]
    Shape {
        /// The table or the group of variables.
        section: String,
        /// The position in the table, if the part is in a row.
        row: Option<usize>,
        /// The column or the variable, if the wrong part is a single value.
        member: Option<String>,
        /// The expected type.
        expected: &'static str,
    },
    /// A table or a variable that the cluster does not accept.
    #[error("{problem}")]
    Refused {
        /// The table or the variable.
        name: String,
        /// The mistake. The text includes the name.
        problem: String,
    },
    /// A row cannot be used.
    #[error("{table}, row {number}: {problem}")]
    Row {
        /// The row's table.
        table: &'static str,
        /// The row's position in the table, counted from 1.
        number: usize,
        /// The mistake in the row.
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

    pub(crate) fn refused(name: &str, problem: String) -> Self {
        Self::Refused {
            name: name.to_owned(),
            problem,
        }
    }
}

fn place(section: &str, row: Option<usize>, member: Option<&str>) -> String {
    let row = row.map(|number| format!(", row {number}"));
    let member = member.map(|name| format!(", {name}"));
    format!(
        "{section}{}{}",
        row.unwrap_or_default(),
        member.unwrap_or_default()
    )
}
