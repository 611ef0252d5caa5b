//! Finds a split that moves no read, a pool that saves no login, and commits that a failover can
//! lose, in the counters of real traffic. Each member judges its own counters, because only it has
//! the catalogs behind them.

mod commits;
mod logins;
mod reads;

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_observe::stats::{DigestRow, Stats};
use quorumsql_runtime::Effective;
use quorumsql_servers::pins::PinRow;
use serde::{Deserialize, Serialize};

use crate::checks::findings::{Check, Finding, Findings};
use crate::facts::group::{Group, Kind};
use crate::facts::route::{Obstacle, Router};
use crate::facts::survey::Survey;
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

/// A rule that sends reads to a domain's readers.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Split {
    rule: i64,
    /// Empty for all users.
    user: String,
    /// Empty for all databases.
    database: String,
}

/// A member's finding.
#[derive(Serialize, Deserialize)]
pub(crate) struct Symptom {
    client: String,
    message: String,
    /// The counts that show it.
    detail: String,
    action: String,
    /// The replicas are the cause, which a finding about replication explains better.
    is_of_replicas: bool,
}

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
        .filter(|it| it.protocol == protocol && it.splits.is_some())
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
        match found.iter_mut().find(|it| it.message.ends_with(&cause)) {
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

/// Adds the members' symptoms to `findings`.
pub(crate) fn report(survey: &Survey, protocol: Protocol, findings: &mut Findings) {
    let are_replicas_faulty = findings.0.iter().any(|it| {
        it.protocol == Some(protocol) && matches!(it.check, Check::Replication | Check::Connection)
    });
    for member in &survey.members {
        let symptoms = member.answer.symptoms[protocol.index()].iter();
        for symptom in symptoms.filter(|it| !(it.is_of_replicas && are_replicas_faulty)) {
            let mut finding = Finding::warning(Check::Traffic, &symptom.message);
            finding.detail = format!("on {}, {}", member.name, symptom.detail);
            finding.nodes.push(member.name.clone());
            findings.add(
                finding
                    .of(protocol)
                    .client(&symptom.client)
                    .action(&symptom.action),
            );
        }
    }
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
