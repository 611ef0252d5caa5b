//! The slot on a PostgreSQL writer that keeps the WAL from before a copy until the copy streams.
//!
//! `pg_basebackup` streams through the slot, and so moves the slot forward. The slot must outlast
//! the step and the service, so it cannot be temporary. The executor drops the slot if this host
//! does not, and at the bound for all unused slots.

use anyhow::{Context as _, ensure};
use quorumsql_topology::promotion::rebuild::slot_name;

use crate::programs::Programs;
use crate::source::Source;

pub(super) struct Slot<'a> {
    /// Has only letters, digits and underscores, so it needs no escaping.
    pub(super) name: String,
    programs: &'a Programs,
    source: &'a Source<'a>,
}

impl<'a> Slot<'a> {
    pub(super) fn new(order_id: u64, programs: &'a Programs, source: &'a Source<'a>) -> Self {
        Self {
            name: slot_name(order_id),
            programs,
            source,
        }
    }

    pub(super) fn require_room(&self) -> anyhow::Result<()> {
        let has_room = self.query(&format!(
            "SELECT count(*) < current_setting('max_replication_slots')::int \
             FROM pg_replication_slots WHERE slot_name <> '{}'",
            self.name
        ))?;
        ensure!(
            has_room.trim() == "t",
            "the primary has no free replication slot for the copy. To do: drop an unused slot there, or raise max_replication_slots"
        );
        Ok(())
    }

    /// Creates the slot at the writer's present position, in the place of an earlier attempt's slot.
    pub(super) fn create(&self) -> anyhow::Result<()> {
        // A new slot begins at the last checkpoint (`ReplicationSlotReserveWal`), which on a busy
        // writer may already lie beyond the bound. A backup begins with a checkpoint of its own.
        let sql = format!(
            "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) \
             FROM pg_create_physical_replication_slot('{}', true)",
            self.name
        );
        let created = self.remove().and_then(|()| self.query(&sql));
        created.context("cannot create a slot for the copy's WAL")?;
        Ok(())
    }

    /// Drops the slot, if it exists.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        let own_row = format!(
            "FROM pg_replication_slots WHERE slot_name = '{}'",
            self.name
        );
        // The sender of a broken connection holds the slot for up to `wal_sender_timeout`.
        self.query(&format!(
            "SELECT pg_terminate_backend(active_pid, 5000) {own_row} AND active; \
             SELECT pg_drop_replication_slot(slot_name) {own_row}"
        ))?;
        Ok(())
    }

    fn query(&self, sql: &str) -> anyhow::Result<String> {
        self.programs.query(&self.source.conninfo(), sql)
    }
}
