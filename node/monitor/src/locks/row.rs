//! The values of a list of locks, by column.

use std::str::FromStr;

use quorumsql_servers::probe::QueryRows;

/// A row of an answer.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    columns: &'a [String],
    values: &'a [Option<String>],
}

impl<'a> Row<'a> {
    pub(super) fn all(answer: &'a QueryRows) -> impl Iterator<Item = Self> {
        answer.rows.iter().map(|values| Self {
            columns: &answer.columns,
            values,
        })
    }

    /// `None` if the value is NULL or empty, or the column is missing.
    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        let mut pairs = self.columns.iter().zip(self.values);
        let (_, value) = pairs.find(|(column, _)| column.eq_ignore_ascii_case(name))?;
        value.as_deref().filter(|text| !text.is_empty())
    }

    pub(super) fn number<N: FromStr>(self, name: &str) -> Option<N> {
        self.text(name)?.parse().ok()
    }
}
