//! Reads the replicated failover state. Only log entries write this state. Roles, phases and
//! reasons are plain text here; the node's failover crates interpret them.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_proto::log::Promotion;
use rusqlite::types::{FromSql, FromSqlError, FromSqlResult, ValueRef};
use rusqlite::{Connection, OptionalExtension, Row, ToSql};

use crate::integer::unsigned;
use crate::meta::Meta;

/// The feature level that introduced failover.
pub const LEVEL: u32 = 3;

/// The feature level that introduced managed domains.
pub(crate) const PROMOTION_LEVEL: u32 = 6;

/// The feature level that introduced `failover_roles.identity`.
pub(crate) const IDENTITY_LEVEL: u32 = 8;

/// The feature level that introduced orders to rebuild a server.
pub(crate) const REBUILD_LEVEL: u32 = 8;

/// The feature level that introduced cutovers.
pub(crate) const CUTOVER_LEVEL: u32 = 8;

/// The feature level from which a frozen domain takes the position that its next writer must have.
pub(crate) const FROZEN_POSITION_LEVEL: u32 = 10;

/// The `cutover_step` of a record that a new cluster has inherited.
pub(crate) const ABANDONED: &str = "abandoned";

/// Selects the rows of the domain that the first two parameters name.
pub(crate) const OF_DOMAIN: &str = "WHERE protocol = ?1 AND writer_hostgroup = ?2";

/// The tables of the failover state. Admin sessions may read them.
pub const TABLES: [&str; 5] = [
    "failover_decisions",
    "failover_downtimes",
    "failover_locks",
    "failover_roles",
    "failover_state",
];

/// The state of all failover domains at one log index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Records {
    /// Index of the last entry that changed any domain.
    pub index: u64,
    /// The domains by protocol and writer hostgroup. Each domain that a hostgroups table defines in
    /// RUNTIME is listed from the entry that loaded it.
    pub domains: BTreeMap<(String, u32), DomainRecord>,
}

/// A row of `failover_state`, with the rows of the other tables that belong to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DomainRecord {
    /// `replication`, `galera` or `group_replication`.
    pub kind: String,
    /// Counts the role changes; 0 = nothing is decided yet.
    pub role_version: u64,
    /// The phase that the last role change set; `closed` before the first.
    pub phase: String,
    /// The database cluster's identity, as the last role change set it.
    pub cluster_identity: Option<String>,
    /// The highest timeline, as the last role change set it.
    pub highest_timeline: u32,
    /// Index of the last entry that took the writer role from a server; 0 = none did.
    pub closed_index: u64,
    /// The last known replication position of a lost writer, if one was recorded since the last
    /// opening.
    pub last_position: Option<String>,
    /// How often another writer was opened automatically since the count was reset.
    pub openings_in_window: u32,
    /// An opening was refused because of `failover-openings_max`, and neither an operator nor the
    /// end of the window has lifted the block.
    pub blocked: bool,
    /// The executor's state; the default unless the domain is managed.
    pub promotion: Promotion,
    /// The orders to rebuild servers, as JSON.
    pub rebuilds: Option<String>,
    /// The record of the running cutover, as JSON.
    pub cutover: Option<String>,
    /// The record of a cutover that ran in the cluster from which this one was made. Only for
    /// display: that cutover may have gone on, so acting on the record could open both sides.
    pub abandoned_cutover: Option<String>,
    /// Counts the cutovers to servers whose types have other OIDs.
    pub type_changes: u64,
    /// While a freeze is set, automatic role changes are refused.
    pub freeze: Option<Pause>,
    /// The domain's lock; `None` until a leader takes it.
    pub lock: Option<Lock>,
    /// The servers' roles by hostname and port.
    pub roles: BTreeMap<(String, u16), RoleRecord>,
    /// The servers' downtimes by hostname and port.
    pub downtimes: BTreeMap<(String, u16), Pause>,
}

/// A row of `failover_roles`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleRecord {
    /// `writer`, `reader`, ….
    pub role: String,
    /// Why the server has this role.
    pub reason: String,
    /// Whether a quarantine stays after its cause has gone.
    pub latched: bool,
    /// What tells a quarantined server at another address; `None` below [`IDENTITY_LEVEL`].
    pub identity: Option<String>,
}

/// A freeze or a downtime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pause {
    /// The operator who requested the pause.
    pub author: String,
    /// The reason that the author gave.
    pub reason: String,
    /// The duration in seconds; `None` = until an operator ends the pause.
    pub duration_s: Option<u32>,
    /// Index of the entry that began the pause.
    pub started_index: u64,
}

/// A row of `failover_locks`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lock {
    /// The holder's node id.
    pub holder: u64,
    /// Fencing token: higher than that of any earlier lock.
    pub token: u64,
    /// The term in which the holder leads. The lock expires with this term.
    pub term: u64,
}

/// The result of a decision that reached the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// Whether the decision took effect.
    pub result: DecisionResult,
    /// Index of the decision's entry.
    pub index: u64,
    /// The domain's role version after the decision.
    pub role_version: u64,
}

/// The column `result` of `failover_decisions`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecisionResult {
    /// The decision took effect.
    Committed,
    /// The decision's token is not the token of the domain's lock, or the lock's term is over.
    Fenced,
    /// The roles changed after the decision was made.
    VersionConflict,
    /// An automatic role change in a frozen domain.
    Frozen,
    /// An automatic opening beyond `failover-openings_max`.
    Blocked,
}

impl DecisionResult {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Fenced => "fenced",
            Self::VersionConflict => "version_conflict",
            Self::Frozen => "frozen",
            Self::Blocked => "blocked",
        }
    }
}

impl FromSql for DecisionResult {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let word = value.as_str()?;
        let all = [
            Self::Committed,
            Self::Fenced,
            Self::VersionConflict,
            Self::Frozen,
            Self::Blocked,
        ];
        all.into_iter()
            .find(|result| result.as_str() == word)
            .ok_or(FromSqlError::InvalidType)
    }
}

/// Why a failover entry is not known to be in the log.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposalError {
    /// Nothing was proposed.
    #[error("this node does not lead")]
    NotLeader,
    /// The entry was refused and has no effect.
    #[error("{0}")]
    Refused(String),
    /// The entry may still be applied.
    #[error("no quorum answered in time")]
    Unknown,
}

/// Reads all domains; `None` = the cluster has not been upgraded to [`LEVEL`]. The caller must hold
/// a transaction.
///
/// # Errors
/// SQLite fails.
pub fn read(connection: &Connection) -> rusqlite::Result<Option<Records>> {
    let version = connection
        .prepare_cached("SELECT schema_version FROM main.raft_meta WHERE id = 1")?
        .query_row([], |row| row.get(0))?;
    if version < LEVEL {
        return Ok(None);
    }
    Ok(Some(Records {
        index: index(connection, version)?,
        domains: select(connection, "", &[])?,
    }))
}

/// A point in the history of decisions at which one leader had the locks of all domains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bookmark {
    /// The last change of RUNTIME, and the schema version. Each can change any domain.
    config: (u64, u32),
    /// The holder and the term of the locks.
    leader: (u64, u64),
    /// The `seq` and the index of the last decision.
    decision: (i64, i64),
}

impl Bookmark {
    /// The point that `records` have reached. They must come from the open transaction of
    /// `connection`. `None` if a lock is missing, or nothing is decided yet.
    pub fn of(connection: &Connection, records: &Records) -> rusqlite::Result<Option<Self>> {
        let sql = r#"SELECT seq, "index" FROM main.failover_decisions ORDER BY seq DESC LIMIT 1"#;
        let mut last = connection.prepare_cached(sql)?;
        let decision = last.query_row([], |row| row.try_into()).optional()?;
        let config = config(connection)?;
        let both = leader(&records.domains).zip(decision);
        Ok(both.map(|(leader, decision)| Self {
            config,
            leader,
            decision,
        }))
    }

    /// Reads the domains that decisions have changed since this point. `None` if other domains may
    /// have changed too, so that [`read`] is needed. The caller must hold a transaction.
    pub fn read_changes(self, connection: &Connection) -> rusqlite::Result<Option<Records>> {
        let sql = r#"SELECT seq, "index", protocol, writer_hostgroup FROM main.failover_decisions WHERE seq >= ?1 ORDER BY seq"#;
        let mut statement = connection.prepare_cached(sql)?;
        let mut rows = statement.query([self.decision.0])?;
        // The history may have been trimmed beyond this point.
        let first = rows.next()?.map(<(i64, i64)>::try_from).transpose()?;
        if first != Some(self.decision) || config(connection)? != self.config {
            return Ok(None);
        }
        let mut decided = BTreeSet::<(String, u32)>::new();
        while let Some(row) = rows.next()? {
            decided.insert((row.get(2)?, row.get(3)?));
        }
        let mut domains = BTreeMap::new();
        for (protocol, writer) in &decided {
            domains.extend(select(connection, OF_DOMAIN, &[protocol, writer])?);
        }
        let index = index(connection, self.config.1)?;
        // Another leader takes all locks with one entry, so any domain shows that.
        Ok((leader(&domains) == Some(self.leader)).then_some(Records { index, domains }))
    }
}

fn config(connection: &Connection) -> rusqlite::Result<(u64, u32)> {
    Meta::read(connection).map(|meta| (meta.runtime_index, meta.schema_version))
}

/// The holder and the term of the locks, if all `domains` have the same.
fn leader(domains: &BTreeMap<(String, u32), DomainRecord>) -> Option<(u64, u64)> {
    let mut all = (domains.values()).map(|it| it.lock.map(|lock| (lock.holder, lock.term)));
    let first = all.next()?;
    first.filter(|_| all.all(|other| other == first))
}

/// Reads one domain. An unknown domain reads as the default record, which has no lock.
pub fn read_domain(
    connection: &Connection,
    protocol: &str,
    writer_hostgroup: u32,
) -> rusqlite::Result<DomainRecord> {
    let found = select(connection, OF_DOMAIN, &[&protocol, &writer_hostgroup])?;
    Ok(found.into_values().next().unwrap_or_default())
}

fn select(
    connection: &Connection,
    filter: &str,
    values: &[&dyn ToSql],
) -> rusqlite::Result<BTreeMap<(String, u32), DomainRecord>> {
    let mut domains = BTreeMap::new();
    let parts: [(&str, ReadRow); 4] = [
        ("failover_state", state),
        ("failover_roles", role),
        ("failover_locks", lock),
        ("failover_downtimes", downtime),
    ];
    for (table, read_row) in parts {
        let mut statement =
            connection.prepare_cached(&format!("SELECT * FROM main.{table} {filter}"))?;
        let mut rows = statement.query(values)?;
        while let Some(row) = rows.next()? {
            read_row(
                row,
                domains
                    .entry((row.get("protocol")?, row.get("writer_hostgroup")?))
                    .or_default(),
            )?;
        }
    }
    Ok(domains)
}

/// Looks up the decision with this id in `failover_decisions`.
pub fn receipt(connection: &Connection, id: &str) -> rusqlite::Result<Option<Receipt>> {
    let sql = r#"SELECT result, "index", role_version_after FROM main.failover_decisions WHERE decision_id = ?1"#;
    let read = |row: &Row<'_>| {
        Ok(Receipt {
            result: row.get(0)?,
            index: unsigned(row.get(1)?),
            role_version: unsigned(row.get(2)?),
        })
    };
    connection
        .prepare_cached(sql)?
        .query_row([id], read)
        .optional()
}

/// Reads [`Records::index`] from a file of the given schema version.
pub(crate) fn index(connection: &Connection, version: u32) -> rusqlite::Result<u64> {
    if version < LEVEL {
        return Ok(0);
    }
    connection
        .prepare_cached("SELECT failover_index FROM main.raft_meta WHERE id = 1")?
        .query_row([], |row| row.get(0))
        .map(unsigned)
}

type ReadRow = fn(&Row<'_>, &mut DomainRecord) -> rusqlite::Result<()>;

fn state(row: &Row<'_>, domain: &mut DomainRecord) -> rusqlite::Result<()> {
    domain.role_version = unsigned(row.get("role_version")?);
    domain.kind = row.get("kind")?;
    domain.phase = row.get("phase")?;
    domain.cluster_identity = row.get("cluster_identity")?;
    domain.highest_timeline = row.get("highest_timeline")?;
    domain.closed_index = unsigned(row.get("closed_index")?);
    domain.last_position = row.get("last_position")?;
    domain.openings_in_window = row.get("openings_in_window")?;
    domain.blocked = row.get("blocked")?;
    if row.as_ref().column_index("protected").is_ok() {
        domain.promotion = promotion(row)?;
    }
    if row.as_ref().column_index("rebuilds").is_ok() {
        domain.rebuilds = row.get("rebuilds")?;
    }
    if row.as_ref().column_index("cutover").is_ok() {
        cutover(row, domain)?;
    }
    if row.get("frozen")? {
        domain.freeze = Some(pause(
            row,
            ["frozen_by", "frozen_reason", "frozen_for_s", "frozen_index"],
        )?);
    }
    Ok(())
}

fn cutover(row: &Row<'_>, domain: &mut DomainRecord) -> rusqlite::Result<()> {
    if row.get::<_, Option<String>>("cutover_step")?.as_deref() == Some(ABANDONED) {
        domain.abandoned_cutover = row.get("cutover")?;
    } else {
        domain.cutover = row.get("cutover")?;
    }
    if row.get("in_cutover")? {
        (domain.promotion.step, domain.promotion.target) = (None, None);
    }
    domain.type_changes = unsigned(row.get("type_changes")?);
    Ok(())
}

fn promotion(row: &Row<'_>) -> rusqlite::Result<Promotion> {
    let ackers = serde_json::from_str(&row.get::<_, String>("ackers")?);
    Ok(Promotion {
        protected: row.get("protected")?,
        ackers: ackers.map_err(|error| FromSqlError::Other(error.into()))?,
        step: row.get("step")?,
        old_writer: row.get("old_writer")?,
        target: row.get("target")?,
        position: row.get("position")?,
        by_operator: row.get("by_operator")?,
        forced: row.get("forced")?,
    })
}

fn role(row: &Row<'_>, domain: &mut DomainRecord) -> rusqlite::Result<()> {
    let role = RoleRecord {
        role: row.get("role")?,
        reason: row.get("reason")?,
        latched: row.get("latched")?,
        identity: (row.as_ref().column_index("identity").ok())
            .map(|column| row.get(column))
            .transpose()?,
    };
    domain
        .roles
        .insert((row.get("hostname")?, row.get("port")?), role);
    Ok(())
}

fn lock(row: &Row<'_>, domain: &mut DomainRecord) -> rusqlite::Result<()> {
    domain.lock = Some(Lock {
        holder: unsigned(row.get("holder")?),
        token: unsigned(row.get("token")?),
        term: unsigned(row.get("term")?),
    });
    Ok(())
}

fn downtime(row: &Row<'_>, domain: &mut DomainRecord) -> rusqlite::Result<()> {
    domain.downtimes.insert(
        (row.get("hostname")?, row.get("port")?),
        pause(row, ["author", "reason", "duration_s", "started_index"])?,
    );
    Ok(())
}

fn pause(row: &Row<'_>, [author, reason, duration_s, index]: [&str; 4]) -> rusqlite::Result<Pause> {
    Ok(Pause {
        author: row.get(author)?,
        reason: row.get(reason)?,
        duration_s: row.get(duration_s)?,
        started_index: unsigned(row.get(index)?),
    })
}
