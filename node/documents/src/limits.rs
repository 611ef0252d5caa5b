//! The largest document or import. Parsers count as they go, so that a refusal comes before the
//! memory is spent.

/// Most rows of all tables together.
pub(crate) const MAX_ROWS: usize = 500_000;
/// Most values of columns and variables together.
const MAX_VALUES: usize = 5_000_000;
/// Most columns of a row, variables of a group, or sections of a file.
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

/// What has been read of one source.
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

    /// Counts one more value of a group that has `earlier` ones.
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
