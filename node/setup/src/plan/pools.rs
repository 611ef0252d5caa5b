//! Sizes the pools in setup's own rows of `*_servers`, so that they fit the servers.

use quorumsql_documents::Row;

use crate::checks::capacity::{DEFAULT_POOL, Demand, MIN_POOL, size_of_row};
use crate::facts::answer::State;
use crate::facts::group::Group;
use crate::facts::tables::{COMMENT, Tables, row, text};

fn sized_comment(size: u32) -> String {
    format!("{COMMENT}, pool of {size}")
}

/// Whether setup created the row, and the row's size is still setup's choice.
fn is_sized_by_setup(row: &Row) -> bool {
    let comment = text(row, "comment");
    let size = size_of_row(row);
    comment == sized_comment(size) || comment == COMMENT && size == DEFAULT_POOL
}

/// The rows of `*_servers`, with setup's own rows for `group` resized. `states` has one entry for
/// each server.
pub(crate) fn sized_rows(
    tables: Tables<'_>,
    group: &Group,
    states: &[Option<&State>],
    nodes: usize,
) -> Vec<Row> {
    let capacity_of = |state: &Option<&State>| (*state)?.traits.capacity;
    let smallest =
        (states.iter().filter_map(capacity_of)).min_by_key(|capacity| capacity.max_connections);
    let mut rows = tables.rows("servers").to_vec();
    for (server, state) in group.servers.iter().zip(states) {
        // With `--force`, a new server may be down.
        let Some(capacity) = capacity_of(state).or(smallest.filter(|_| server.is_new)) else {
            continue;
        };
        let demand = Demand::new(tables, server, capacity, nodes);
        let size = demand.fitting_size(is_sized_by_setup).unwrap_or(MIN_POOL);
        for row in &mut rows {
            if server.is_row(row) && is_sized_by_setup(row) && size_of_row(row) != size {
                row.insert("max_connections".into(), Some(size.to_string()));
                row.insert("comment".into(), Some(sized_comment(size)));
            }
        }
    }
    rows
}

/// The cells that give a new row the smallest pool among the servers of `group`. If setup has chosen
/// that size, setup will also resize the new row.
pub(crate) fn smallest_pool(tables: Tables<'_>, group: &Group) -> Row {
    let is_member = |row: &&Row| {
        group.has(row, "hostgroup_id") && group.servers.iter().any(|server| server.is_row(row))
    };
    let members = tables.rows("servers").iter().filter(is_member);
    let smallest = members.min_by_key(|row| size_of_row(row));
    let size = smallest.map_or(DEFAULT_POOL, size_of_row);
    let comment = if smallest.is_some_and(is_sized_by_setup) {
        sized_comment(size)
    } else {
        COMMENT.into()
    };
    row([("max_connections", &size), ("comment", &comment)])
}
