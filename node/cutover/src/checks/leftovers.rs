//! Finds the prepared transactions, slots and subscriptions that would stay behind. Pure.

use std::collections::BTreeSet;

use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_wire::sql::quote::pgsql_string;

use super::catalog::{Primary, Slot, Subscription};
use crate::side::NAME;

/// Everything but physical slots. `moved` has the databases that move.
pub(super) fn logical(source: &Primary, target: &Primary, moved: &[String]) -> Vec<Finding> {
    let mut found = [prepared(source), prepared(target)].concat();
    found.extend(subscriptions(source, |_| true));
    found.extend(subscriptions(target, |subscription| {
        subscription.is_enabled
    }));
    // Without the target's subscription, any slot may be the one that the copy needs.
    found.extend(slots(source, |database, slot| {
        (target.slot_name(database)).map_or(!moved.contains(database), |own| own != slot.name)
    }));
    found
}

/// The same for a source that has no target yet.
pub(super) fn before_copy(source: &Primary) -> Vec<Finding> {
    let mut found = prepared(source);
    found.extend(subscriptions(source, |_| true));
    found.extend(slots(source, |_, slot| !slot.is_of_upgrade()));
    found
}

fn prepared(primary: &Primary) -> Vec<Finding> {
    let finding = |(database, name): &(String, String)| {
        let problem = format!("the prepared transaction {name} exists only on this side");
        let name = pgsql_string(name);
        let remedy = format!(
            "let its coordinator finish it, with COMMIT PREPARED {name} or ROLLBACK PREPARED {name}"
        );
        let place = primary.place().within(database);
        place.advise(Cause::Prepared, problem, remedy)
    };
    primary.catalog.prepared.iter().map(finding).collect()
}

fn subscriptions(primary: &Primary, counts: impl Fn(&Subscription) -> bool) -> Vec<Finding> {
    let finding = |subscription: &Subscription| {
        let problem = format!(
            "the subscription {} stays on this side, and can write to it after it is closed",
            subscription.name
        );
        let alternative = "drop it and create it on the target after the cutover";
        let place = primary.place().within(&subscription.database);
        place.loss(Cause::Consumers, problem, alternative)
    };
    (primary.catalog.subscriptions.iter())
        .filter(|subscription| subscription.name != NAME && counts(subscription))
        .map(finding)
        .collect()
}

/// The logical slots that `is_foreign` picks, given their database.
fn slots(source: &Primary, is_foreign: impl Fn(&String, &Slot) -> bool) -> Vec<Finding> {
    let mut found = Vec::new();
    for slot in &source.catalog.slots {
        // A subscription has such a slot while it copies a table.
        let is_copying = slot.name.starts_with("pg_") && slot.name.contains("_sync_");
        if let Some(database) = slot.database.as_ref().filter(|_| !is_copying)
            && is_foreign(database, slot)
        {
            let problem = format!("the logical slot {} stays behind", slot.name);
            let place = source.place().within(database);
            found.push(place.loss(Cause::Consumers, problem, RETIRE));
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
