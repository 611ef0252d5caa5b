//! Counts and logs the statements that the whitelist lacks. The counts feed `stats_*_firewall`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};

use quorumsql_config::origin::Origin;
use quorumsql_config::whitelist::Entry;
use quorumsql_observe::stats::budget::Budget;
use quorumsql_observe::stats::recent::{RecentRows, excerpt, unix_seconds};

use super::Verdict;

/// The maximum number of lines that a worker logs per second, since clients can send any number of
/// distinct digests.
const LINES_PER_SECOND: u32 = 10;

/// The counters of one statement that the whitelist lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnlistedRow {
    /// The digest text.
    pub text: String,
    /// How often the statement was let through.
    pub detected: u64,
    /// How often the statement was refused.
    pub blocked: u64,
    /// The first occurrence, in Unix seconds.
    pub first_seen: u64,
    /// The latest occurrence, in Unix seconds.
    pub last_seen: u64,
    /// The address of the client that sent the statement last.
    pub last_client: Box<str>,
}

/// The unlisted statements of one worker and protocol.
#[derive(Debug)]
pub struct Unlisted {
    /// The counters, keyed by the whitelist entry that would allow the statement.
    pub rows: RecentRows<Entry, UnlistedRow>,
    /// The current Unix second, and the number of lines logged in it.
    logged: (u64, u32),
}

impl Unlisted {
    /// Creates one worker's table. The workers share the node's row limit through `budget`.
    pub fn new(budget: Budget) -> Self {
        Self {
            rows: RecentRows::new(budget),
            logged: (0, 0),
        }
    }

    /// Counts a statement, and logs it when it is first detected and first blocked.
    pub fn note(&mut self, origin: &Origin, verdict: &Verdict<'_>) {
        let now = unix_seconds();
        let entry = Entry {
            user: origin.user.to_string(),
            client_address: verdict.client_address.into(),
            schema: origin.schema.to_string(),
            flag: verdict.flag,
            digest: verdict.digest,
        };
        let row = self.rows.row(entry, || UnlistedRow {
            text: excerpt(verdict.text),
            detected: 0,
            blocked: 0,
            first_seen: now,
            last_seen: now,
            last_client: Box::default(),
        });
        row.last_seen = now;
        row.last_client.clone_from(&origin.client_addr);
        let (count, what) = match verdict.injection {
            Some(_) => (&mut row.blocked, "blocked as SQL injection"),
            None if verdict.blocks() => (&mut row.blocked, "blocked"),
            None => (&mut row.detected, "detected unknown"),
        };
        *count += 1;
        if self.logged.0 != now {
            self.logged = (now, 0);
        }
        if *count == 1 && self.logged.1 < LINES_PER_SECOND {
            self.logged.1 += 1;
            tracing::warn!(
                schema = &*origin.schema,
                fingerprint = verdict.injection,
                digest_text = format!("{:.200}", row.text),
                "Firewall {what} query with digest 0x{:016X} from user {}@{}",
                verdict.digest,
                origin.user,
                origin.client_addr
            );
        }
    }
}

/// Merges the rows of several workers into one table.
pub fn merge(rows: Vec<(Entry, UnlistedRow)>) -> BTreeMap<Entry, UnlistedRow> {
    let mut sums = BTreeMap::new();
    for (entry, row) in rows {
        let sum = match sums.entry(entry) {
            Vacant(place) => {
                place.insert(row);
                continue;
            }
            Occupied(sum) => sum.into_mut(),
        };
        sum.detected += row.detected;
        sum.blocked += row.blocked;
        sum.first_seen = sum.first_seen.min(row.first_seen);
        if row.last_seen > sum.last_seen {
            (sum.last_seen, sum.last_client) = (row.last_seen, row.last_client);
        }
    }
    sums
}
