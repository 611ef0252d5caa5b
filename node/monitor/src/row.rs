//! The rows and values that a check cannot do without.

use quorumsql_servers::probe::QueryRows;
use quorumsql_topology::status::TextRow;

use super::check::{Failure, Sign};

pub(super) fn first_row(answer: &QueryRows) -> Result<TextRow<'_>, Failure> {
    (answer.named().next()).ok_or_else(|| Failure::new(Sign::Answered, "the answer has no row"))
}

/// Reads a value without which the answer is useless.
pub(super) fn required<'a, T>(
    row: TextRow<'a>,
    name: &str,
    read: fn(TextRow<'a>, &str) -> Option<T>,
) -> Result<T, Failure> {
    read(row, name).ok_or_else(|| {
        Failure::new(
            Sign::Answered,
            &format!("the answer has no usable value for {name}"),
        )
    })
}

/// Builds a row from `name=value name=NULL`. Of two equal names, the first counts.
#[cfg(test)]
pub(super) fn scripted(text: &str) -> QueryRows {
    let pairs = text
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='));
    QueryRows::pivot(
        pairs.map(|(name, value)| vec![Some(name.into()), (value != "NULL").then(|| value.into())]),
    )
}
