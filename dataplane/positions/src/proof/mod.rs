//! Decides whether a replica's position proves anything about a writer's commits. The nodes' polls,
//! the monitor's choice of the most advanced replica, `ctl setup` and `ctl doctor` all use [`check`].

mod doubt;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::doubt::Doubt;
use crate::Position;

/// The key of `hostgroup_settings` that lists the replicas for which the operator vouches.
pub const VOUCHED_REPLICAS: &str = "vouched_replicas";

/// The replication filters, as columns of `SHOW REPLICA STATUS`. MariaDB also has most filters as
/// variables, which are visible on a writer.
pub const FILTERS: [&str; 10] = [
    "replicate_do_db",
    "replicate_ignore_db",
    "replicate_do_table",
    "replicate_ignore_table",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
    "replicate_rewrite_db",
    "replicate_ignore_server_ids",
    "replicate_do_domain_ids",
    "replicate_ignore_domain_ids",
];

/// The most servers between a writer and a replica.
const MAX_RELAYS: usize = 8;

/// Whether a server leaves out some changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Filter {
    /// The server leaves out nothing.
    #[default]
    Unset,
    /// The name of a filter that is set.
    Set(String),
    /// The monitor may not see the filters.
    Hidden,
}

impl Filter {
    /// The first of the filters `names` that is set.
    pub fn find(names: &[&str], is_set: impl Fn(&str) -> bool) -> Self {
        let name = names.iter().find(|name| is_set(name));
        name.map_or(Self::Unset, |name| Self::Set((*name).into()))
    }

    /// Whether the server is known to leave out nothing.
    pub fn is_unset(&self) -> bool {
        *self == Self::Unset
    }
}

/// A server's position, with the facts on which the meaning of that position depends.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The commits that a writer has made, or a replica has applied; `None` if writes move no
    /// position that the monitor can read.
    pub position: Option<Position>,
    /// Everything that a writer has logged, if that can be more than `position`.
    pub history: Option<Position>,
    /// PostgreSQL's system identifier, or the UUID of a Galera cluster.
    pub cluster: Option<String>,
    /// The PostgreSQL timeline that the server writes or receives.
    pub timeline: Option<u32>,
    /// `@@server_id`.
    pub server_id: u64,
    /// MySQL's `@@server_uuid`.
    pub server_uuid: Option<String>,
    /// The `server_id` of each source from which a replica is receiving.
    pub sources: Vec<u64>,
    /// The replica receives from no source.
    pub is_detached: bool,
    /// The filter on the changes that the server applies.
    pub apply_filter: Filter,
    /// The filter on the server's binary log.
    pub log_filter: Filter,
}

impl Report {
    /// Whether this replica's position has reached that of `writer`. The answer proves something
    /// only after [`check`].
    pub fn has_reached(&self, writer: &Self) -> bool {
        let positions = self.position.as_ref().zip(writer.position.as_ref());
        positions.is_some_and(|(own, needed)| own.includes(needed))
            && !differ(self.timeline, writer.timeline)
    }
}

fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// Checks that `replica` gets all of `writer`'s history. `relay` finds the report of another server
/// by its `server_id`. `is_vouched` excuses filters, and facts that the monitor cannot see.
///
/// A caller that knows the order of the two reports must also ask for the [`excess`].
pub fn check<'a>(
    writer: &Report,
    replica: &'a Report,
    relay: impl Fn(u64) -> Option<&'a Report>,
    is_vouched: bool,
) -> Result<(), Doubt> {
    let needed = writer.position.as_ref().ok_or(Doubt::NoWriterPosition)?;
    let own = replica.position.as_ref().ok_or(Doubt::NoReplicaPosition)?;
    if std::mem::discriminant(own) != std::mem::discriminant(needed) {
        return Err(Doubt::NoReplicaPosition);
    }
    if differ(replica.cluster.as_ref(), writer.cluster.as_ref()) {
        return Err(Doubt::OtherCluster);
    }
    let is_writer = replica.server_uuid.is_some()
        && (replica.server_id, &replica.server_uuid) == (writer.server_id, &writer.server_uuid);
    if replica.is_detached && !is_writer {
        return Err(Doubt::Detached);
    }
    if differ(replica.timeline, writer.timeline) {
        return Err(Doubt::OtherTimeline);
    }
    let ends_in = |domain| needed.gtids().filter(|it| it.domain == domain).count();
    if needed.gtids().any(|gtid| ends_in(gtid.domain) > 1) {
        return Err(Doubt::Unordered);
    }
    if is_vouched {
        return Ok(());
    }
    let hides_history = |it: &Report| it.cluster.is_none() || it.timeline.is_none();
    if matches!(needed, Position::Lsn(_)) && (hides_history(writer) || hides_history(replica)) {
        return Err(Doubt::HiddenHistory);
    }
    check_filters(writer, replica, relay)
}

/// Checks each server on the way from `replica` up to `writer`.
fn check_filters<'a>(
    writer: &Report,
    replica: &'a Report,
    relay: impl Fn(u64) -> Option<&'a Report>,
) -> Result<(), Doubt> {
    let unset = |filter: &Filter, server| match filter {
        Filter::Unset => Ok(()),
        Filter::Set(name) => Err(Doubt::Filtered(server, name.clone())),
        Filter::Hidden => Err(Doubt::HiddenFilters(server)),
    };
    unset(&replica.apply_filter, "the replica")?;
    unset(&writer.log_filter, "the primary")?;
    let mut sources = &replica.sources;
    for _ in 0..=MAX_RELAYS {
        if sources.is_empty() || sources.contains(&writer.server_id) {
            return Ok(());
        }
        // Among several sources, any could be the one that passes on the writer's commits.
        let &[source] = &sources[..] else { break };
        let Some(source) = relay(source) else { break };
        for filter in [&source.apply_filter, &source.log_filter] {
            unset(filter, "an intermediate source")?;
        }
        sources = &source.sources;
    }
    Err(Doubt::OtherSource)
}

/// Finds changes on `replica` that `writer` lacks: [`Doubt::Diverged`] or [`Doubt::Ahead`]. The
/// latter means nothing if the replica's report is the later one. GTIDs of a UUID or domain that the
/// writer has never seen do not count, because they cannot be mistaken for the writer's.
pub fn excess(writer: &Report, replica: &Report) -> Option<Doubt> {
    let history = writer.history.as_ref().or(writer.position.as_ref())?;
    let own = (replica.position.as_ref()).filter(|own| !history.includes(own))?;
    if matches!(own, Position::Lsn(_)) {
        return Some(Doubt::Ahead);
    }
    let mut found = None;
    for part in own.beyond(history)?.parts() {
        let is_mariadb = matches!(part, Position::GtidList(_));
        let is_writers = if is_mariadb {
            part.gtids().all(|gtid| gtid.server_id == writer.server_id)
        } else {
            (writer.server_uuid.as_ref()).is_none_or(|uuid| part.is_only_from(uuid))
        };
        let is_cleared = is_mariadb && history.gtids().next().is_none();
        if is_writers {
            found = Some(Doubt::Ahead);
        } else if is_cleared || part.shares_origin_with(history) {
            return Some(Doubt::Diverged);
        }
    }
    found
}

/// The [`Report::position`] of a MariaDB writer, from `gtid_binlog_pos`, `gtid_binlog_state` and
/// `gtid_slave_pos`. `gtid_current_pos` would not do: a write does not move it if the write has
/// another `server_id`, or a lower number than `gtid_slave_pos`.
pub fn mariadb_commits(last_logged: &str, logged: &str, replicated: &str) -> Position {
    let list = |text: &str| Position::GtidList(text.into());
    let mut commits = last_logged.to_owned();
    for gtid in list(replicated).parts() {
        if !list(logged).includes(&gtid) && !list(last_logged).contains(&gtid) {
            let comma = if commits.is_empty() { "" } else { "," };
            commits = format!("{commits}{comma}{gtid}");
        }
    }
    Position::GtidList(commits)
}
