//! Judges the settings, grants, subscriptions and slots of both primaries. Pure.

use quorumsql_topology::cutover::Cause::{Schema, Settings, Setup};
use quorumsql_topology::cutover::Finding;
use quorumsql_wire::sql::quote::{pgsql_identifier as identifier, pgsql_string};

use super::catalog::{Primary, Subscription};
use super::finding::Place;
use super::serving::{LIMIT_SQL, as_remedy};
use crate::side::NAME;

/// Begins a remedy that grants something to `mover`, while that role does not exist.
pub(super) const AFTER_MOVER: &str =
    "the upgrade's scripts do this; by hand, create the role mover and run: ";

/// The role that the upgrade's first step grants.
const SIGNAL_ROLE: &str = "pg_signal_backend";

/// Refuses versions in which a database's connection limit also stops WAL senders. The fence would
/// shut out replication and the executor there.
pub(super) fn version(place: Place<'_>, number: u32) -> Option<Finding> {
    let major = number / 10_000;
    let minor = number % 10_000;
    matches!(
        (major, minor),
        (..15, _) | (15, ..11) | (16, ..7) | (17, ..3)
    )
    .then(|| {
        let problem = format!("PostgreSQL {major}.{minor} is too old for a cutover");
        place.advise(Setup, problem, "update it to at least 15.11, 16.7 or 17.3")
    })
}

/// The requirements that are the same for both primaries.
pub(super) fn server(primary: &Primary) -> Vec<Finding> {
    let mut found = settings(primary);
    let missing = primary.catalog.missing_roles.iter();
    found.extend(
        missing
            .filter(|role| *role == SIGNAL_ROLE)
            .map(|role| missing_role(primary, role)),
    );
    found
}

/// The requirements that must be met before the upgrade's first step.
pub(super) fn settings(primary: &Primary) -> Vec<Finding> {
    let place = primary.place();
    let catalog = &primary.catalog;
    let mut found = Vec::new();
    let executor = identifier(&catalog.executor);
    if catalog.wal_level != "logical" {
        let problem = format!(
            "wal_level is {}, so the other side cannot follow it",
            catalog.wal_level
        );
        found.push(with_restart(place, problem, "wal_level = logical"));
    }
    if catalog.is_read_only {
        let problem = "default_transaction_read_only is on, so it cannot be the primary";
        let sql = "ALTER SYSTEM SET default_transaction_read_only = off; SELECT pg_reload_conf()";
        found.push(place.mend(Setup, problem, sql));
    }
    if !catalog.may_replicate {
        let problem = format!("the role {executor} may not replicate");
        found.push(place.mend(Setup, problem, format!("ALTER ROLE {executor} REPLICATION")));
    }
    let missing = catalog.missing_roles.iter();
    found.extend(
        missing
            .filter(|role| *role != SIGNAL_ROLE)
            .map(|role| missing_role(primary, role)),
    );
    found
}

fn missing_role(primary: &Primary, role: &str) -> Finding {
    let executor = identifier(&primary.catalog.executor);
    let problem = format!("the role {executor} lacks the privileges of {role}");
    (primary.place()).mend(Setup, problem, format!("GRANT {role} TO {executor}"))
}

/// The room that the steps and the way back need for the databases `moved`.
pub(super) fn capacity(source: &Primary, target: &Primary, moved: &[String]) -> Vec<Finding> {
    let count = moved.len();
    let new_slots = moved
        .iter()
        .filter(|name| target.slot_for(source, name).is_none());
    let needs = [
        // The executor stays in each moved database, and visits the others in turn.
        lack(
            source,
            "max_wal_senders",
            source.catalog.senders + count + 1,
        ),
        lack(
            target,
            "max_wal_senders",
            target.catalog.senders + 2 * count,
        ),
        lack(
            target,
            "max_replication_slots",
            target.catalog.slots.len() + new_slots.count(),
        ),
    ];
    let mut found = Vec::from_iter(needs.into_iter().flatten());
    found.extend(room_to_follow(source, count));
    found
}

/// The room that a source without a target will need for the databases `moved`.
pub(super) fn room(source: &Primary, moved: &[String]) -> Vec<Finding> {
    let count = moved.len();
    let slots = &source.catalog.slots;
    let other_slots = slots.iter().filter(|slot| !slot.is_of_upgrade());
    let streaming = slots
        .iter()
        .filter(|slot| slot.is_of_upgrade() && slot.is_active);
    let other_senders = source.catalog.senders.saturating_sub(streaming.count());
    // Each database has the subscriber's sender and the executor's, which visits one more.
    let senders = other_senders + 2 * count + 1;
    let needs = [
        lack(source, "max_wal_senders", senders),
        // `pg_basebackup` makes a temporary slot.
        lack(
            source,
            "max_replication_slots",
            other_slots.count() + count + 1,
        ),
    ];
    let mut found = Vec::from_iter(needs.into_iter().flatten());
    found.extend(room_to_follow(source, count));
    found
}

/// The room for `count` subscriptions on the way back.
fn room_to_follow(source: &Primary, count: usize) -> impl Iterator<Item = Finding> {
    let others =
        (source.catalog.subscriptions.iter()).filter(|subscription| subscription.name != NAME);
    let workers = count
        + others
            .clone()
            .filter(|subscription| subscription.is_enabled)
            .count();
    let origins = Some("max_active_replication_origins")
        .filter(|name| source.catalog.maxima.contains_key(*name))
        .unwrap_or("max_replication_slots");
    let needs = [
        lack(source, origins, count + others.count()),
        lack(source, "max_logical_replication_workers", workers),
        // One process launches the workers.
        lack(source, "max_worker_processes", workers + 1),
    ];
    needs.into_iter().flatten()
}

fn lack(primary: &Primary, setting: &str, needed: usize) -> Option<Finding> {
    let value = (primary.catalog.maxima.get(setting)).filter(|value| **value < needed)?;
    let problem = format!("{setting} is {value}, but the cutover and the way back need {needed}");
    Some(with_restart(
        primary.place(),
        problem,
        &format!("{setting} = {needed}"),
    ))
}

fn with_restart(place: Place<'_>, problem: String, setting: &str) -> Finding {
    let remedy = format!(
        "ALTER SYSTEM SET {setting} /* with a restart, first on its standbys and then on {} */",
        place.server
    );
    place.advise(Setup, problem, remedy)
}

/// The requirements for moving the database `name`, which exists on both sides.
pub(super) fn database(source: &Primary, target: &Primary, name: &str) -> Vec<Finding> {
    let mut found = Vec::from_iter(forward(source, target, name));
    found.extend(reverse(source, target, name));
    let [old, new] = [source, target].map(|primary| &primary.catalog.databases[name]);
    for (primary, database) in [(source, old), (target, new)] {
        let place = primary.place().within(name);
        if !database.may_alter {
            found.push(may_not_close(primary, name));
        }
        if let Some(own) = primary.subscription(name) {
            found.extend(subscription(primary, place, own));
        }
    }
    let place = target.place().within(name);
    if new.limit != 0 {
        let sql = format!("ALTER DATABASE {} CONNECTION LIMIT 0", identifier(name));
        found.push(place.mend(
            Setup,
            "the target is open, so clients can write on both sides",
            sql,
        ));
    }
    if old.encoding != new.encoding {
        let problem = format!(
            "the encoding is {}, but {} on the source",
            new.encoding, old.encoding
        );
        found.push(place.advise(
            Schema,
            problem,
            "make a new copy with the source's encoding",
        ));
    }
    found
}

/// The finding before the copy, if membership in the owner of the database `name` is no way to
/// close that database.
pub(super) fn closing(primary: &Primary, name: &str) -> Option<Finding> {
    let database = &primary.catalog.databases[name];
    if database.may_alter || !database.owner_may_become_superuser {
        return None;
    }
    let mut finding = limit_function(primary, name, "mover");
    if !primary.catalog.has_mover {
        finding.remedy.insert_str(0, AFTER_MOVER);
    }
    Some(finding)
}

/// The grant goes to the subscription's owner if possible, so that the clean-up takes it back.
fn may_not_close(primary: &Primary, name: &str) -> Finding {
    let catalog = &primary.catalog;
    let database = &catalog.databases[name];
    let grantee = match primary.subscription(name) {
        Some(own) if own.owner != database.owner && !catalog.superusers.contains(&own.owner) => {
            &own.owner
        }
        _ => &catalog.executor,
    };
    let grantee = identifier(grantee);
    if database.owner_may_become_superuser {
        return limit_function(primary, name, &grantee);
    }
    let executor = identifier(&catalog.executor);
    let owner = identifier(&database.owner);
    let problem = format!("the role {executor} may not alter the database, whose owner is {owner}");
    (primary.place().within(name)).mend(Setup, problem, format!("GRANT {owner} TO {grantee}"))
}

fn limit_function(primary: &Primary, name: &str, grantee: &str) -> Finding {
    let executor = identifier(&primary.catalog.executor);
    let problem = format!(
        "the role {executor} may not alter the database {name}, whose owner is or can become a superuser"
    );
    let sql = as_remedy(LIMIT_SQL, grantee);
    primary.place().within("postgres").mend(Setup, problem, sql)
}

fn may_not_alter_subscription(primary: &Primary, place: Place<'_>, owner: &str) -> Finding {
    let is_superuser = primary.catalog.superusers.contains(owner);
    let executor = identifier(&primary.catalog.executor);
    let owner = identifier(owner);
    let problem = format!(
        "the role {executor} may not alter the subscription {NAME}, whose owner is {owner}"
    );
    if is_superuser {
        let remedy = format!(
            "give the subscription to a role that is no superuser, such as mover, and GRANT that role TO {executor}"
        );
        return place.advise(Setup, problem, remedy);
    }
    place.mend(Setup, problem, format!("GRANT {owner} TO {executor}"))
}

/// The faults that a subscription can have in either direction.
fn subscription(primary: &Primary, place: Place<'_>, own: &Subscription) -> Vec<Finding> {
    let mut found = Vec::new();
    if !own.may_alter {
        found.push(may_not_alter_subscription(primary, place, &own.owner));
    }
    if !own.owner_may_log_in {
        let problem = format!("the owner of the subscription {NAME} may not log in");
        found.push(place.mend(
            Setup,
            problem,
            format!("ALTER ROLE {} LOGIN", identifier(&own.owner)),
        ));
    }
    if own.needs_superuser {
        found.push(alter(
            place,
            "can be altered only by a superuser",
            "SET (password_required = true)",
        ));
    }
    if own.skips {
        found.push(alter(
            place,
            "is set to skip a transaction",
            "SKIP (lsn = NONE)",
        ));
    }
    if own.publications != [NAME] {
        let problem = format!(
            "the subscription {NAME} reads the publications {}",
            own.publications.join(", ")
        );
        let remedy = format!(
            "subscribe only to the publication {NAME}, and check with COMPARE that the target has missed nothing"
        );
        found.push(place.advise(Setup, problem, remedy));
    }
    found
}

fn alter(place: Place<'_>, fault: &str, change: &str) -> Finding {
    let problem = format!("the subscription {NAME} {fault}");
    place.mend(
        Setup,
        problem,
        format!("ALTER SUBSCRIPTION {NAME} {change}"),
    )
}

/// The reason why the target cannot follow the source in the database `name`.
pub(super) fn forward(source: &Primary, target: &Primary, name: &str) -> Option<Finding> {
    let place = target.place().within(name);
    let mut usable = (source.catalog.slots.iter())
        .filter(|slot| slot.database.as_deref() == Some(name) && slot.is_pgoutput && !slot.is_lost);
    let new_copy = |slot: &str| {
        format!(
            "make a new copy, because a new slot alone would hide the changes that the target has \
         missed; before the copy, run SELECT pg_create_logical_replication_slot('{slot}', \
         'pgoutput') in this database on {}",
            source.address
        )
    };
    let Some(slot) = target.slot_name(name) else {
        let remedy = match usable.find(|slot| !slot.is_active) {
            Some(slot) => format!(
                "if the slot {} stands where the copy ends, run this here and check with COMPARE: {}",
                slot.name,
                subscribe(target, source, name, &slot.name, "true")
            ),
            None => new_copy(&unused_slot_name(target, source, name)),
        };
        return Some(place.advise(
            Setup,
            format!("there is no subscription {NAME} with a slot"),
            remedy,
        ));
    };
    if !usable.any(|other| other.name == slot) {
        let problem =
            format!("the slot {slot}, which the target subscribes to, is missing or unusable");
        return Some(
            source
                .place()
                .within(name)
                .advise(Setup, problem, new_copy(slot)),
        );
    }
    let own = target.subscription(name)?;
    let fault = if own.has_failed {
        "has stopped, and is disabled, because the subscriber fails to apply changes; the error is in \
         the subscriber's server log"
    } else {
        "is disabled"
    };
    (!own.is_enabled).then(|| alter(place, fault, "ENABLE"))
}

/// The reason why the source could not follow the target afterwards.
fn reverse(source: &Primary, target: &Primary, name: &str) -> Option<Finding> {
    let place = source.place().within(name);
    let unused = unused_slot_name(source, target, name);
    let Some(slot) = source.slot_name(name) else {
        let problem = format!("there is no subscription {NAME} with a slot_name, for the way back");
        return Some(place.mend(
            Setup,
            problem,
            subscribe(source, target, name, &unused, "false"),
        ));
    };
    if source.subscription(name)?.is_enabled {
        return Some(alter(
            place,
            "is enabled on the side that serves, so rows can circulate",
            "DISABLE",
        ));
    }
    let existing = target.slot_for(source, name);
    let is_taken =
        existing.is_some_and(|other| other.is_active || other.database.as_deref() != Some(name));
    let mut earlier = source
        .catalog
        .databases
        .keys()
        .take_while(|other| *other != name);
    if is_taken || earlier.any(|other| source.slot_name(other) == Some(slot)) {
        let fault = format!("names the slot {slot}, which has another use");
        return Some(alter(place, &fault, &format!("SET (slot_name = {unused})")));
    }
    existing.map(|_| {
        let problem = format!("the slot {slot} keeps WAL, and the cutover will replace it");
        target.place().within(name).mend(
            Settings,
            problem,
            format!("SELECT pg_drop_replication_slot('{slot}')"),
        )
    })
}

/// A slot name that is not in use, and that no other database is offered.
fn unused_slot_name(subscriber: &Primary, publisher: &Primary, name: &str) -> String {
    let databases = || subscriber.catalog.databases.keys();
    let is_unused = |slot: &String| {
        publisher
            .catalog
            .slots
            .iter()
            .all(|other| other.name != *slot)
            && databases().all(|other| subscriber.slot_name(other) != Some(slot.as_str()))
    };
    let mut unused = (1_u32..)
        .map(|number| format!("cutover_{number}"))
        .filter(is_unused);
    unused
        .nth(databases().take_while(|other| *other != name).count())
        .unwrap_or_default()
}

/// The statement that subscribes the database `name` to `slot`.
fn subscribe(
    subscriber: &Primary,
    publisher: &Primary,
    name: &str,
    slot: &str,
    enabled: &str,
) -> String {
    if subscriber.subscription(name).is_some() {
        return format!("ALTER SUBSCRIPTION {NAME} SET (slot_name = '{slot}')");
    }
    let quoted = |value: &str| format!("'{}'", value.replace('\\', r"\\").replace('\'', r"\'"));
    let user = publisher
        .subscription(name)
        .map_or(&publisher.catalog.executor, |subscription| {
            &subscription.owner
        });
    let host = &publisher.address.host;
    let port = publisher.address.port;
    let connection = format!(
        "host={host} port={port} dbname={} user={} password=…",
        quoted(name),
        quoted(user)
    );
    let mut transfer = format!("ALTER SUBSCRIPTION {NAME} OWNER TO {}", identifier(user));
    if subscriber.catalog.major == 15 && !subscriber.catalog.superusers.contains(user) {
        // This version gives subscriptions only to superusers.
        let role = format!("ALTER ROLE {}", identifier(user));
        transfer = format!("{role} SUPERUSER; {transfer}; {role} NOSUPERUSER");
    }
    format!(
        "BEGIN; CREATE SUBSCRIPTION {NAME} CONNECTION {} PUBLICATION {NAME} WITH (slot_name = \
         '{slot}', create_slot = false, copy_data = false, enabled = {enabled}); {transfer}; COMMIT",
        pgsql_string(&connection)
    )
}
