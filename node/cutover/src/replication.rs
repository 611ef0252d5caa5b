//! Reads and changes the subscriptions and the logical slots between the two sides.

use quorumsql_replication::{Connection, ExecutorError, Row};
use quorumsql_topology::cutover::{Cause, Failure, SlotNames};
use quorumsql_wire::sql::quote;

use crate::mark;
use crate::side::{NAME, Side, array};
use crate::wait::Wait;

/// The place of a server's log. Only a member of `pg_monitor` may read these settings.
const LOG: &str = "CASE WHEN NOT pg_has_role('pg_read_all_settings', 'USAGE') THEN NULL \
    WHEN current_setting('logging_collector')::bool THEN concat('in ', \
      CASE WHEN current_setting('log_directory') !~ '^/' THEN current_setting('data_directory') || '/' END, \
      current_setting('log_directory')) \
    WHEN current_setting('log_destination') ~ 'syslog' THEN 'syslog' \
    ELSE 'its standard error, as in /var/log/postgresql or the journal' END";

/// The cutover's subscription in one database.
#[derive(Clone, Default)]
pub(crate) struct Subscription {
    pub(crate) oid: u32,
    pub(crate) database: String,
    pub(crate) slot: String,
    pub(crate) is_enabled: bool,
    /// The database admits clients.
    pub(crate) is_open: bool,
    /// The process id of the apply worker.
    pub(crate) worker: Option<u32>,
    /// The publisher's LSN that the worker has last heard of; 0 = none.
    pub(crate) received: u64,
    /// How often a worker has ended with an error.
    pub(crate) errors: u64,
    /// The updates and deletes that found no row. Servers before version 18 do not count them.
    pub(crate) skipped: u64,
    /// `disable_on_error`.
    pub(crate) stops_at_error: bool,
    /// The place of the subscriber's log, if known.
    pub(crate) log: Option<String>,
}

/// A logical slot.
pub(crate) struct Slot {
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) is_active: bool,
    pub(crate) is_lost: bool,
    pub(crate) confirmed: u64,
    /// The server's LSN, read after `confirmed`.
    pub(crate) wal_end: u64,
}

/// Why no slot can feed a subscription.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SlotFault {
    /// The subscription has disabled itself after an error; see [`Subscription::stopped`].
    #[error("{0}")]
    Stopped(String),
    #[error("the subscription in database {database} is disabled")]
    Disabled { database: String },
    #[error(
        "the subscription in database {database} reads the slot {slot}, which the primary lacks"
    )]
    Missing { database: String, slot: String },
    #[error(
        "the subscription in database {database} reads the slot {slot}, which has lost its WAL"
    )]
    Lost { database: String, slot: String },
    #[error(
        "the subscription in database {database} skips changes, because it has the position of an earlier publisher"
    )]
    Ahead { database: String },
}

impl Subscription {
    /// The publisher's slot that feeds the subscription.
    pub(crate) fn slot_among<'a>(&self, slots: &'a [Slot]) -> Result<&'a Slot, SlotFault> {
        let database = self.database.clone();
        let slot = self.slot.clone();
        let found = (slots.iter()).find(|other| other.name == slot && other.database == database);
        let has_disabled_itself = !self.is_enabled && self.stops_at_error && self.errors > 0;
        match found {
            _ if has_disabled_itself => Err(SlotFault::Stopped(self.stopped())),
            _ if !self.is_enabled => Err(SlotFault::Disabled { database }),
            None => Err(SlotFault::Missing { database, slot }),
            Some(found) if found.is_lost => Err(SlotFault::Lost { database, slot }),
            Some(found) if found.confirmed > found.wal_end => Err(SlotFault::Ahead { database }),
            Some(found) => Ok(found),
        }
    }

    /// The clause for a subscriber that has skipped changes ("Logical Replication", Conflicts).
    pub(crate) fn skipped_changes(&self) -> Option<String> {
        let Self {
            database, skipped, ..
        } = self;
        (*skipped > 0).then(|| format!("database {database}: {skipped} of the replicated changes found no row, so the sides may differ"))
    }

    /// The clause for a subscription whose worker fails.
    pub(crate) fn stopped(&self) -> String {
        let database = &self.database;
        let reason = if self.errors > 0 {
            "the subscriber fails to apply changes"
        } else {
            "the subscriber's worker does not start or cannot connect"
        };
        let log = (self.log.as_ref()).map_or(String::new(), |log| format!(" ({log})"));
        format!(
            "replication of database {database} has stopped, because {reason}; the error is in \
             the subscriber's server log{log}"
        )
    }
}

/// The subscriptions in all databases of a server.
pub(crate) async fn subscriptions(
    server: &mut Connection,
) -> Result<Vec<Subscription>, ExecutorError> {
    // A parallel apply worker has no `received_lsn`.
    let sql = format!(
        "SELECT DISTINCT ON (datname) datname, s.oid, subslotname, subenabled, w.pid, \
         datconnlimit <> 0 AS is_open, coalesce(w.received_lsn - '0/0', 0) AS received, \
         coalesce(apply_error_count, 0) AS errors, subdisableonerr, (SELECT {LOG}) AS log, \
         (SELECT coalesce(sum(value::int8), 0) FROM jsonb_each_text(to_jsonb(e)) WHERE key IN \
         ('confl_update_missing', 'confl_update_deleted', 'confl_delete_missing')) AS skipped \
         FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = subdbid \
         LEFT JOIN pg_stat_subscription AS w ON w.subid = s.oid AND w.relid IS NULL \
         LEFT JOIN pg_stat_subscription_stats AS e ON e.subid = s.oid \
         WHERE s.subname = '{NAME}' ORDER BY datname, received DESC"
    );
    let read = |row: &Row| {
        Ok(Subscription {
            oid: row.number("oid")?,
            database: row.required("datname")?.into(),
            slot: row.text("subslotname").into(),
            is_enabled: row.is_on("subenabled"),
            is_open: row.is_on("is_open"),
            worker: row.number("pid").ok(),
            received: row.number("received")?,
            errors: row.number("errors")?,
            skipped: row.number("skipped")?,
            stops_at_error: row.is_on("subdisableonerr"),
            log: row.get("log").map(String::from),
        })
    };
    server.rows(&sql).await?.iter().map(read).collect()
}

pub(crate) async fn slots(primary: &mut Connection) -> Result<Vec<Slot>, ExecutorError> {
    let sql = "SELECT database, slot_name, active, wal_status, \
        coalesce(confirmed_flush_lsn - '0/0', 0) AS confirmed, \
        pg_current_wal_lsn() - '0/0' AS wal_end \
        FROM pg_replication_slots WHERE slot_type = 'logical'";
    let read = |row: &Row| {
        Ok(Slot {
            database: row.text("database").into(),
            name: row.required("slot_name")?.into(),
            is_active: row.is_on("active"),
            is_lost: row.text("wal_status") == "lost",
            confirmed: row.number("confirmed")?,
            wal_end: row.number("wal_end")?,
        })
    };
    primary.rows(sql).await?.iter().map(read).collect()
}

/// Enables the subscriptions of the entered databases.
pub(crate) async fn subscribe(side: &mut Side) -> Result<(), ExecutorError> {
    let sql = format!("ALTER SUBSCRIPTION {NAME} ENABLE");
    side.in_each(async |_, session| session.execute(&sql).await)
        .await?;
    Ok(())
}

/// Disables the target's subscriptions in the entered databases, and sees their workers end.
/// Fails if a worker has skipped a change.
pub(crate) async fn unsubscribe(
    source: &mut Side,
    target: &mut Side,
    wait: &Wait,
) -> Result<(), ExecutorError> {
    let before = subscriptions(target.main()).await?;
    let sql = format!("ALTER SUBSCRIPTION {NAME} DISABLE");
    target
        .in_each(async |_, session| session.execute(&sql).await)
        .await?;
    loop {
        let mut all = subscriptions(target.main()).await?.into_iter();
        let running = all.find(|subscription| {
            subscription.worker.is_some() && target.databases.contains_key(&subscription.database)
        });
        let Some(Subscription { database, .. }) = running else {
            return require_all_applied(target, &before, wait).await;
        };
        // A worker of version 15 sleeps for a second unless its publisher sends something.
        mark::flush(source.main()).await?;
        let obstacle = format!("the worker in database {database} still runs");
        wait.pause(&obstacle).await?;
    }
}

/// A running worker publishes its counts up to a second late (`pgstat_report_stat`). They are
/// complete when the process has left `pg_stat_activity`.
async fn require_all_applied(
    target: &mut Side,
    disabled: &[Subscription],
    wait: &Wait,
) -> Result<(), ExecutorError> {
    let entered = (disabled.iter())
        .filter(|subscription| target.databases.contains_key(&subscription.database));
    let workers = array(entered.filter_map(|subscription| Some(subscription.worker?.to_string())));
    let sql = format!("SELECT pid FROM pg_stat_activity WHERE pid::text = ANY ({workers})");
    while !target.main().rows(&sql).await?.is_empty() {
        wait.pause("a subscription's worker has not exited").await?;
    }
    let all = subscriptions(target.main()).await?;
    match all.iter().find_map(Subscription::skipped_changes) {
        Some(problem) => {
            let text = format!("{}: {problem}", target.address());
            Err(Failure::new(Cause::Data, text).into())
        }
        None => Ok(()),
    }
}

/// Creates the slots anew on the target, for the source's subscriptions.
pub(crate) async fn create_slots(
    source: &mut Side,
    target: &mut Side,
    names: &SlotNames,
    wait: &Wait,
) -> Result<(), ExecutorError> {
    drop_slots(target.main(), names, wait).await?;
    await_transactions(target.main(), wait).await?;
    let with_failover = databases_with_failover(source.main(), target.main()).await?;
    let create = async |database: &str, session: &mut Connection| {
        let name = quote::pgsql_string(names.get(database).map_or("", String::as_str));
        let fails_over = with_failover.iter().any(|name| name == database);
        let option = if fails_over { ", failover => true" } else { "" };
        let sql = format!("SELECT pg_create_logical_replication_slot({name}, 'pgoutput'{option})");
        session.execute(&sql).await
    };
    target.in_each(create).await.map(drop)
}

/// A new slot waits for the writing transactions of all databases. Waiting for them here lets the
/// error name the session.
async fn await_transactions(primary: &mut Connection, wait: &Wait) -> Result<(), ExecutorError> {
    let list = "SELECT string_agg(backend_xid::text, ',') AS xids FROM pg_stat_activity";
    let xids = primary.row(list).await?;
    let sql = format!(
        "SELECT pid, datname FROM pg_stat_activity WHERE backend_xid = ANY ({}::xid[]) LIMIT 1",
        quote::pgsql_string(&format!("{{{}}}", xids.text("xids")))
    );
    while let Some(row) = primary.rows(&sql).await?.pop() {
        let pid = row.text("pid");
        let database = row.text("datname");
        let obstacle = format!("process {pid} in database {database} has an open transaction");
        wait.pause(&obstacle).await?;
    }
    Ok(())
}

/// The databases whose subscription asks for a slot that outlasts a failover.
async fn databases_with_failover(
    subscriber: &mut Connection,
    publisher: &mut Connection,
) -> Result<Vec<String>, ExecutorError> {
    let is_new = "SELECT 1 WHERE current_setting('server_version_num')::int >= 170000";
    if subscriber.rows(is_new).await?.is_empty() || publisher.rows(is_new).await?.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT datname FROM pg_subscription JOIN pg_database AS d ON d.oid = subdbid \
         WHERE subname = '{NAME}' AND subfailover"
    );
    let rows = subscriber.rows(&sql).await?;
    Ok(rows.iter().map(|row| row.text("datname").into()).collect())
}

/// Drops each slot once its consumer has left.
pub(crate) async fn drop_slots(
    primary: &mut Connection,
    names: &SlotNames,
    wait: &Wait,
) -> Result<(), ExecutorError> {
    let is_named = |slot: &Slot| names.get(&slot.database) == Some(&slot.name);
    while let Some(slot) = slots(primary).await?.into_iter().find(is_named) {
        if slot.is_active {
            let obstacle = format!("the slot {} is still in use", slot.name);
            wait.pause(&obstacle).await?;
        } else {
            let name = quote::pgsql_string(&slot.name);
            let sql = format!("SELECT pg_drop_replication_slot({name})");
            primary.execute(&sql).await?;
        }
    }
    Ok(())
}
