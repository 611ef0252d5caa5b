//! Where the sections, rows and variables of a document stand in its file.

use std::collections::HashMap;

use crate::DocumentError;

/// Line numbers, which the parsers note for errors that are found later.
#[derive(Debug, Default)]
pub struct Lines {
    /// Of sections and variables, by their names in lower case.
    names: HashMap<String, usize>,
    /// Of the rows of each section.
    rows: HashMap<String, Vec<usize>>,
    /// The section that is being read.
    section: String,
}

impl Lines {
    /// Notes a name: a section's at `depth` 0, a variable's at 1.
    pub(crate) fn note_name(&mut self, depth: usize, name: &str, line: usize) {
        if depth == 0 {
            self.section = name.to_ascii_lowercase();
            self.names.insert(self.section.clone(), line);
        } else if let (1, Some(prefix)) = (depth, self.section.strip_suffix("_variables")) {
            let name = format!("{prefix}-{name}").to_ascii_lowercase();
            self.names.insert(name, line);
        }
    }

    /// Notes the next row of the section that is being read.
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

    /// Puts the line in front of an error that names a row, a table or a variable.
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
