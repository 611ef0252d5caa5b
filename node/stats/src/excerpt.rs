//! A list of rows, cut to the size that one node may send to another.

use serde::{Deserialize, Serialize};

/// The first rows of a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct Excerpt<Row> {
    /// The rows that fit.
    pub rows: Vec<Row>,
    /// The number of rows that did not fit.
    pub omitted: usize,
}

impl<Row: Serialize> Excerpt<Row> {
    /// An excerpt that has all of `rows`.
    pub fn whole(rows: Vec<Row>) -> Self {
        Self { rows, omitted: 0 }
    }

    /// Keeps as many rows as fit into `max_bytes` of JSON.
    #[must_use]
    pub fn cut(mut self, max_bytes: usize) -> Self {
        let mut bytes = 0;
        let fits = |row: &&Row| {
            bytes += serde_json::to_vec(row).map_or(0, |text| text.len() + 1);
            bytes <= max_bytes
        };
        let kept = self.rows.iter().take_while(fits).count();
        self.omitted = self.rows.drain(kept..).len();
        self
    }
}
