//! What a tool returns.

use serde_json::Value;

/// A tool's result.
#[derive(Clone, PartialEq, Debug)]
pub struct Output {
    /// The `structuredContent`: an object.
    pub value: Value,
    /// The text block, if it is not the JSON of `value`: CSV, or DDL.
    pub text: Option<String>,
    /// Others wrote some of the content, so the result is marked as data.
    pub untrusted: bool,
    /// Rows returned, for statistics and the audit.
    pub rows: u64,
    /// A limit has cut the result.
    pub truncated: bool,
}

impl Output {
    /// A result that holds names, comments or values from a database, or text of other agents.
    pub fn data(value: Value) -> Self {
        Self {
            untrusted: true,
            ..Self::own(value)
        }
    }

    /// A result that holds only our own words and numbers, and what an admin has configured.
    pub fn own(value: Value) -> Self {
        Self {
            value,
            text: None,
            untrusted: false,
            rows: 0,
            truncated: false,
        }
    }

    /// Says how many rows the result has, and whether there were more.
    pub fn rows(mut self, rows: usize, truncated: bool) -> Self {
        self.rows = rows as u64;
        self.truncated = truncated;
        self
    }

    /// Sets the text block.
    pub fn text(mut self, text: String) -> Self {
        self.text = Some(text);
        self
    }
}
