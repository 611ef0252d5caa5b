//! The state that the clients and the operator of one round share.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::client::Protocol;
use sha2::{Digest as _, Sha256};
use tokio::sync::RwLock;

use super::features::{FEATURES, Feature};
use super::lab::{Lab, NODES};
use super::servers::{DATABASES, OWNERS, Role};

pub(super) const CLIENTS: usize = 12;
/// The operator's number among the owners, for the log and the random numbers.
pub(super) const OPERATOR: usize = OWNERS;
/// A seed that is a multiple of this has all features.
const ALL_FEATURES_EVERY: u64 = 16;
const SHOWN_STEPS: usize = 40;
const SHOWN_FAULTS: usize = 5;

pub(super) struct Round {
    pub(super) protocol: Protocol,
    seed: u64,
    pub(super) features: Vec<Feature>,
    /// The addresses that clients use. The fewer nodes, the more clients compete for one pool.
    pub(super) nodes: Vec<String>,
    pub(super) direct: String,
    pub(super) finished_steps: AtomicUsize,
    /// Counts the starts and the ends of switchovers, and so is odd during one.
    pub(super) switchover_edges: AtomicUsize,
    /// Locked for writing while a node's client ports are closed.
    pub(super) ports: RwLock<()>,
    pub(super) is_over: AtomicBool,
    started: Instant,
    records: Mutex<BTreeMap<usize, Record>>,
    faults: Mutex<Vec<String>>,
}

/// The record of a session's steps.
#[derive(Default)]
pub(super) struct Record {
    log: Vec<String>,
    /// Writes with a higher number may be committed, although the direct twin has not committed them.
    pub(super) doubt_above: Option<usize>,
    pub(super) has_ended: bool,
}

/// All sessions of one client use the same database, so a pause of the other never holds it up.
pub(super) fn database_of(owner: usize) -> &'static str {
    DATABASES[usize::from(owner % CLIENTS >= CLIENTS * 2 / 3)]
}

/// The seed is hashed, because neighbouring seeds would begin with similar numbers.
fn random(seed: u64, purpose: &str) -> SeededRandom {
    let hash = Sha256::digest(format!("{seed} {purpose}"));
    SeededRandom(u64::from_le_bytes(hash[..8].try_into().unwrap()))
}

impl Round {
    pub(super) fn new(lab: &Lab, seed: u64) -> Self {
        let mut random = random(seed, "features");
        let mut features = FEATURES.to_vec();
        if !seed.is_multiple_of(ALL_FEATURES_EVERY) {
            // A switchover takes as long as several rounds.
            features.retain(|&feature| {
                random.once_in(if feature == Feature::Switchover { 8 } else { 2 })
            });
        }
        let left_out = std::env::var("QUORUMSQL_TOGETHER_WITHOUT").unwrap_or_default();
        features.retain(|feature| !left_out.contains(&format!("{feature:?}")));
        let nodes = &NODES[..random.of(&[1, 1, 2, 3])];
        Self {
            protocol: lab.protocol,
            seed,
            features,
            nodes: nodes.iter().map(|&node| lab.address(node)).collect(),
            direct: lab.servers.address(Role::Separate),
            finished_steps: AtomicUsize::new(0),
            switchover_edges: AtomicUsize::new(0),
            ports: RwLock::new(()),
            is_over: AtomicBool::new(false),
            started: Instant::now(),
            records: Mutex::default(),
            faults: Mutex::default(),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn random(&self, owner: usize) -> SeededRandom {
        random(self.seed, &owner.to_string())
    }

    pub(super) fn steps(&self) -> usize {
        self.finished_steps.load(SeqCst)
    }

    pub(super) fn record<T>(&self, owner: usize, access: impl FnOnce(&mut Record) -> T) -> T {
        access(self.records.lock().entry(owner).or_default())
    }

    pub(super) fn log(&self, owner: usize, line: String) {
        let line = format!("{:9.3} {line}", self.started.elapsed().as_secs_f64());
        self.record(owner, |record| record.log.push(line));
    }

    pub(super) fn doubt(&self, owner: usize, above: usize) {
        self.record(owner, |record| record.doubt_above = Some(above));
    }

    pub(super) fn fault(&self, owner: usize, fault: &str) {
        let steps = self.record(owner, |record| record.last(SHOWN_STEPS));
        self.faults
            .lock()
            .push(format!("FAULT of owner {owner}: {fault}\n{steps}"));
    }

    /// Notes a fault that is no single session's, with the last steps of all open sessions.
    pub(super) fn common_fault(&self, fault: &str) {
        let mut text = format!("FAULT: {fault}");
        for (owner, record) in self.records.lock().range(..OPERATOR) {
            if !record.has_ended {
                text += &format!("\nowner {owner}:\n{}", record.last(4));
            }
        }
        self.faults.lock().insert(0, text);
    }

    /// Describes the round's faults, if any.
    pub(super) fn report(&self) -> Option<String> {
        let faults = self.faults.lock();
        (!faults.is_empty()).then(|| {
            format!(
                "QUORUMSQL_SEED={} with {:?} has {} faults\n{}\nthe operator:\n{}",
                self.seed,
                self.features,
                faults.len(),
                faults[..faults.len().min(SHOWN_FAULTS)].join("\n"),
                self.record(OPERATOR, |record| record.last(usize::MAX))
            )
        })
    }
}

impl Record {
    fn last(&self, lines: usize) -> String {
        self.log[self.log.len().saturating_sub(lines)..].join("\n")
    }
}
