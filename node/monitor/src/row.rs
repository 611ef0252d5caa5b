//! Values of a server's answer, by name.

use std::str::FromStr;

use quorumsql_servers::probe::QueryRows;

use super::check::{Failure, Sign};

/// A row of an answer.
#[derive(Clone, Copy)]
pub(super) struct ProbeRow<'a> {
    columns: &'a [String],
    values: &'a [Option<String>],
}

impl<'a> ProbeRow<'a> {
    pub(super) fn all(answer: &'a QueryRows) -> impl Iterator<Item = Self> {
        answer.rows.iter().map(|values| Self {
            columns: &answer.columns,
            values,
        })
    }

    pub(super) fn first(answer: &'a QueryRows) -> Result<Self, Failure> {
        Self::all(answer)
            .next()
            .ok_or_else(|| Failure::new(Sign::Answered, "the answer has no row"))
    }

    /// The value of a column; `None` if the value is NULL or empty, or the column is missing.
    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        let at = self
            .columns
            .iter()
            .position(|column| column.eq_ignore_ascii_case(name))?;
        self.values
            .get(at)?
            .as_deref()
            .filter(|text| !text.is_empty())
    }

    pub(super) fn number<N: FromStr>(self, name: &str) -> Option<N> {
        self.text(name)?.parse().ok()
    }

    /// The value of a switch; `None` if the value is neither on nor off.
    pub(super) fn flag(self, name: &str) -> Option<bool> {
        let text = self.text(name)?;
        let is_any = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        // The last two are values of `read_only` in MariaDB 12.
        let on = is_any(&["1", "t", "ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"]);
        (on || is_any(&["0", "f", "OFF"])).then_some(on)
    }

    /// Reads a value without which the answer is useless.
    pub(super) fn required<T>(
        self,
        name: &str,
        read: fn(Self, &str) -> Option<T>,
    ) -> Result<T, Failure> {
        read(self, name).ok_or_else(|| {
            Failure::new(
                Sign::Answered,
                &format!("the answer has no usable value for {name}"),
            )
        })
    }
}

/// Turns rows of name and value, as SHOW returns them, into one row.
pub(super) fn pivot(pairs: impl IntoIterator<Item = Vec<Option<String>>>) -> QueryRows {
    let pairs = pairs
        .into_iter()
        .filter_map(|pair| <[_; 2]>::try_from(pair).ok());
    let (columns, values) = pairs
        .map(|[name, value]| (name.unwrap_or_default(), value))
        .unzip();
    QueryRows {
        columns,
        rows: vec![values],
    }
}

/// Builds a row from `name=value name=NULL`. Of two equal names, the first counts.
#[cfg(test)]
pub(super) fn scripted(text: &str) -> QueryRows {
    let pairs = text
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='));
    pivot(
        pairs.map(|(name, value)| vec![Some(name.into()), (value != "NULL").then(|| value.into())]),
    )
}
