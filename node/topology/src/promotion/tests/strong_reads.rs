//! Checks that a node which is cut off from the leader has no proof for a writer that was replaced.
//! The node reaches every server that runs, and asks each at random moments.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_basics::random::SeededRandom;
use quorumsql_types::Protocol::{Mysql, Pgsql};
use quorumsql_types::ServerAddress;

use super::cluster::{Cluster, TICK};
use super::model::{event, seeds};
use super::protected;
use super::servers::{address, index};
use crate::promotion::{Entry, TESTIMONY_TIME, Testimony, Waiting, writer_proven_at};
use crate::{DomainState, PromotionRule};

/// The shortest route lease, which leaves most of the work to the testimony.
const LEASE: Duration = Duration::from_millis(500);

pub(super) struct Node {
    /// The state when the node last heard the leader.
    state: DomainState,
    lease_ends: Instant,
    is_cut_off: bool,
    testimonies: BTreeMap<ServerAddress, (Testimony, Instant)>,
    /// A deliberate bug: the leader waits only for the lease.
    is_testimony_ignored: bool,
}

fn standby_name(standby: &ServerAddress) -> String {
    format!("<{standby}>")
}

impl Cluster {
    fn add_node(&mut self) -> &mut Node {
        self.node.insert(Node {
            state: self.state.clone(),
            lease_ends: self.now + LEASE,
            is_cut_off: false,
            testimonies: BTreeMap::new(),
            is_testimony_ignored: false,
        })
    }

    pub(super) fn must_wait_for_node(&self, entry: &Entry) -> bool {
        let (Some(node), Some(testimony_ends)) = (&self.node, entry.testimony_ends) else {
            return false;
        };
        let has_obeyed = node.state.writers().next().is_none();
        let may_have_testimony = self.now < testimony_ends && !node.is_testimony_ignored;
        !has_obeyed && (self.now < node.lease_ends || may_have_testimony)
    }

    fn testimony(&self, at: usize) -> Option<Testimony> {
        let own = self.servers.inspect(at);
        if !own.is_writable {
            let source = own.source.filter(|source| source.is_receiving)?;
            return (own.confirms || self.servers.is_pgsql)
                .then_some(Testimony::Follows(source.address));
        }
        Some(match &own.waiting {
            Waiting::Off => Testimony::WaitsForNone {
                has_restarted: false,
            },
            Waiting::For(named) => {
                Testimony::WaitsForNames(named.iter().map(standby_name).collect())
            }
            Waiting::ForAny | Waiting::Otherwise(_) => Testimony::WaitsForAny,
        })
    }

    /// The node reports to the leader if it can, and asks the server `at`.
    fn run_node(&mut self, at: usize) {
        let testimony = self.testimony(at).filter(|_| self.servers.all[at].is_up);
        let node = self.node.as_mut().unwrap();
        if !node.is_cut_off {
            node.state.clone_from(&self.state);
            node.lease_ends = self.now + LEASE;
        }
        if let Some(testimony) = testimony {
            node.testimonies.insert(address(at), (testimony, self.now));
        }
    }

    /// The writer by which the node would answer a `strong` read now.
    fn proven_writer(&self) -> Option<usize> {
        let node = self.node.as_ref()?;
        let testimony = |server: &ServerAddress| node.testimonies.get(server).cloned();
        let proven_at = writer_proven_at(&self.domain, &node.state, testimony, standby_name);
        let has_testimony = proven_at.is_some_and(|at| self.now < at + TESTIMONY_TIME);
        let writer = node.state.writers().next().map(index);
        writer.filter(|_| has_testimony || self.now < node.lease_ends)
    }

    fn may_read_stale(&self) -> bool {
        let both = self.proven_writer().zip(self.writer());
        both.is_some_and(|(proven, writer)| proven != writer)
    }

    /// Lets `seconds` pass, and checks the node at each tick.
    fn pass_with_node(&mut self, seconds: u32, check: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(seconds.into());
        while self.now < end {
            self.pass_ticks(1);
            (0..self.servers.all.len()).for_each(|at| self.run_node(at));
            assert!(check(self), "{:#?}", self.history);
        }
    }
}

/// The number of writers that were opened while the node was cut off; an error is the history that
/// ends with a stale read.
fn simulate(seed: u64, is_testimony_ignored: bool) -> Result<usize, Vec<String>> {
    let protocol = [Mysql, Pgsql][seed as usize % 2];
    let (count, min_copies) = [(3, 2), (4, 2), (2, 1), (3, 1)][seed as usize / 2 % 4];
    let mut cluster = protected(protocol, count, min_copies);
    let mut random = SeededRandom(seed);
    let mut unseen_openings = 0;
    cluster.add_node().is_testimony_ignored = is_testimony_ignored;
    for _ in 0..3000 {
        let before = cluster.writer();
        event(&mut cluster, &mut random);
        let is_opened = before.is_none() && cluster.writer().is_some();
        let node = cluster.node.as_mut().unwrap();
        unseen_openings += usize::from(is_opened && node.is_cut_off);
        node.is_cut_off ^= random.below(if node.is_cut_off { 1000 } else { 100 }) == 0;
        cluster.run_node(random.below(count));
        if cluster.may_read_stale() {
            return Err(cluster.history);
        }
    }
    Ok(unseen_openings)
}

#[test]
fn no_node_has_proof_for_a_replaced_writer() {
    let run = |seed| simulate(seed, false).unwrap_or_else(|log| panic!("seed {seed}: {log:#?}"));
    let runs = seeds().count() / 2;
    let unseen_openings: usize = seeds().take(runs).map(run).sum();
    assert!(unseen_openings > runs / 2, "{unseen_openings}");
}

#[test]
fn without_the_wait_for_the_testimony_reads_are_stale_with_either_protocol() {
    for first in [0, 1] {
        let mut seeds = (first..2000).step_by(2);
        assert!(seeds.any(|seed| simulate(seed, true).is_err()));
    }
}

#[test]
fn a_node_that_has_lost_only_the_leader_keeps_its_proof() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 1);
        cluster.add_node().is_cut_off = true;
        let has_proof = |cluster: &Cluster| cluster.proven_writer() == Some(0);
        cluster.pass_with_node(3, has_proof);
        cluster.servers.crash(1);
        cluster.pass_with_node(6, has_proof);

        // The proof returns when the writer waits for no replica.
        cluster.servers.crash(2);
        cluster.pass_with_node(6, |_| true);
        assert!(has_proof(&cluster), "{:#?}", cluster.history);
    }
}

#[test]
fn a_former_acker_that_still_follows_proves_nothing() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 4, 2);
        cluster.add_node().is_cut_off = true;
        cluster.domain.members[1].rule = PromotionRule::MustNot;
        cluster.pass_with_node(3, |cluster| cluster.proven_writer() == Some(0));
        cluster.unreached.extend([0, 1]);
        cluster.pass_with_node(6, |cluster| !cluster.may_read_stale());
        assert_eq!(cluster.servers.all[1].source, Some(0));
        assert!(matches!(cluster.writer(), Some(2 | 3)));
        assert_eq!(cluster.proven_writer(), None);
    }
}

#[test]
fn a_restart_that_ends_the_waiting_proves_nothing() {
    let cluster = protected(Mysql, 3, 2);
    let proven_at = |has_restarted| {
        let testimony = |_: &ServerAddress| Some((Testimony::WaitsForNone { has_restarted }, TICK));
        writer_proven_at(&cluster.domain, &cluster.state, testimony, standby_name)
    };
    assert_eq!((proven_at(false), proven_at(true)), (Some(TICK), None));
}

#[test]
fn a_promotion_does_not_wait_for_a_node_that_obeys() {
    let ticks_to_open = |protocol, has_node| {
        let mut cluster = protected(protocol, 3, 2);
        if has_node {
            cluster.add_node();
        }
        cluster.servers.crash(0);
        let opening = (0..1000).find(|_| {
            cluster.pass_ticks(1);
            if has_node {
                cluster.run_node(1);
            }
            matches!(cluster.writer(), Some(1 | 2))
        });
        opening.expect("a new writer")
    };
    for protocol in [Mysql, Pgsql] {
        assert_eq!(
            ticks_to_open(protocol, true),
            ticks_to_open(protocol, false)
        );
    }
}
