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
use crate::promotion::{
    Entry, KnownMachines, Synchrony, TESTIMONY_TIME, Testimony, Waiting, Witnesses, may_be_replaced,
};
use crate::{
    DomainKind, DomainState, Executor, GaleraFacts, Group, MinorityPolicy, MysqlFacts, PgsqlFacts,
    PromotionRule, Readers, ReplicationSource, ServerFacts,
};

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

pub(super) fn standby_name(standby: &ServerAddress) -> String {
    format!("<{standby}>")
}

pub(super) fn source(address: &ServerAddress, server_id: u64) -> ReplicationSource {
    ReplicationSource {
        host: address.host.to_string(),
        port: address.port,
        server_id,
        receiving: true,
        ..ReplicationSource::default()
    }
}

/// The facts of a server that is read-only if it has a source.
pub(super) fn mysql(server_id: u64, source: Option<ReplicationSource>) -> ServerFacts {
    ServerFacts::Mysql(MysqlFacts {
        read_only: Some(source.is_some()),
        server_id,
        sources: Some(Vec::from_iter(source)),
        ..MysqlFacts::default()
    })
}

pub(super) fn pgsql(timeline: u32, source: Option<ReplicationSource>) -> ServerFacts {
    ServerFacts::Pgsql(PgsqlFacts {
        in_recovery: source.is_some(),
        timeline: Some(timeline),
        sources: Some(Vec::from_iter(source)),
        ..PgsqlFacts::default()
    })
}

impl Cluster {
    /// Whether the first servers prove the writer, if they have these `facts` and this `synchrony`.
    fn is_proven_by(&self, facts: &[ServerFacts], synchrony: &Synchrony) -> bool {
        let testimony = |server: &ServerAddress| {
            let facts = facts.get(index(server))?.clone();
            let synchrony = synchrony.clone();
            Some((
                Testimony {
                    facts,
                    machine: None,
                    synchrony,
                },
                TICK,
            ))
        };
        let witnesses = Witnesses {
            domain: &self.domain,
            state: &self.state,
            testimony: &testimony,
            known: &KnownMachines::default(),
            standby_name,
        };
        witnesses.writer_proven_at().is_some()
    }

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
            let from = own.source.filter(|source| source.is_receiving)?;
            return (own.confirms || self.servers.is_pgsql).then(|| Testimony {
                facts: mysql(0, Some(source(&from.address, 0))),
                machine: None,
                synchrony: Synchrony::Confirms,
            });
        }
        let synchrony = match &own.waiting {
            Waiting::Off => Synchrony::WaitsForNone {
                has_restarted: false,
            },
            Waiting::For(named) => {
                Synchrony::WaitsForNames(named.iter().map(standby_name).collect())
            }
            Waiting::ForAny | Waiting::Otherwise(_) => Synchrony::WaitsForAny,
        };
        let facts = mysql(0, None);
        Some(Testimony {
            facts,
            machine: None,
            synchrony,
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
        let witnesses = Witnesses {
            domain: &self.domain,
            state: &node.state,
            testimony: &testimony,
            known: &KnownMachines::default(),
            standby_name,
        };
        let proven_at = witnesses.writer_proven_at();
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
    let is_proven = |has_restarted| {
        let synchrony = Synchrony::WaitsForNone { has_restarted };
        cluster.is_proven_by(&[mysql(1, None)], &synchrony)
    };
    assert_eq!((is_proven(false), is_proven(true)), (true, false));
}

#[test]
fn where_another_tool_promotes_a_replica_that_receives_from_the_writer_proves_it() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.domain.policy.executor = Executor::None;
    let alias = ServerAddress {
        host: "10.0.0.1".into(),
        port: 1,
    };
    let from = |address: &ServerAddress, id| Some(source(address, id));
    let stopped = ReplicationSource {
        receiving: false,
        ..source(&address(0), 1)
    };
    let follower = pgsql(4, from(&address(0), 0));
    for (facts, expected) in [
        (vec![mysql(1, None)], false),
        (vec![mysql(1, None), mysql(2, from(&alias, 1))], true),
        (vec![mysql(1, None), mysql(2, from(&address(0), 7))], false),
        (vec![mysql(1, None), mysql(2, Some(stopped))], false),
        (vec![pgsql(4, None), pgsql(4, from(&alias, 0))], true),
        (vec![pgsql(4, None), pgsql(5, from(&address(0), 0))], false),
        // A cascade, a demoted writer, and a promotion that one replica has missed.
        (vec![pgsql(4, None), pgsql(4, from(&address(2), 0))], false),
        (vec![pgsql(4, from(&alias, 0)), follower.clone()], false),
        (vec![pgsql(4, None), follower, pgsql(5, None)], false),
    ] {
        let is_proven = cluster.is_proven_by(&facts, &Synchrony::Unknown);
        assert_eq!(is_proven, expected, "{facts:?}");
    }
}

#[test]
fn a_galera_writer_is_proven_by_its_quorum() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.domain.kind = DomainKind::Galera(Group {
        backup: quorumsql_types::HostgroupId(30),
        offline: quorumsql_types::HostgroupId(40),
        max_writers: 1,
        readers: Readers::All,
        max_transactions_behind: 0,
    });
    let is_proven = |primary: [bool; 2]| {
        let facts = primary.map(|primary| {
            ServerFacts::Galera(GaleraFacts {
                primary,
                ..GaleraFacts::default()
            })
        });
        cluster.is_proven_by(&facts, &Synchrony::Unknown)
    };
    assert!(is_proven([true, false]) && !is_proven([false, true]));
}

#[test]
fn a_single_server_shared_storage_and_the_operators_choice_need_no_proof() {
    let mut domain = protected(Pgsql, 2, 1).domain;
    domain.policy.executor = Executor::None;
    assert!(may_be_replaced(&domain, None));
    let aurora = ServerFacts::Pgsql(PgsqlFacts {
        shared_storage: true,
        ..PgsqlFacts::default()
    });
    assert!(!may_be_replaced(&domain, Some(&aurora)));
    let mut single = domain.clone();
    single.members.truncate(1);
    domain.policy.minority = MinorityPolicy::ServeUnproven;
    assert!(!may_be_replaced(&single, None) && !may_be_replaced(&domain, None));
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
