//! The values of a MySQL client's earlier statements that stored code reads.

/// The functions that code calls before any statement of its own has set their value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EarlierValues {
    /// `ROW_COUNT()`.
    pub row_count: bool,
    /// `FOUND_ROWS()`.
    pub found_rows: bool,
    /// `LAST_INSERT_ID()`.
    pub insert_id: bool,
}

impl EarlierValues {
    /// Adds the values that `other` code reads.
    pub fn join(&mut self, other: Self) {
        self.row_count |= other.row_count;
        self.found_rows |= other.found_rows;
        self.insert_id |= other.insert_id;
    }
}
