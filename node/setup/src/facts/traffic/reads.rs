//! Finds the clients whose reads stay on the writer despite a split.

use std::collections::{BTreeMap, HashMap};

use quorumsql_observe::stats::DigestRow;

use super::{Counters, MAX_SYMPTOMS, MIN_COUNT, pinned};
use crate::facts::advice::{Obstacle, idle_split};
use crate::facts::answer::Symptom;
use crate::facts::group::{Group, Split};
use crate::facts::route::{Chooser, Client, Route};

/// A split is idle if it moves less than one in this many reads.
const IDLE_RATIO: u64 = 20;
/// The most characters of a statement in a message.
const MAX_TEXT: usize = 120;
const BEGIN: [&str; 2] = ["BEGIN", "START"];

/// One client's recent statements in a domain.
#[derive(Default)]
struct Statements<'a> {
    reads: Vec<&'a DigestRow>,
    transactions: u64,
}

/// Reads of which next to none has reached the readers.
struct Stuck<'a> {
    commonest: &'a DigestRow,
    on_writer: u64,
    transactions: u64,
}

fn has(row: &DigestRow, part: &str) -> bool {
    row.text
        .windows(part.len())
        .any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

fn begins(row: &DigestRow, words: [&str; 2]) -> bool {
    words.iter().any(|word| {
        row.text
            .get(..word.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    })
}

fn sum(rows: &[&DigestRow]) -> u64 {
    rows.iter().map(|row| row.count).sum()
}

impl<'a> Statements<'a> {
    fn add(&mut self, row: &'a DigestRow) {
        let is_trial = has(row, "pg_postmaster_start_time") || has(row, "@@hostname");
        if begins(row, BEGIN) {
            self.transactions += row.count;
        } else if begins(row, ["SELECT", "WITH"]) && !is_trial && !has(row, " FOR UPDATE") {
            self.reads.push(row);
        }
    }

    fn stuck(self, reader: u32) -> Option<Stuck<'a>> {
        // A pool's `SELECT 1` must not hide that no read of a table moves.
        let of_tables: Vec<_> = self
            .reads
            .iter()
            .copied()
            .filter(|row| has(row, "FROM"))
            .collect();
        let reads = if sum(&of_tables) >= MIN_COUNT {
            of_tables
        } else {
            self.reads
        };
        let (moved, mut stayed): (Vec<_>, Vec<_>) = reads
            .into_iter()
            .partition(|row| row.hostgroup.is_some_and(|id| id.0 == reader));
        // The counts of a statement that has moved since are history.
        let last_moved: HashMap<_, _> = moved
            .iter()
            .map(|row| (row.digest, row.last_seen_ago))
            .collect();
        stayed.retain(|row| {
            last_moved
                .get(&row.digest)
                .is_none_or(|ago| *ago > row.last_seen_ago)
        });
        let stuck = Stuck {
            commonest: stayed.iter().copied().max_by_key(|row| row.count)?,
            on_writer: sum(&stayed),
            transactions: self.transactions,
        };
        // Likewise, so are the moves before the commonest statement began to stay.
        let has_stopped = moved
            .iter()
            .all(|row| row.last_seen_ago > stuck.commonest.first_seen_ago)
            && last_moved.contains_key(&stuck.commonest.digest);
        let is_idle = has_stopped || sum(&moved).saturating_mul(IDLE_RATIO) <= stuck.on_writer;
        (stuck.on_writer >= MIN_COUNT && is_idle).then_some(stuck)
    }
}

impl Stuck<'_> {
    fn example(&self) -> String {
        String::from_utf8_lossy(&self.commonest.text)
            .chars()
            .take(MAX_TEXT)
            .collect()
    }
}

impl Counters<'_> {
    pub(super) fn idle_splits(&self, group: &Group) -> Vec<Symptom> {
        let mut clients = BTreeMap::<_, Statements<'_>>::new();
        for row in &self.digests {
            // A BEGIN that the node holds back has no hostgroup.
            if row
                .hostgroup
                .map_or_else(|| begins(row, BEGIN), |id| group.hostgroups.contains(&id.0))
            {
                let client = Client {
                    user: &row.user,
                    database: &row.schema,
                };
                clients.entry(client).or_default().add(row);
            }
        }
        let candidates = clients.into_iter().filter_map(|(client, statements)| {
            let splits = group.splits.iter().flatten().filter(|split| {
                ["", client.user].contains(&&*split.user)
                    && ["", client.database].contains(&&*split.database)
            });
            let split = splits.max_by_key(|split| self.hits(split))?;
            Some((client, split, statements.stuck(group.reader())?))
        });
        let candidates = candidates.take(MAX_SYMPTOMS);
        candidates
            .filter_map(|(client, split, stuck)| self.symptom(group, client, split, &stuck))
            .collect()
    }

    fn hits(&self, split: &Split) -> u64 {
        let mut rules = self.stats.rules(self.router.protocol).iter();
        rules
            .find(|rule| rule.rule_id.0 == split.rule)
            .map_or(0, |rule| rule.hits)
    }

    fn symptom(
        &self,
        group: &Group,
        client: Client<'_>,
        split: &Split,
        stuck: &Stuck<'_>,
    ) -> Option<Symptom> {
        let sql = String::from_utf8_lossy(&stuck.commonest.text)
            .replace(",...", "")
            .replace('?', "1");
        let route = self.router.route(client, &sql)?;
        let is_matched = group
            .splits
            .iter()
            .flatten()
            .any(|split| route.chooser() == Chooser::Rule(split.rule));
        let (obstacle, is_of_replicas) = if !is_matched {
            (self.of_rules(&route, split)?, false)
        } else if self.hits(split) < MIN_COUNT {
            // The reads are older than the rule.
            return None;
        } else {
            match (self.of_statement(&route, stuck), self.of_replicas(stuck)) {
                (Some(obstacle), _) => (obstacle, false),
                // The counters of consistency are the node's, and may be those of other users.
                (None, Some(obstacle)) if stuck.transactions < stuck.on_writer => (obstacle, true),
                _ => (self.of_sessions(client, stuck), false),
            }
        };
        Some(Symptom {
            client: client.name(),
            message: idle_split(group.reader(), &obstacle.cause),
            detail: format!(
                "{} reads ran on the primary, such as {}",
                stuck.on_writer,
                stuck.example()
            ),
            action: obstacle.action,
            is_of_replicas,
        })
    }

    fn of_rules(&self, route: &Route, split: &Split) -> Option<Obstacle> {
        // A rule that works for other statements or users leaves these out on purpose.
        let is_unused = self.hits(split) == 0;
        let overruled = route.overruled(self.router.protocol, split.rule);
        overruled
            .filter(|_| is_unused || !split.user.is_empty())
            .or_else(|| {
                is_unused.then(|| {
                    Obstacle::new(
                        format!("rule {} has matched no statement", split.rule),
                        "EXPLAIN RULES shows which of its conditions fails.",
                    )
                })
            })
    }

    fn of_statement(&self, route: &Route, stuck: &Stuck<'_>) -> Option<Obstacle> {
        if let Some(id) = route.pinning_rule() {
            return Some(Obstacle::new(
                format!("rule {id} has multiplex = 0"),
                "Narrow that rule, or clear its multiplex.",
            ));
        }
        let pin = route.step("pin", "applied");
        if pin.is_some()
            && let Some(pin) = self
                .pins
                .iter()
                .find(|pin| pin.digest == stuck.commonest.digest)
        {
            return Some(pinned(pin));
        }
        // Sessions may know that a function only reads, which the explanation does not.
        let is_guarding = self.stats.sessions(self.router.protocol).guarded * 2 >= stuck.on_writer;
        let step = pin.or_else(|| route.step("guard", "redirected").filter(|_| is_guarding))?;
        Some(Obstacle::new(
            format!(
                "they stay on the primary for {}: {}",
                step.detail, step.effect
            ),
            "A rule with multiplex = 2 declares that a statement only reads and leaves no state (docs/configure/read-write-split.md).",
        ))
    }

    fn of_sessions(&self, client: Client<'_>, stuck: &Stuck<'_>) -> Obstacle {
        let autocommits = self.stats.sessions(self.router.protocol).autocommits;
        match self.main_pin(client.user) {
            Some(pin) if pin.count > stuck.transactions => pinned(pin),
            _ if stuck.transactions > 0 || autocommits > 0 => Obstacle::new(
                "they run in transactions, which stay on the primary",
                "Route READ ONLY transactions (docs/configure/read-write-split.md). Or turn the driver's autocommit on for reads, unless they rely on SET LOCAL, as for row-level security.",
            ),
            _ => Obstacle::new(
                "their sessions keep them on the primary",
                "Look for a serializable default isolation, and for batches that also write (docs/configure/read-write-split.md).",
            ),
        }
    }

    fn of_replicas(&self, stuck: &Stuck<'_>) -> Option<Obstacle> {
        let sessions = self.stats.sessions(self.router.protocol);
        let levels = [
            (sessions.strong_reads_on_writer, "strong"),
            (sessions.session_reads_on_writer, "session"),
        ];
        let (_, level) = levels
            .into_iter()
            .max()
            .filter(|(count, _)| count * 2 >= stuck.on_writer)?;
        Some(Obstacle::new(
            format!("read_consistency is {level}, and no replica has the writes in time"),
            "Look for lag, a replica's delay or synchronous_commit = off, or choose a weaker read_consistency (docs/configure/read-write-split.md).",
        ))
    }
}
