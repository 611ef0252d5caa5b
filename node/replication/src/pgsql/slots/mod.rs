//! Reads a PostgreSQL server's replication slots and slot settings.

mod changes;
mod requirements;

use std::collections::BTreeSet;

use quorumsql_config::ServerAddress;
use quorumsql_topology::promotion::{Slot, SlotKind, Slots, UsedSlot, rebuild};

pub(super) use self::requirements::{lacks, no_wal_limit};
use super::Pgsql;
use super::settings::{self, is_standby_name, standby_name};
use crate::connection::{Connection, Row};
use crate::error::ExecutorError;
use crate::server::Login;

const SLOT_NAME: &str = "primary_slot_name";
const AWAITED: &str = "synchronized_standby_slots";
const SYNC: &str = "sync_replication_slots";
const FEEDBACK: &str = "hot_standby_feedback";

/// The parameters that failover slots need. Physical slots need only the first.
const PARAMETERS: [&str; 4] = [SLOT_NAME, SYNC, AWAITED, FEEDBACK];

/// The executor's spelling of `on`. `ALTER SYSTEM` stores a value as written, so any leader can
/// tell the executor's settings from an operator's, and resets only the executor's.
const ON: &str = "YES";

/// Lists the slots. `failover` and `synced` are read through JSON, because the columns exist only
/// from version 17 on.
const SLOTS: &str = "SELECT slot_name, slot_type, active, temporary, wal_status, \
    restart_lsn - '0/0' AS restart, xmin IS NOT NULL OR catalog_xmin IS NOT NULL AS has_xmin, \
    (to_jsonb(slot) ->> 'failover')::boolean AS failover, \
    (to_jsonb(slot) ->> 'synced')::boolean AS synced \
    FROM pg_replication_slots AS slot ORDER BY slot_name";

/// Reads the slot settings, which any role may do. A row is missing if the version lacks the
/// parameter.
const SETTINGS: &str = "SELECT name, setting, source = 'command line' AS is_fixed, \
    has_parameter_privilege(name, 'ALTER SYSTEM') AS is_granted FROM pg_settings WHERE name IN (\
    'hot_standby_feedback', 'max_replication_slots', 'max_slot_wal_keep_size', 'primary_conninfo', \
    'primary_slot_name', 'sync_replication_slots', 'synchronized_standby_slots')";

const REDO: &str = "SELECT redo_lsn - '0/0' AS redo FROM pg_control_checkpoint()";

/// The rows of [`SETTINGS`].
struct Settings(Vec<Row>);

impl Settings {
    fn row(&self, name: &str) -> Option<&Row> {
        self.0.iter().find(|row| row.text("name") == name)
    }

    fn value(&self, name: &str) -> &str {
        self.row(name).map_or("", |row| row.text("setting"))
    }

    fn is(&self, name: &str, column: &str) -> bool {
        self.row(name).is_some_and(|row| row.is_on(column))
    }

    fn can_change(&self, name: &str) -> bool {
        self.is(name, "is_granted") && !self.is(name, "is_fixed")
    }
}

impl Pgsql {
    /// Reads the slots. The members' slots are looked up among `known`.
    pub(super) async fn slots(
        &mut self,
        known: &BTreeSet<ServerAddress>,
    ) -> Result<Slots, ExecutorError> {
        let (mut slots, settings) = read(&mut self.connection, &self.login, known).await?;
        if slots.may_keep {
            slots.redo = self.connection.row(REDO).await?.number("redo")?;
        }
        if slots.may_copy && (settings.is(SYNC, "setting") || settings.is(FEEDBACK, "setting")) {
            slots.has_copy_settings = !self.own_copy_settings().await?.is_empty();
        }
        Ok(slots)
    }

    /// The parameters that the executor has turned on for the copying of slots.
    async fn own_copy_settings(&mut self) -> Result<Vec<String>, ExecutorError> {
        let sql = format!(
            "SELECT name FROM unnest('{{{SYNC},{FEEDBACK}}}'::text[]) AS name, \
             pg_read_binary_file('postgresql.auto.conf', 0, 1048576, true) AS file \
             WHERE position(convert_to(name || ' = ''{ON}''', 'UTF8') IN file) > 0"
        );
        let rows = self.connection.rows(&sql).await?;
        Ok(rows.iter().map(|row| row.text("name").into()).collect())
    }
}

/// The part of [`Pgsql::slots`] that needs no privilege.
async fn read(
    connection: &mut Connection,
    login: &Login,
    known: &BTreeSet<ServerAddress>,
) -> Result<(Slots, Settings), ExecutorError> {
    let settings = Settings(connection.rows(SETTINGS).await?);
    let rows = connection.rows(SLOTS).await?;
    let capacity: usize = settings.value("max_replication_slots").parse().unwrap_or(0);
    let megabytes = settings.value("max_slot_wal_keep_size").parse::<u64>();
    let used = match settings.value(SLOT_NAME) {
        "" => UsedSlot::None,
        name if name == standby_name(&login.server.address) => UsedSlot::Own,
        _ => UsedSlot::Other,
    };
    let awaited = settings.value(AWAITED).split_terminator(',');
    let slots = Slots {
        all: rows.iter().map(|row| slot(row, known)).collect(),
        free: capacity.saturating_sub(rows.len()),
        wal_limit: megabytes.ok().map(|megabytes| megabytes << 20),
        may_keep: settings.can_change(SLOT_NAME),
        may_copy: PARAMETERS.iter().all(|name| settings.can_change(name)),
        used,
        awaited: awaited.map(|name| member(name, known)).collect(),
        is_copying: settings.is(SYNC, "setting")
            && settings.is(FEEDBACK, "setting")
            && !settings::lacks_database(settings.value("primary_conninfo")),
        ..Slots::default()
    };
    Ok((slots, settings))
}

/// The member whose slot has this name. A member's slot is named like the standby.
fn member(name: &str, known: &BTreeSet<ServerAddress>) -> Option<ServerAddress> {
    known
        .iter()
        .find(|server| standby_name(server) == name)
        .cloned()
}

fn slot(row: &Row, known: &BTreeSet<ServerAddress>) -> Slot {
    let name = row.text("slot_name");
    let kind = match row.text("slot_type") {
        "physical" if is_standby_name(name) => {
            member(name, known).map_or(SlotKind::Orphan, SlotKind::Member)
        }
        "physical" => rebuild::order_of_slot(name).map_or(SlotKind::Physical, SlotKind::Rebuild),
        _ if row.is_on("failover") => SlotKind::Failover {
            is_synced: row.is_on("synced"),
        },
        _ => SlotKind::Logical,
    };
    Slot {
        name: name.into(),
        kind,
        is_active: row.is_on("active"),
        is_temporary: row.is_on("temporary"),
        is_lost: row.text("wal_status") == "lost",
        has_xmin: row.is_on("has_xmin"),
        restart: row.number("restart").ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_physical_slots_with_a_standbys_name_are_the_executors() {
        let [member, former] = [1, 2].map(|port| ServerAddress {
            host: "db".into(),
            port,
        });
        let known = BTreeSet::from([member.clone()]);
        let kind = |name: &str, kind| {
            let row = Row::from_iter([("slot_name", name), ("slot_type", kind)]);
            slot(&row, &known).kind
        };
        let name = standby_name(&member);
        assert_eq!(kind(&name, "physical"), SlotKind::Member(member));
        assert_eq!(kind(&name, "logical"), SlotKind::Logical);
        assert_eq!(kind(&standby_name(&former), "physical"), SlotKind::Orphan);
        assert_eq!(
            kind(&rebuild::slot_name(7), "physical"),
            SlotKind::Rebuild(7)
        );
        assert_eq!(kind("quorumsql_backup", "physical"), SlotKind::Physical);
    }
}
