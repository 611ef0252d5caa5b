//! Tables for people. A table that is wider than the terminal becomes a record for each row, as
//! with psql's `\x auto`. Piped output is always a table, because scripts read it.

use std::sync::OnceLock;

use quorumsql_host::escape::one_line;

const GAP: &str = "  ";

static TERMINAL_WIDTH: OnceLock<usize> = OnceLock::new();

/// Makes later tables fit standard output, if that is a terminal with a known width.
pub(crate) fn follow_terminal() {
    if let Ok(size) = rustix::termios::tcgetwinsize(std::io::stdout())
        && size.ws_col > 0
    {
        TERMINAL_WIDTH.get_or_init(|| size.ws_col.into());
    }
}

/// Formats a table for standard output.
pub(crate) fn columns(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    Table::new(header, rows).fitted()
}

/// Cells whose line breaks and control characters are escaped.
pub(crate) struct Table {
    header: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Self {
        let escape = |row: Vec<String>| row.iter().map(|cell| one_line(cell).into()).collect();
        Self {
            header: header.iter().map(|name| one_line(name).into()).collect(),
            rows: rows.map(escape).collect(),
        }
    }

    /// Leaves out the last column on a terminal that is too narrow for all.
    pub(crate) fn with_optional_last_column(mut self) -> Self {
        if self.is_too_wide() {
            self.header.pop();
        }
        self
    }

    /// The table, or records if the terminal is too narrow for it.
    pub(crate) fn fitted(&self) -> String {
        if self.is_too_wide() {
            self.records()
        } else {
            self.aligned()
        }
    }

    /// The table, with each column as wide as its widest cell.
    pub(crate) fn aligned(&self) -> String {
        let widths = self.widths();
        let format = |line: &Vec<String>| {
            let cells = line
                .iter()
                .zip(&widths)
                .map(|(cell, width)| pad(cell, *width));
            format!("{}\n", Vec::from_iter(cells).join(GAP).trim_end())
        };
        self.lines().map(format).collect()
    }

    /// A long value stays in one line, which the terminal folds, so that it can be copied whole.
    fn records(&self) -> String {
        if self.rows.is_empty() {
            return "(no rows)\n".into();
        }
        let width = widest(self.header.iter());
        let field = |(name, cell): (&String, &String)| {
            format!("{}\n", (pad(name, width) + GAP + cell).trim_end())
        };
        let record = |row: &Vec<String>| String::from_iter(self.header.iter().zip(row).map(field));
        Vec::from_iter(self.rows.iter().map(record)).join("\n")
    }

    fn is_too_wide(&self) -> bool {
        TERMINAL_WIDTH.get().is_some_and(|terminal| {
            let gaps = GAP.len() * self.header.len().saturating_sub(1);
            self.widths().iter().sum::<usize>() + gaps > *terminal
        })
    }

    fn lines(&self) -> impl Iterator<Item = &Vec<String>> {
        std::iter::once(&self.header).chain(&self.rows)
    }

    fn widths(&self) -> Vec<usize> {
        let width = |column: usize| widest(self.lines().filter_map(|line| line.get(column)));
        (0..self.header.len()).map(width).collect()
    }
}

fn widest<'a>(cells: impl Iterator<Item = &'a String>) -> usize {
    cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
}

/// Pads by hand, because a width in a format string is limited to 65,535.
fn pad(cell: &str, width: usize) -> String {
    cell.to_owned() + &" ".repeat(width - cell.chars().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_stays_in_its_line_at_any_length() {
        let rows = ["a\nb\u{1b}[2J".to_owned(), "x".repeat(70_000)].map(|cell| vec![cell]);
        let text = columns(&["na\rme"], rows.into_iter());
        assert!(text.starts_with("na\\u000dme\na\\nb\\u001b[2J\nxxx"));
        assert_eq!(text.lines().count(), 3);
    }
}
