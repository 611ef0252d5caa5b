//! Finds the prepared transactions, slots and subscriptions that would stay behind. Pure.

use std::collections::BTreeSet;

use quorumsql_topology::cutover::Cause;
use quorumsql_wire::sql::quote::pgsql_string;

use super::catalog::Primary;
use super::finding::Finding;
use crate::executor::cutover::side::NAME;

/// Everything but physical slots. `moved` has the databases that move.
pub(super) fn logical(source: &Primary, target: &Primary, moved: &[String]) -> Vec<Finding> {
    let mut found = Vec::new();
    for primary in [source, target] {
        for (database, name) in &primary.catalog.prepared {
            let problem = format!("the prepared transaction {name} exists only on this side");
            let name = pgsql_string(name);
            let remedy = format!(
                "let its coordinator finish it, with COMMIT PREPARED {name} or ROLLBACK PREPARED {name}"
            );
            found.push(
                primary
                    .place()
                    .within(database)
                    .advise(Cause::Prepared, problem, remedy),
            );
        }
    }
    let own = source.catalog.subscriptions.iter();
    let others = target
        .catalog
        .subscriptions
        .iter()
        .filter(|one| one.is_enabled);
    for (primary, one) in own
        .map(|one| (source, one))
        .chain(others.map(|one| (target, one)))
    {
        if one.name != NAME {
            let problem = format!(
                "the subscription {} stays on this side, and can write to it after it is closed",
                one.name
            );
            let alternative = "drop it and create it on the target after the cutover";
            found.push(primary.place().within(&one.database).loss(
                Cause::Consumers,
                problem,
                alternative,
            ));
        }
    }
    for slot in &source.catalog.slots {
        // A subscription has such a slot while it copies a table.
        let is_copying = slot.name.starts_with("pg_") && slot.name.contains("_sync_");
        // Without the target's subscription, any slot may be the one that the copy needs.
        if let Some(database) = slot.database.as_ref().filter(|_| !is_copying)
            && target
                .slot_name(database)
                .map_or(!moved.contains(database), |own| own != slot.name)
        {
            let problem = format!("the logical slot {} stays behind", slot.name);
            found.push(
                source
                    .place()
                    .within(database)
                    .loss(Cause::Consumers, problem, RETIRE),
            );
        }
    }
    found
}

/// The physical slots that serve no member. `used` has the members' `primary_slot_name`.
pub(super) fn physical(source: &Primary, used: &BTreeSet<&str>) -> Vec<Finding> {
    let slots = source
        .catalog
        .slots
        .iter()
        .filter(|slot| slot.database.is_none() && !slot.is_managed);
    (slots.map(|slot| slot.name.as_str()))
        .filter(|name| !used.contains(name))
        .map(|name| {
            source.place().loss(
                Cause::Consumers,
                format!("the physical slot {name} stays behind"),
                RETIRE,
            )
        })
        .collect()
}

const RETIRE: &str = "stop its consumer and drop the slot";
