//! The facts about a primary that hold for all its databases.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_config::ServerAddress;
use quorumsql_replication::{Connection, ExecutorError, Refusal};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::finding::Place;
use crate::side::{NAME, Side};

/// The source or the target.
pub(super) struct Primary {
    pub(super) address: ServerAddress,
    pub(super) catalog: Catalog,
}

/// The answer to `server.sql`.
#[derive(Deserialize, Default)]
pub(super) struct Catalog {
    pub(super) is_standby: bool,
    /// `default_transaction_read_only`.
    pub(super) is_read_only: bool,
    pub(super) major: u32,
    pub(super) superusers: BTreeSet<String>,
    pub(super) wal_level: String,
    /// The executor's role.
    pub(super) executor: String,
    /// The role `mover` exists.
    pub(super) has_mover: bool,
    /// The predefined roles whose privileges the executor lacks.
    pub(super) missing_roles: Vec<String>,
    pub(super) may_replicate: bool,
    /// The WAL senders in use, without those of checks.
    pub(super) senders: usize,
    /// The settings that limit replication, by name.
    pub(super) maxima: BTreeMap<String, usize>,
    pub(super) databases: BTreeMap<String, Database>,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) slots: Vec<Slot>,
    /// The database and the name of each prepared transaction.
    pub(super) prepared: Vec<(String, String)>,
}

#[derive(Deserialize, Default)]
pub(super) struct Database {
    pub(super) limit: i32,
    pub(super) owner: String,
    /// Nobody is told to join such an owner's role.
    pub(super) owner_may_become_superuser: bool,
    pub(super) may_alter: bool,
    pub(super) encoding: String,
}

#[derive(Deserialize, Default)]
pub(super) struct Subscription {
    pub(super) name: String,
    pub(super) database: String,
    pub(super) is_enabled: bool,
    /// `disable_on_error` is set, and there has been an error.
    pub(super) has_failed: bool,
    pub(super) slot: Option<String>,
    pub(super) publications: Vec<String>,
    /// `ALTER SUBSCRIPTION … SKIP` is pending.
    pub(super) skips: bool,
    pub(super) owner: String,
    pub(super) owner_may_log_in: bool,
    pub(super) may_alter: bool,
    /// `password_required` is off, and the executor is no superuser.
    pub(super) needs_superuser: bool,
}

#[derive(Deserialize, Default)]
pub(super) struct Slot {
    pub(super) name: String,
    /// `None` for a physical slot.
    pub(super) database: Option<String>,
    pub(super) is_pgoutput: bool,
    /// The executor keeps the slot for a standby.
    pub(super) is_managed: bool,
    pub(super) is_active: bool,
    pub(super) is_lost: bool,
}

impl Slot {
    /// Whether the slot has a name that the upgrade's steps give. Before the copy, no subscription
    /// tells.
    pub(super) fn is_of_upgrade(&self) -> bool {
        self.is_pgoutput && self.name.contains("cutover")
    }
}

impl Primary {
    pub(super) async fn read(side: &mut Side) -> Result<Self, ExecutorError> {
        Ok(Self {
            address: side.address().clone(),
            catalog: read_json(side.main(), include_str!("sql/server.sql")).await?,
        })
    }

    pub(super) fn place(&self) -> Place<'_> {
        Place::of(&self.address)
    }

    /// The cutover's subscription in `database`.
    pub(super) fn subscription(&self, database: &str) -> Option<&Subscription> {
        (self.catalog.subscriptions.iter())
            .find(|subscription| subscription.name == NAME && subscription.database == database)
    }

    /// The name of the slot on the other side that `database` subscribes to.
    pub(super) fn slot_name(&self, database: &str) -> Option<&str> {
        self.subscription(database)?.slot.as_deref()
    }

    /// This server's slot with the name that `database` on `subscriber` subscribes to.
    pub(super) fn slot_for(&self, subscriber: &Self, database: &str) -> Option<&Slot> {
        let name = subscriber.slot_name(database)?;
        self.catalog.slots.iter().find(|slot| slot.name == name)
    }
}

/// Runs a query that returns one value, in the column `json`.
pub(super) async fn read_json<T: DeserializeOwned>(
    connection: &mut Connection,
    sql: &str,
) -> Result<T, ExecutorError> {
    serde_json::from_str(connection.row(sql).await?.required("json")?)
        .map_err(|error| Refusal::UnreadableCatalogs(error.to_string()).into())
}
