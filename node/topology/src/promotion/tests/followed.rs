//! Checks the proof of a node without a leader, where another tool promotes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_basics::random::SeededRandom;
use quorumsql_types::Protocol::{self, Mysql, Pgsql};
use quorumsql_types::ServerAddress;

use super::model::seeds;
use super::protected;
use super::servers::address;
use super::strong_reads::{mysql, pgsql, source, standby_name};
use crate::promotion::{KnownMachines, ProofGap, Synchrony, TESTIMONY_TIME, Testimony, Witnesses};
use crate::{
    Assignment, Domain, DomainState, Executor, Reason, ReplicationSource, Role, ServerFacts,
};

const STEP: Duration = Duration::from_millis(50);

/// What a machine shows the monitor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shows {
    Primary,
    Promoted,
    Stream,
    StoppedStream,
    /// The monitor lacks its grant.
    Nothing,
    /// The replica follows a primary that has no row.
    Stranger,
    Down,
}

/// The machines, of which the first is the writer, and one node's knowledge of them.
struct Site {
    domain: Domain,
    state: DomainState,
    machines: Vec<Shows>,
    restarts: Vec<u32>,
    /// The machine behind each name.
    names: Vec<usize>,
    heard: BTreeMap<ServerAddress, (Testimony, Duration)>,
    known: KnownMachines,
    now: Duration,
}

impl Site {
    /// A site whose node has heard all servers, and the leader.
    fn new(protocol: Protocol, names: &[usize]) -> Self {
        let mut cluster = protected(protocol, names.len(), 1);
        cluster.domain.policy.executor = Executor::None;
        let count = names.iter().max().unwrap() + 1;
        let mut site = Self {
            domain: cluster.domain,
            state: cluster.state,
            machines: vec![Shows::Stream; count],
            restarts: vec![0; count],
            names: names.into(),
            heard: BTreeMap::new(),
            known: KnownMachines::default(),
            now: Duration::ZERO,
        };
        site.machines[0] = Shows::Primary;
        site.hear_leader();
        site
    }

    fn facts(&self, machine: usize) -> Option<ServerFacts> {
        let shows = self.machines[machine];
        let is_pgsql = self.domain.id.protocol == Pgsql;
        let link = match shows {
            Shows::Down => return None,
            Shows::Primary | Shows::Promoted => None,
            Shows::Stranger => Some(source(&address(9), 99)),
            Shows::Stream | Shows::StoppedStream | Shows::Nothing => Some(ReplicationSource {
                receiving: shows == Shows::Stream,
                ..source(&address(0), 1)
            }),
        };
        let timeline = 1 + u32::from(matches!(shows, Shows::Promoted | Shows::Stranger));
        let mut facts = if is_pgsql {
            pgsql(timeline, link)
        } else {
            mysql(machine as u64 + 1, link)
        };
        match (&mut facts, shows) {
            (ServerFacts::Mysql(facts), Shows::Nothing) => facts.sources = None,
            (ServerFacts::Pgsql(facts), Shows::Nothing | Shows::StoppedStream) => {
                facts.timeline = None;
                facts.sources = (shows == Shows::StoppedStream).then(Vec::new);
            }
            _ => {}
        }
        Some(facts)
    }

    fn ask(&mut self, name: usize) {
        let machine = self.names[name];
        if let Some(facts) = self.facts(machine) {
            let testimony = Testimony {
                facts,
                machine: Some(format!("{machine}.{}", self.restarts[machine])),
                synchrony: Synchrony::Unknown,
            };
            self.heard.insert(address(name), (testimony, self.now));
        }
    }

    /// Lets all earlier testimony end, and asks under each name.
    fn ask_all(&mut self) {
        self.now += TESTIMONY_TIME;
        (0..self.names.len()).for_each(|name| self.ask(name));
    }

    fn hear_leader(&mut self) {
        self.ask_all();
        self.known = self.judge(Duration::MAX, |witnesses| witnesses.note_machines());
    }

    fn judge<T>(&self, max_age: Duration, rule: impl Fn(&Witnesses<'_, Duration>) -> T) -> T {
        let testimony = |server: &ServerAddress| {
            let heard = self.heard.get(server);
            heard.filter(|(_, at)| self.now - *at < max_age).cloned()
        };
        rule(&Witnesses {
            domain: &self.domain,
            state: &self.state,
            testimony: &testimony,
            known: &self.known,
            standby_name,
        })
    }

    fn has_proof(&self) -> bool {
        let proven_at = self.judge(Duration::MAX, |witnesses| witnesses.writer_proven_at());
        proven_at.is_some_and(|at| self.now < at + TESTIMONY_TIME)
    }

    /// The gaps after a round of questions; `None` if the writer is proven.
    fn gaps(&mut self) -> Option<Vec<ProofGap>> {
        self.ask_all();
        let gaps = |witnesses: &Witnesses<'_, Duration>| {
            Vec::from_iter(witnesses.gaps().into_iter().map(|(_, gap)| gap))
        };
        (!self.has_proof()).then(|| self.judge(TESTIMONY_TIME, gaps))
    }
}

/// The names of a site. The last name is a reader endpoint, unless it is the only replica's.
const LAYOUTS: [&[usize]; 5] = [&[0, 1], &[0, 1, 2], &[0, 1, 0], &[0, 1, 1], &[0, 1, 2, 0]];
const HARMLESS: [Shows; 3] = [Shows::Stream, Shows::StoppedStream, Shows::Nothing];

fn random_site(seed: u64) -> (Site, SeededRandom) {
    let mut random = SeededRandom(seed);
    let site = Site::new(random.of(&[Mysql, Pgsql]), random.of(&LAYOUTS));
    (site, random)
}

#[test]
fn replicas_that_answer_and_are_not_promoted_always_prove_the_writer() {
    for seed in seeds() {
        let (mut site, mut random) = random_site(seed);
        let count = site.machines.len();
        for _ in 0..50 {
            let replica = 1 + random.below(count - 1);
            site.machines[replica] = random.of(&HARMLESS);
            site.restarts[replica] += u32::from(random.once_in(5));
            if let Some(endpoint) = site.names.get_mut(count) {
                *endpoint = random.below(count);
            }
            if random.once_in(3) {
                site.hear_leader();
            }
            assert_eq!(site.gaps(), None, "seed {seed}: {:?}", site.machines);
        }
    }
}

/// The one exception is a replica that the node still sees to follow the old writer.
#[test]
fn the_proof_ends_soon_after_a_promotion_whatever_the_names_do() {
    for seed in seeds() {
        let (mut site, mut random) = random_site(seed);
        let count = site.machines.len();
        let successor = 1 + random.below(count - 1);
        let mut promoted_at = None;
        for step in 0..200 {
            site.now += STEP;
            if step == 60 {
                promoted_at = Some(site.now);
                site.machines[1..].fill(Shows::Down);
            }
            let replica = 1 + random.below(count - 1);
            site.machines[replica] = match promoted_at {
                None => random.of(&HARMLESS),
                Some(_) if replica == successor => random.of(&[Shows::Promoted, Shows::Down]),
                Some(_) => random.of(&[Shows::StoppedStream, Shows::Nothing, Shows::Down]),
            };
            if random.once_in(20) {
                let name = 1 + random.below(site.names.len() - 1);
                site.names[name] = random.below(count);
            }
            site.ask(random.below(site.names.len()));
            let is_late = promoted_at.is_some_and(|at| site.now >= at + TESTIMONY_TIME);
            assert!(!(is_late && site.has_proof()), "seed {seed}, step {step}");
        }
    }
}

#[test]
fn the_gaps_name_what_is_wrong() {
    use Shows::{Down, Nothing, Primary, Promoted, StoppedStream, Stranger, Stream};
    for protocol in [Mysql, Pgsql] {
        for (machines, expected) in [
            (&[Primary, Down][..], Some(vec![ProofGap::Silent])),
            (&[Down, StoppedStream], Some(vec![ProofGap::Silent])),
            (&[StoppedStream, Promoted], Some(vec![ProofGap::ReadOnly])),
            (&[Primary, Stranger], Some(vec![ProofGap::OtherSource])),
            (&[Primary, Stream, Promoted], Some(vec![ProofGap::Primary])),
            (
                &[Primary, Down, Nothing],
                Some(vec![ProofGap::Silent, ProofGap::Hidden]),
            ),
            (&[Primary, Down, Stream], None),
        ] {
            let mut site = Site::new(protocol, &[0, 1, 2][..machines.len()]);
            site.machines = machines.into();
            assert_eq!(site.gaps(), expected, "{protocol:?} {machines:?}");
        }
    }
}

#[test]
fn a_name_that_has_fallen_back_to_the_writer_does_not_speak_for_its_replica() {
    let mut site = Site::new(Pgsql, &[0, 1]);
    site.names[1] = 0;
    site.hear_leader();
    assert_eq!(site.gaps(), Some(vec![ProofGap::Alias]));

    let mut lone = Site::new(Pgsql, &[0, 0]);
    assert_eq!(lone.gaps(), None);
    // A node that starts without a leader cannot tell the two sites apart.
    lone.known = KnownMachines::default();
    assert_eq!(lone.gaps(), Some(vec![ProofGap::Alias]));
}

#[test]
fn the_other_side_of_a_cutover_is_no_sign_of_a_promotion() {
    for follower in [Shows::Promoted, Shows::Down] {
        let mut site = Site::new(Pgsql, &[0, 1]);
        site.machines[1] = follower;
        assert_ne!(site.gaps(), None);
        let foreign = Assignment::new(Role::Quarantined, Reason::WrongCluster);
        site.state.roles.insert(address(1), foreign);
        assert_eq!(site.gaps(), None, "{follower:?}");
    }
}

#[test]
fn before_the_first_decision_the_rows_name_the_writer() {
    let mut site = Site::new(Mysql, &[0, 1, 2]);
    site.state = DomainState::default();
    site.domain.members[0].hostgroup = site.domain.id.writer;
    assert_eq!(site.gaps(), None);
    site.machines[2] = Shows::Promoted;
    assert_eq!(site.gaps(), Some(vec![ProofGap::Primary]));
}
