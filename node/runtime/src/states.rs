//! The committed failover state of all domains, read from the tables that decisions write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use quorumsql_config::ServerAddress;
use quorumsql_store::failover::{self, Bookmark, DomainRecord};
use quorumsql_topology::cutover::Cutover;
use quorumsql_topology::promotion::rebuild::{Order, Orders};
use quorumsql_topology::promotion::{Promotion, Step};
use quorumsql_topology::{Assignment, Domain, DomainId, DomainState, Position, Role};
use rusqlite::Connection;

use super::source::SourceError;

static UNDECIDED: LazyLock<DomainState> = LazyLock::new(DomainState::default);

/// All domains at one log index.
#[derive(Clone, Debug, Default)]
pub struct States {
    /// The index of the last log entry that changed any domain.
    pub index: u64,
    /// `false` if the cluster has not finalized the upgrade that brings failover.
    pub has_failover: bool,
    /// Sorted by id. Later states share the domains that have not changed.
    domains: Vec<(DomainId, Arc<Stored>)>,
    /// The domains whose switchover or cutover drains.
    draining: BTreeSet<DomainId>,
    bookmark: Option<Bookmark>,
}

/// One domain's rows, and their meaning.
#[derive(Clone, Debug)]
struct Stored {
    record: DomainRecord,
    state: DomainState,
}

impl States {
    /// Reads the committed state. After decisions, only their domains are read again.
    pub(crate) fn refresh(&self, connection: &Connection) -> Result<Self, SourceError> {
        let transaction = connection.unchecked_transaction()?;
        let changes = self.bookmark.map(|it| it.read_changes(&transaction));
        let (records, mut next) = match changes.transpose()?.flatten() {
            Some(changes) => (Some(changes), self.clone()),
            None => (failover::read(&transaction)?, Self::default()),
        };
        let Some(records) = records else {
            return Ok(Self::default());
        };
        next.bookmark = Bookmark::of(&transaction, &records)?;
        (next.index, next.has_failover) = (records.index, true);
        for ((protocol, writer), record) in records.domains {
            let state = parse(&record).map_err(|error| {
                SourceError::Row(format!("failover_roles ({protocol}, {writer}): {error}"))
            })?;
            if let Some(id) = DomainId::of_columns(&protocol, writer) {
                next.insert(id, record, state);
            }
        }
        Ok(next)
    }

    pub(crate) fn insert(&mut self, id: DomainId, record: DomainRecord, state: DomainState) {
        if is_draining(&state) {
            self.draining.insert(id);
        } else {
            self.draining.remove(&id);
        }
        let stored = Arc::new(Stored { record, state });
        match self.position(id) {
            Ok(at) => self.domains[at].1 = stored,
            Err(at) => self.domains.insert(at, (id, stored)),
        }
    }

    fn position(&self, id: DomainId) -> Result<usize, usize> {
        self.domains.binary_search_by_key(&id, |(id, _)| *id)
    }

    fn get(&self, id: DomainId) -> Option<&Arc<Stored>> {
        Some(&self.domains[self.position(id).ok()?].1)
    }

    /// The ids of the stored domains that drain.
    pub(crate) fn draining(&self) -> impl Iterator<Item = DomainId> {
        self.draining.iter().copied()
    }

    /// The rows of one domain, with its lock, freeze and downtimes.
    pub fn record(&self, id: DomainId) -> Option<&DomainRecord> {
        self.get(id).map(|stored| &stored.record)
    }

    /// The rows of all domains.
    pub fn records(&self) -> impl Iterator<Item = &DomainRecord> {
        self.domains.iter().map(|(_, stored)| &stored.record)
    }

    /// The domains that have been read again since the earlier states `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = DomainId> {
        let all = self.domains.iter().enumerate();
        all.filter_map(move |(at, (id, now))| {
            let in_place = before.domains.get(at).filter(|(then, _)| then == id);
            let then = in_place.map(|(_, then)| then).or_else(|| before.get(*id));
            (!then.is_some_and(|then| Arc::ptr_eq(then, now))).then_some(*id)
        })
    }

    /// Whether [`Self::changed_since`] tells all differences from `before`, which it cannot after the
    /// removal of a domain.
    pub(crate) fn continues(&self, before: &Self) -> bool {
        let mut ids = self.domains.iter().map(|(id, _)| id);
        self.has_failover == before.has_failover
            && (before.domains.iter()).all(|(id, _)| ids.any(|own| own == id))
    }

    /// Gives the old writer of a switchover in step `drain` its role back, unless it has failed.
    pub(crate) fn keep_old_writer(&mut self, id: DomainId) {
        if let Ok(at) = self.position(id)
            && let Stored { state, .. } = Arc::make_mut(&mut self.domains[at].1)
            && state.promotion.step == Some(Step::Drain)
            && let Some(old) = &state.promotion.old_writer
            && let Some(assignment) = state.roles.get_mut(old)
            && assignment.role == Role::Reader
        {
            assignment.role = Role::Writer;
        }
    }

    /// The state of one domain.
    pub fn of(&self, domain: &Domain) -> &DomainState {
        self.get(domain.id)
            .filter(|stored| stored.record.kind == domain.kind.as_str())
            .map_or(&UNDECIDED, |stored| &stored.state)
    }
}

/// Whether a switchover or a cutover waits for the nodes' running work.
pub(crate) fn is_draining(state: &DomainState) -> bool {
    state.promotion.step == Some(Step::Drain)
        || state.cutover.as_ref().is_some_and(Cutover::is_draining)
}

pub(crate) fn parse(record: &DomainRecord) -> Result<DomainState, String> {
    let address = |(host, port): &(String, u16)| ServerAddress {
        host: host.as_str().into(),
        port: *port,
    };
    let roles = record.roles.iter().map(|(server, row)| {
        Ok((
            address(server),
            Assignment {
                role: row.role.parse()?,
                reason: row.reason.parse()?,
                latched: row.latched,
            },
        ))
    });
    Ok(DomainState {
        role_version: record.role_version,
        phase: record.phase.parse()?,
        frozen: record.freeze.is_some(),
        blocked: record.blocked,
        identity: record.cluster_identity.clone(),
        highest_timeline: record.highest_timeline,
        last_position: position(record.last_position.as_deref())?,
        promotion: promotion(record)?,
        rebuilds: rebuilds(record.rebuilds.as_deref().unwrap_or("{}"))?,
        cutover: (record
            .cutover
            .as_deref()
            .map(serde_json::from_str)
            .transpose())
        .map_err(|error| error.to_string())?,
        type_changes: record.type_changes,
        roles: roles.collect::<Result<_, String>>()?,
        identities: (record.roles.iter())
            .filter_map(|(server, row)| Some((address(server), row.identity.clone()?)))
            .collect(),
        downtimes: record.downtimes.keys().map(address).collect(),
    })
}

fn promotion(record: &DomainRecord) -> Result<Promotion, String> {
    let stored = &record.promotion;
    let address = |text: &String| parse_address(text);
    Ok(Promotion {
        protected: stored.protected,
        ackers: stored
            .ackers
            .iter()
            .map(address)
            .collect::<Result<_, _>>()?,
        step: stored.step.as_deref().map(str::parse).transpose()?,
        old_writer: stored.old_writer.as_ref().map(address).transpose()?,
        target: stored.target.as_ref().map(address).transpose()?,
        position: position(stored.position.as_deref())?,
        by_operator: stored.by_operator,
        forced: stored.forced,
    })
}

fn position(json: Option<&str>) -> Result<Option<Position>, String> {
    let parsed = json.map(serde_json::from_str).transpose();
    parsed.map_err(|error| error.to_string())
}

fn rebuilds(json: &str) -> Result<Orders, String> {
    let orders: BTreeMap<String, Order> =
        serde_json::from_str(json).map_err(|error| error.to_string())?;
    orders
        .into_iter()
        .map(|(server, order)| Ok((parse_address(&server)?, order)))
        .collect()
}

fn parse_address(text: &str) -> Result<ServerAddress, String> {
    ServerAddress::parse(text).ok_or_else(|| format!("`{text}` is not host:port"))
}
