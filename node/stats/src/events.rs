//! `stats_*_query_events` and `history_*_query_events`, which `DUMP EVENTSLOG` fills from the data
//! plane's ring.

use std::collections::{HashSet, VecDeque};

use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_observe::logs::{MAX_EVENT_BYTES, QueryEvent};
use rusqlite::types::Value;

use crate::Statistics;
use crate::spelling::spell;
use crate::tables::event_row;

/// The columns that hold clients' values, which some accounts may not read.
pub const LITERAL_COLUMNS: [&str; 3] = ["query", "extra_info", "error"];

/// The most rows that are kept in each `history_*_query_events`.
const MAX_HISTORY_ROWS: usize = 100_000;

/// The protocol of `stats_*_query_events`.
#[must_use]
pub fn protocol_of(table: &str) -> Option<Protocol> {
    match table {
        "stats_mysql_query_events" => Some(Protocol::Mysql),
        "stats_pgsql_query_events" => Some(Protocol::Pgsql),
        _ => None,
    }
}

/// Whether a table, named in lower case, has [`LITERAL_COLUMNS`].
#[must_use]
pub fn has_literals(table: &str) -> bool {
    table.ends_with("sql_query_events")
}

/// Where `DUMP EVENTSLOG` puts the events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DumpTarget {
    /// `stats_*_query_events`.
    Memory,
    /// `history_*_query_events`.
    Disk,
    /// Both tables.
    Both,
}

/// The dumped events of one protocol.
#[derive(Default)]
pub(crate) struct DumpedEvents {
    table: Mutex<EventTable>,
    /// The events that could not be written to disk. The lock is held during a dump, so that dumps
    /// keep their order.
    unsaved: Mutex<Vec<QueryEvent>>,
}

#[derive(Default)]
struct EventTable {
    rows: VecDeque<(i64, QueryEvent)>,
    last_id: i64,
}

impl EventTable {
    fn append(&mut self, events: &[QueryEvent], max_rows: usize) {
        for event in &events[events.len().saturating_sub(max_rows)..] {
            self.last_id += 1;
            self.rows.push_back((self.last_id, event.clone()));
        }
        let mut bytes = 0;
        let fits = |(_, event): &&(i64, QueryEvent)| {
            bytes += event.bytes();
            bytes <= MAX_EVENT_BYTES
        };
        let kept = self
            .rows
            .iter()
            .rev()
            .take(max_rows)
            .take_while(fits)
            .count();
        self.rows.drain(..self.rows.len() - kept);
    }
}

impl Statistics {
    /// `DUMP EVENTSLOG`: empties the ring and returns the number of events. `max_rows` is
    /// `eventslog_table_memory_size`. Blocks.
    ///
    /// # Errors
    /// `stats.db` cannot be written. The events are kept, and the next dump to disk writes them
    /// before taking more.
    pub fn dump_events(
        &self,
        protocol: Protocol,
        target: DumpTarget,
        max_rows: usize,
    ) -> rusqlite::Result<usize> {
        let dumped = &self.events[protocol.index()];
        let mut unsaved = dumped.unsaved.lock();
        let earlier = match target {
            DumpTarget::Memory => 0,
            _ => self.save_events(protocol, &mut unsaved)?,
        };
        let events = self.control.block_on(self.dataplane.take_events(protocol));
        if target != DumpTarget::Disk {
            dumped.table.lock().append(&events, max_rows);
        }
        if target == DumpTarget::Memory {
            return Ok(events.len());
        }
        *unsaved = events;
        Ok(earlier + self.save_events(protocol, &mut unsaved)?)
    }

    /// Removes these rows of `stats_*_query_events`, and returns how many there were.
    pub fn delete_events(&self, protocol: Protocol, ids: &HashSet<i64>) -> usize {
        let rows = &mut self.events[protocol.index()].table.lock().rows;
        let before = rows.len();
        rows.retain(|(id, _)| !ids.contains(id));
        before - rows.len()
    }

    pub(crate) fn event_rows(&self, protocol: Protocol) -> Vec<Vec<Value>> {
        let table = self.events[protocol.index()].table.lock();
        let row = |(id, event): &(i64, QueryEvent)| event_row(Some(*id), event);
        table.rows.iter().map(row).collect()
    }

    /// Writes `events` to the history, and empties the list on success.
    fn save_events(
        &self,
        protocol: Protocol,
        events: &mut Vec<QueryEvent>,
    ) -> rusqlite::Result<usize> {
        if events.is_empty() {
            return Ok(0);
        }
        let table = spell("history_{mysql|pgsql}_query_events", protocol);
        let newest = &events[events.len().saturating_sub(MAX_HISTORY_ROWS)..];
        let rows = newest.iter().map(|event| event_row(None, event));
        self.history.write(0, |batch| {
            batch.events(&table, rows, MAX_HISTORY_ROWS, MAX_EVENT_BYTES)
        })?;
        Ok(std::mem::take(events).len())
    }
}
