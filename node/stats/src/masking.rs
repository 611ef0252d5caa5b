//! Hides clients' values, in events and in the servers' error texts, from stats accounts.
//!
//! A statement's error shows only its code, because `RAISE` and `SIGNAL` put any data into the text.

use rusqlite::types::Value;

use crate::events::{LITERAL_COLUMNS, has_literals};
use crate::tables::StatsTable;
use crate::views::View;

/// The quotation marks of the servers' translations.
const QUOTES: [char; 10] = ['\'', '"', '`', '«', '»', '„', '“', '”', '「', '」'];
/// A text of this many bytes may have been cut inside a value, by the server or by the node.
const MAYBE_CUT: usize = 500;

/// A column of texts that can hold clients' values.
#[derive(Clone, Copy, Debug)]
pub struct MaskedColumn {
    /// The column's name.
    pub name: &'static str,
    /// Returns the part of a text that a stats account may read.
    pub mask: fn(&str) -> String,
}

const ERROR_TEXT: MaskedColumn = MaskedColumn {
    name: "last_error",
    mask: |_| "***".into(),
};
const MIRROR_PROBLEM: MaskedColumn = MaskedColumn {
    name: "last_problem",
    mask: mask_mirrored,
};
const SOURCE_ERROR: MaskedColumn = MaskedColumn {
    name: "last_error",
    mask: mask_quoted,
};
const CALL_ARGUMENTS: MaskedColumn = MaskedColumn {
    name: "args",
    mask: |_| String::new(),
};

impl View {
    /// The column that a stats account must not read whole, as in the view's table.
    #[must_use]
    pub const fn masked_column(self) -> Option<MaskedColumn> {
        match self {
            Self::Errors => Some(ERROR_TEXT),
            Self::Sources => Some(SOURCE_ERROR),
            Self::McpCalls => Some(CALL_ARGUMENTS),
            _ => None,
        }
    }
}

impl StatsTable {
    /// Masks the values in `rows` that a stats account must not read.
    pub fn mask(&self, rows: &mut [Vec<Value>]) {
        let position = |name: &str| {
            let mut columns = self.columns.split(" , ");
            columns.position(|column| column.split(' ').next() == Some(name))
        };
        if has_literals(&self.name) {
            for at in LITERAL_COLUMNS.into_iter().filter_map(position) {
                rows.iter_mut().for_each(|row| row[at] = Value::Null);
            }
        }
        let column = match self.name.trim_end_matches("_reset") {
            "stats_mysql_errors" | "stats_pgsql_errors" => ERROR_TEXT,
            "stats_mysql_mirror" | "stats_pgsql_mirror" => MIRROR_PROBLEM,
            "stats_rag_sources" => SOURCE_ERROR,
            "stats_mcp_audit" => CALL_ARGUMENTS,
            _ => return,
        };
        let at = position(column.name);
        for row in rows {
            if let Some(Value::Text(text)) = at.and_then(|at| row.get_mut(at)) {
                *text = (column.mask)(text);
            }
        }
    }
}

/// Masks everything after the first `error CODE:` in a comparison of two answers.
fn mask_mirrored(text: &str) -> String {
    let start = text.find("error ");
    match start.and_then(|start| Some(start + text[start..].find(':')?)) {
        Some(end) => format!("{}: ***", &text[..end]),
        None => mask_quoted(text),
    }
}

/// Masks everything from the first quotation mark to the last. Servers do not escape the marks
/// inside a value, so no text between two values is known to be the server's own.
pub(crate) fn mask_quoted(text: &str) -> String {
    let is_letter = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_alphabetic);
    let is_apostrophe =
        |at: usize, mark: &str| mark == "'" && at > 0 && is_letter(at - 1) && is_letter(at + 1);
    let mut marks = text
        .match_indices(QUOTES)
        .filter(|(at, mark)| !is_apostrophe(*at, mark));
    let Some((first, mark)) = marks.next() else {
        return text.to_owned();
    };
    let last = marks.next_back().filter(|_| text.len() < MAYBE_CUT);
    let end = last.map_or(mark, |(at, _)| &text[at..]);
    format!("{}{mark}***{end}", &text[..first])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirrored_error_keeps_only_its_code() {
        let text = "original: 1 rows, 0 affected; copy: error 1644: balance 77 is too low";
        let masked = "original: 1 rows, 0 affected; copy: error 1644: ***";
        assert_eq!(mask_mirrored(text), masked);
    }

    #[test]
    fn no_part_of_a_quoted_value_is_left() {
        let cut = format!("invalid input syntax: \"a\" {}", "hunter2 ".repeat(70));
        for (text, expected) in [
            (
                "Duplicate entry 'a' hunter2 'b' for key 'PRIMARY'",
                "Duplicate entry '***'",
            ),
            (
                "Table 'shop.it's' doesn't exist",
                "Table '***' doesn't exist",
            ),
            (
                "error near 'hunter2' at line 1",
                "error near '***' at line 1",
            ),
            (
                "ungültige Eingabesyntax: »hunter2«",
                "ungültige Eingabesyntax: »***«",
            ),
            ("unterminated 'hunter2", "unterminated '***'"),
            (&cut, "invalid input syntax: \"***\""),
            ("Can't lock", "Can't lock"),
        ] {
            assert_eq!(mask_quoted(text), expected);
        }
    }
}
