//! The images of a row before and after its change.

use std::io;

use mysql_common::binlog::events::{RowsEventData, TableMapEvent};
use mysql_common::binlog::row::BinlogRow;
use mysql_common::binlog::value::BinlogValue;

use super::layout::{Layout, Parent};

/// A row with the columns that `binlog_row_image` asks for.
pub(super) struct Image<'a> {
    /// Their places in the table, ascending.
    columns: &'a [usize],
    values: BinlogRow,
}

impl Image<'_> {
    fn get(&self, column: usize) -> Option<&BinlogValue<'_>> {
        self.values
            .as_ref(self.columns.binary_search(&column).ok()?)
    }
}

/// An inserted row has no image before, and a deleted one none after.
type Side<'a> = Option<&'a Image<'a>>;

pub(super) fn each_row(
    event: &RowsEventData<'_>,
    map: &TableMapEvent<'_>,
    mut visit: impl FnMut(Side<'_>, Side<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let sides = [event.columns_before_image(), event.columns_after_image()];
    let [old, new]: [Vec<usize>; 2] = sides.map(|bits| {
        bits.map(|bits| bits.iter_ones().collect())
            .unwrap_or_default()
    });
    // Such rows would take no bytes, and never end.
    if old.is_empty() && new.is_empty() {
        return Err(io::Error::other("its rows have no columns"));
    }
    for row in event.rows(map) {
        let (before, after) = row?;
        let image = |columns, values: Option<_>| values.map(|values| Image { columns, values });
        visit(image(&old, before).as_ref(), image(&new, after).as_ref())?;
    }
    Ok(())
}

/// The old and the new key of a row of the table.
pub(super) fn row_keys(
    layout: &Layout,
    before: Side<'_>,
    after: Side<'_>,
) -> io::Result<Vec<String>> {
    let [old, new] = [before, after].map(|image| image?.get(layout.key_column));
    // A minimal image after an update lacks a key that has not changed.
    if before.map_or(new.is_none(), |_| old.is_none()) {
        return Err(io::Error::other(
            "its rows lack the key; see binlog_row_image",
        ));
    }
    let mut keys = Vec::new();
    for value in [old, new].into_iter().flatten() {
        let texts = layout.key_type.texts(value);
        keys.extend(texts.ok_or_else(|| io::Error::other("a key is no number, ASCII or UTF-8"))?);
    }
    Ok(keys)
}

/// Whether the change of a row of `parent` sets off its foreign key's action.
pub(super) fn cascades(parent: &Parent, before: Side<'_>, after: Side<'_>) -> bool {
    match (before, after) {
        (Some(_), None) => parent.on_delete,
        (Some(before), Some(after)) if parent.on_update => {
            let has_changed = |column: &usize| {
                let new = after.get(*column);
                new.is_some() && new != before.get(*column)
            };
            let columns = parent.columns.as_ref();
            columns.is_none_or(|columns| columns.iter().any(has_changed))
        }
        _ => false,
    }
}
