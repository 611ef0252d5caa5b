//! The images of a row before and after its change.

use std::io;

use mysql_common::binlog::events::{RowsEventData, TableMapEvent};
use mysql_common::binlog::row::BinlogRow;
use mysql_common::binlog::value::BinlogValue;
use quorumsql_ai_sql::key;

use super::layout::{Layout, Parent};

/// The most spellings of one key. Each UUID in a key doubles their number.
const MAX_SPELLINGS: usize = 16;

/// A row with the columns that `binlog_row_image` asks for.
pub(super) struct Image<'a> {
    /// The positions of those columns in the table, ascending.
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
    // Rows without columns take no bytes, so the loop below would never end.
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
    let mut keys = Vec::new();
    for image in [before, after].into_iter().flatten() {
        let mut spellings: Vec<Vec<String>> = vec![Vec::new()];
        for (place, key_type) in &layout.key {
            // A minimal image after an update lacks the columns that have not changed.
            let value = image.get(*place).or_else(|| before?.get(*place));
            let value = value
                .ok_or_else(|| io::Error::other("its rows lack the key; see binlog_row_image"))?;
            let texts = key_type.texts(value);
            let texts =
                texts.ok_or_else(|| io::Error::other("a key is no number, ASCII or UTF-8"))?;
            let longer = spellings
                .iter()
                .flat_map(|start| texts.chunks(1).map(|text| [&start[..], text].concat()));
            spellings = longer.collect();
            if spellings.len() > MAX_SPELLINGS {
                return Err(io::Error::other("its key has more than four UUIDs"));
            }
        }
        keys.extend(spellings.iter().map(|values| key::join(values)));
    }
    Ok(keys)
}

/// Whether the change of a row of `parent` triggers its foreign key's action.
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
