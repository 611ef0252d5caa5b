//! Finds a split that moves no read, a pool that saves no login, and commits that a failover can
//! lose, in the counters of real traffic. Each member judges its own counters, because only it has
//! the catalogs behind them.

pub(crate) mod commits;
mod logins;
mod reads;

use std::time::Duration;

use quorumsql_observe::stats::{DigestRow, Stats};
use quorumsql_runtime::Effective;
use quorumsql_servers::pins::PinRow;

use crate::facts::advice::Obstacle;
use crate::facts::answer::Symptom;
use crate::facts::group::{Group, Kind, Split};
use crate::facts::route::Router;
use crate::facts::tables::{Tables, number, text};

/// Fewer reads or clients than this prove nothing.
const MIN_COUNT: u64 = 10;
/// The most symptoms of each kind that a member reports for a protocol.
const MAX_SYMPTOMS: usize = 50;
/// The most rules of one domain that count as splits.
const MAX_SPLITS: usize = 500;
/// Statements that have not run for this many seconds are ignored.
const RECENT_SECONDS: u64 = 900;
/// The time in which the workers must hand over their digests.
const GATHER_TIME: Duration = Duration::from_secs(2);

/// One protocol's counters on this node.
struct Counters<'a> {
    router: Router<'a>,
    effective: &'a Effective,
    stats: Stats,
    digests: Vec<DigestRow>,
    pins: Vec<PinRow>,
}

/// The rules that should move reads to the replicas of `group`.
pub(crate) fn splits(tables: Tables<'_>, group: &Group) -> Vec<Split> {
    let has_readers = group.kind != Kind::Hostgroup && group.servers.len() > 1;
    let rules = tables.rows("query_rules").iter().filter(|rule| {
        has_readers
            && text(rule, "active") == "1"
            && number(rule, "destination_hostgroup") == Some(group.reader())
    });
    let splits = rules.filter_map(|rule| {
        Some(Split {
            rule: text(rule, "rule_id").parse().ok()?,
            user: text(rule, "username").into(),
            database: text(rule, tables.database_column()).into(),
        })
    });
    splits.take(MAX_SPLITS).collect()
}

/// Judges this node's traffic, if `groups` ask for that.
pub(crate) async fn symptoms(
    router: Router<'_>,
    effective: &Effective,
    groups: &[Group],
) -> Vec<Symptom> {
    let Router {
        dataplane,
        protocol,
        ..
    } = router;
    let groups: Vec<_> = groups
        .iter()
        .filter(|group| group.protocol == protocol && group.splits.is_some())
        .collect();
    if groups.is_empty() {
        return Vec::new();
    }
    let digests = tokio::time::timeout(GATHER_TIME, dataplane.digests(protocol, false)).await;
    let mut digests = digests.unwrap_or_default();
    digests.retain(|row| row.last_seen_ago < RECENT_SECONDS);
    let counters = Counters {
        router,
        effective,
        stats: dataplane.stats(),
        digests,
        pins: dataplane.pins(protocol),
    };
    let reads = groups.iter().flat_map(|group| counters.idle_splits(group));
    let mut found: Vec<_> = reads.take(MAX_SYMPTOMS).collect();
    for (cause, symptom) in counters.idle_pools() {
        match found
            .iter_mut()
            .find(|known| known.message.ends_with(&cause))
        {
            Some(same) => {
                same.detail += &format!("; the pool saves no login either: {}", symptom.detail)
            }
            None => found.push(symptom),
        }
    }
    let commits = groups.iter().flat_map(|group| counters.weak_commits(group));
    found.extend(commits.take(MAX_SYMPTOMS));
    found
}

impl Counters<'_> {
    /// The commonest pin by one of the recent statements of `user`.
    fn main_pin(&self, user: &str) -> Option<&PinRow> {
        let own = self.digests.iter().filter(|row| row.user == user);
        let own: std::collections::HashSet<_> = own.map(|row| row.digest).collect();
        let pins = self.pins.iter().filter(|pin| own.contains(&pin.digest));
        // MySQL's `SET @v` has two reasons, of which the other one says more.
        pins.max_by_key(|pin| (pin.count, pin.reason != "SET"))
    }
}

fn pinned(pin: &PinRow) -> Obstacle {
    let source = pin
        .object
        .clone()
        .unwrap_or_else(|| format!("at {}", pin.digest_text));
    let cause = format!("sessions are pinned by {}, {source}", pin.reason);
    Obstacle::new(
        cause,
        format!(
            "{} (docs/configure/servers.md#pinned-connections).",
            pin.cure
        ),
    )
}
