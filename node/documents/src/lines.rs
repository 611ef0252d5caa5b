//! The line numbers of a document's sections, rows and variables.

use std::collections::HashMap;

use crate::DocumentError;

/// Line numbers, which the parsers record for errors that are found later.
#[derive(Debug, Default)]
pub struct Lines {
    /// The lines of sections and variables, by lower-case name.
    names: HashMap<String, usize>,
    /// The lines of the rows of each section.
    rows: HashMap<String, Vec<usize>>,
    /// The section that is being read.
    section: String,
}

impl Lines {
    /// Records the line of a section at `depth` 0, or of a variable at `depth` 1.
    pub(crate) fn note_name(&mut self, depth: usize, name: &str, line: usize) {
        if depth == 0 {
            self.section = name.to_ascii_lowercase();
            self.names.insert(self.section.clone(), line);
        } else if let (1, Some(prefix)) = (depth, self.section.strip_suffix("_variables")) {
            let name = format!("{prefix}-{name}").to_ascii_lowercase();
            self.names.insert(name, line);
        }
    }

    /// Records the line of the current section's next row.
    pub(crate) fn note_row(&mut self, line: usize) {
        let rows = self.rows.entry(self.section.clone()).or_default();
        rows.push(line);
    }

    /// The line of a section or a variable.
    pub(crate) fn of_name(&self, name: &str) -> Option<usize> {
        self.names.get(&name.to_ascii_lowercase()).copied()
    }

    /// The line on which a row, counted from 1, begins.
    pub(crate) fn of_row(&self, section: &str, number: usize) -> Option<usize> {
        self.rows.get(section)?.get(number - 1).copied()
    }

    /// Adds the line number to an error that names a row, a table or a variable.
    pub fn locate(&self, error: DocumentError) -> DocumentError {
        let line = match &error {
            DocumentError::Shape {
                section,
                row: Some(number),
                ..
            } => self.of_row(section, *number),
            DocumentError::Shape { section: name, .. } | DocumentError::Refused { name, .. } => {
                self.of_name(name)
            }
            DocumentError::Row { table, number, .. } => self.of_row(table, *number),
            DocumentError::Syntax { .. } | DocumentError::Sqlite(_) => None,
        };
        match line {
            Some(line) => DocumentError::syntax(line, error.to_string()),
            None => error,
        }
    }
}
