//! Finds the slots that a promotion would lose, and the grants and settings that a server lacks to
//! keep its slots. These checks need no other server's state, so `FAILOVER PREPARE` can run them
//! before a domain is managed.

use std::collections::BTreeSet;

use quorumsql_topology::pgsql_status;
use quorumsql_topology::promotion::{Lack, Remedy, Slot, SlotKind, Slots, UsedSlot};
use quorumsql_topology::status::pgsql::State;
use quorumsql_wire::sql::quote::pgsql_identifier;

use super::{PARAMETERS, SLOT_NAME, SYNC, Settings, read};
use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::lack::{advisory, blocking};
use crate::server::Login;

const STATE: &str = concat!(
    "SELECT in_recovery, session_user AS role",
    pgsql_status!(from)
);

/// Any role may run these statements.
pub(in crate::pgsql) async fn lacks(
    connection: &mut Connection,
    login: &Login,
) -> Result<Vec<Lack>, ExecutorError> {
    let (slots, settings) = read(connection, login, &BTreeSet::new()).await?;
    let state = connection.row(STATE).await?;
    let role = pgsql_identifier(state.text("role"));
    Ok(judge(&slots, &settings, State(&state).is_standby(), &role))
}

/// The remedy is not a `Setting`, which `ctl setup` would put into a script: a limit can invalidate
/// the operator's own slots, so the operator chooses it.
pub(in crate::pgsql) fn no_wal_limit() -> Lack {
    advisory(
        "max_slot_wal_keep_size is -1, so as a standby it keeps no slots for the other members, whose WAL a failover may lose",
        "ALTER SYSTEM SET max_slot_wal_keep_size = '16GB'; SELECT pg_reload_conf() -- or what its disk allows; this limits all slots",
    )
}

fn judge(slots: &Slots, settings: &Settings, is_standby: bool, role: &str) -> Vec<Lack> {
    let mut lacks = Vec::new();
    if slots.used != UsedSlot::None && !slots.may_keep {
        let problem = format!(
            "primary_slot_name is {} and the failover user cannot change it, so it cannot follow a primary that lacks the slot",
            settings.value(SLOT_NAME)
        );
        let remedies = remedies(settings, &[SLOT_NAME], role).into_iter();
        lacks.extend(remedies.map(|remedy| blocking(&problem, remedy)));
    }
    if slots.may_keep && slots.wal_limit.is_none() {
        lacks.push(no_wal_limit());
    }
    let failover: Vec<_> = slots.failover().map(|slot| &*slot.name).collect();
    if !failover.is_empty() {
        let list = failover.join(", ");
        let remedies = remedies(settings, &PARAMETERS, role);
        let problem = format!(
            "the failover user cannot change all parameters for failover slots, so a promotion would lose {list}"
        );
        lacks.extend(
            remedies
                .into_iter()
                .map(|remedy| advisory(&problem, remedy)),
        );
    }
    let permanent = slots.all.iter().filter(|slot| !slot.is_temporary);
    lacks.extend(permanent.filter_map(|slot| {
        if is_standby {
            unused_on_standby(slot)
        } else {
            lost_on_primary(slot, settings.row(SYNC).is_some())
        }
    }));
    lacks
}

/// The remedies that let the executor change these parameters; empty if the executor already can.
fn remedies(settings: &Settings, names: &[&str], role: &str) -> Vec<Remedy> {
    let list = |column, value| {
        let names = names.iter().copied();
        let names: Vec<_> = (names.filter(|name| settings.is(name, column) == value)).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let grant = list("is_granted", false)
        .map(|names| format!("GRANT ALTER SYSTEM ON PARAMETER {names} TO {role}"));
    let restart = list("is_fixed", true)
        .map(|names| format!("restart the server without {names} on its command line"));
    grant
        .map(Remedy::AccountSql)
        .into_iter()
        .chain(restart.map(Remedy::Restart))
        .collect()
}

fn lost_on_primary(slot: &Slot, has_failover_slots: bool) -> Option<Lack> {
    let name = &slot.name;
    let (kind, remedy) = match slot.kind {
        SlotKind::Member(_) | SlotKind::Orphan | SlotKind::Rebuild(_) => return None,
        _ if slot.is_lost => ("invalidated", drop_statement(name)),
        SlotKind::Failover { .. } => return None,
        SlotKind::Physical if slot.is_active => (
            "physical",
            "if a member streams through it, drop it once the cluster has given that member a slot; otherwise create it again after a promotion".into(),
        ),
        SlotKind::Physical => (
            "unused physical",
            format!("{} -- unless its client returns; it keeps WAL", drop_statement(name)),
        ),
        SlotKind::Logical if has_failover_slots => (
            "logical",
            "give it the option failover: ALTER SUBSCRIPTION … SET (failover = true) while the subscription is disabled, or ALTER_REPLICATION_SLOT … (FAILOVER)".into(),
        ),
        SlotKind::Logical => (
            "logical",
            "upgrade to PostgreSQL 17 and give it the option failover, or set up its consumer anew after a promotion".into(),
        ),
    };
    let problem = format!("a promotion would lose the {kind} slot {name}");
    Some(advisory(problem, remedy))
}

/// The lack for an unused slot on a standby. Another failover manager may have left such a slot,
/// which nothing advances any more.
fn unused_on_standby(slot: &Slot) -> Option<Lack> {
    let is_foreign = matches!(slot.kind, SlotKind::Physical | SlotKind::Logical);
    (is_foreign && !slot.is_active && slot.restart.is_some()).then(|| {
        advisory(
            format!("the unused slot {} keeps WAL on this standby", slot.name),
            format!(
                "{} -- unless its client returns",
                drop_statement(&slot.name)
            ),
        )
    })
}

/// The statement that drops a slot. A slot's name has only lower-case letters, digits and
/// underscores, and needs no escaping.
fn drop_statement(name: &str) -> String {
    format!("SELECT pg_drop_replication_slot('{name}')")
}
