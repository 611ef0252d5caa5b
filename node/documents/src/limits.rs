//! The size limits of a document or import. Parsers count while reading, so that a refusal comes
//! before the memory is spent.

/// The most rows of all tables together.
pub(crate) const MAX_ROWS: usize = 500_000;
/// The most values of columns and variables together.
const MAX_VALUES: usize = 5_000_000;
/// The most columns of a row, variables of a group, or sections of a file.
const MAX_MEMBERS: usize = 10_000;

/// A limit that a source exceeds.
#[derive(thiserror::Error, Debug)]
pub enum Excess {
    /// Too many rows.
    #[error("more than {MAX_ROWS} rows")]
    Rows,
    /// Too many values.
    #[error("more than {MAX_VALUES} values")]
    Values,
    /// Too many names in one row or group.
    #[error("more than {MAX_MEMBERS} names in one group")]
    Members,
}

/// Counts the rows and values that have been read from one source.
#[derive(Default)]
pub(crate) struct Budget {
    rows: usize,
    values: usize,
}

impl Budget {
    /// Counts `count` more rows.
    pub(crate) fn add_rows(&mut self, count: usize) -> Result<(), Excess> {
        self.rows += count;
        if self.rows > MAX_ROWS {
            return Err(Excess::Rows);
        }
        Ok(())
    }

    /// Counts one more value of a group that already has `earlier` values.
    pub(crate) fn add_value(&mut self, earlier: usize) -> Result<(), Excess> {
        self.values += 1;
        if self.values > MAX_VALUES {
            return Err(Excess::Values);
        }
        if earlier >= MAX_MEMBERS {
            return Err(Excess::Members);
        }
        Ok(())
    }

    /// Counts a whole row of `width` values.
    pub(crate) fn add_row_of(&mut self, width: usize) -> Result<(), Excess> {
        self.add_rows(1)?;
        (0..width).try_for_each(|earlier| self.add_value(earlier))
    }
}
