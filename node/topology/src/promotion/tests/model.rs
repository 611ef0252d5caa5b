//! Checks the invariant under random writes, confirmations, network cuts, crashes, commands and
//! changes of the leader. A failure prints its seed and the log.

use quorumsql_basics::random::SeededRandom;
use quorumsql_types::Protocol;

use super::cluster::Cluster;
use super::servers::{Servers, address, index};
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::{Cause, Problem, Step};

const EVENTS: usize = 3000;

/// The seeds from this one on have zones.
const FIRST_WITH_ZONES: u64 = 1 << 20;

/// A seed that enlists a replica in the primary's own segment, which few seeds do.
const ENLISTS_IN_OWN_SEGMENT: u64 = FIRST_WITH_ZONES + 36;

/// The zone of each server, and `min_copies`. Each layout outlasts its first zone.
const LAYOUTS: [(&[u32], u8); 4] = [
    (&[1, 1, 2, 2], 2),
    (&[1, 1, 2, 3], 2),
    (&[1, 1, 2], 1),
    (&[1, 1, 1, 2, 2], 2),
];

pub(super) fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("QUORUMSQL_LONG").is_some() {
        2000
    } else {
        64
    }
}

/// The cluster after the events of `seed`; an error is the cluster that has lost a write.
fn simulate(seed: u64, mutate: fn(&mut Servers)) -> Result<Cluster, Box<Cluster>> {
    let protocol = [Protocol::Mysql, Protocol::Pgsql][seed as usize % 2];
    let (count, min_copies) = [(3, 2), (4, 2), (2, 1), (3, 1)][seed as usize / 2 % 4];
    let mut cluster = Cluster::new(protocol, count, min_copies);
    let mut random = SeededRandom(seed);
    if seed >= FIRST_WITH_ZONES {
        let (zones, min_copies) = LAYOUTS[seed as usize / 2 % 4];
        cluster = Cluster::with_zones(protocol, zones, min_copies);
    }
    mutate(&mut cluster.servers);
    cluster.pass(2);
    if protocol == Protocol::Pgsql && seed / 8 % 4 != 3 {
        cluster.keep_slots();
    }
    for _ in 0..EVENTS {
        event(&mut cluster, &mut random);
        if cluster.has_lost_writes() {
            return Err(Box::new(cluster));
        }
    }
    Ok(cluster)
}

pub(super) fn event(cluster: &mut Cluster, random: &mut SeededRandom) {
    let at = random.below(cluster.servers.all.len());
    match random.below(100) {
        0..6 => cluster.servers.write(at),
        6..36 => cluster.servers.receive(at),
        36..58 => cluster.servers.apply(at),
        58..97 => cluster.tick(),
        _ if random.below(4) == 0 && lose_target(cluster, random) => {}
        _ => disturb(cluster, random, at),
    }
}

/// Crashes or cuts off the target in step `promote`, which is too short for other disturbances to
/// hit often. Returns whether that step is running.
fn lose_target(cluster: &mut Cluster, random: &mut SeededRandom) -> bool {
    let promotion = &cluster.state.promotion;
    let Some(target) =
        (promotion.target.as_ref()).filter(|_| promotion.step == Some(Step::Promote))
    else {
        return false;
    };
    let target = index(target);
    cluster.servers.write(target);
    if random.below(2) == 0 {
        cluster.servers.crash(target);
    } else {
        cluster.unreached.insert(target);
    }
    true
}

fn disturb(cluster: &mut Cluster, random: &mut SeededRandom, at: usize) {
    let server = address(at);
    let writer = cluster.writer();
    let primary = writer.or(cluster.state.promotion.target.as_ref().map(index));
    let victim = primary.filter(|_| random.below(2) == 0).unwrap_or(at);
    match random.below(52) {
        0..2 => cluster.servers.crash(victim),
        2 if cluster.domain.has_zones() => cluster.lose_zone_of(victim),
        2..4 => drop(cluster.unreached.insert(victim)),
        4 => drop(cluster.servers.isolated.insert(victim)),
        5..14 => cluster.servers.start(at, random.below(4) == 0),
        14..23 => {
            cluster.unreached.remove(&at);
            cluster.contested.remove(&at);
            cluster.announcing.remove(&at);
            cluster.servers.all[at].is_full = false;
            cluster.servers.isolated.remove(&at);
        }
        23..28 => cluster.change_holder(),
        28..30 => drop(cluster.command(&RoleRequest::Switchover { server })),
        30..32 => drop(cluster.command(&RoleRequest::Promote {
            server,
            force: false,
        })),
        32 => drop(cluster.command(&RoleRequest::Abort)),
        33 => {
            cluster.state.downtimes.insert(server);
            cluster.interrupt();
        }
        34..37 => cluster.state.downtimes.clear(),
        40..42 => drop(cluster.servers.block(at, random.below(4) > 0)),
        42..46 => cluster.servers.all[at].hold = None,
        37 if random.below(2) == 0 => cluster.servers.write_errant(at),
        46 => {
            cluster.contested.insert(victim);
            cluster.servers.isolated.insert(victim);
        }
        47 => cluster.servers.all[victim].is_full = true,
        48..52 => drop(cluster.announcing.insert(victim)),
        _ => rejoin(cluster, at),
    }
}

/// Rebuilds a server that cannot follow the writer, as the alerts advise.
fn rejoin(cluster: &mut Cluster, at: usize) {
    let Some(writer) = cluster.writer().filter(|writer| *writer != at) else {
        return;
    };
    let server = &cluster.servers.all[at];
    let log = &cluster.servers.all[writer].log;
    let is_apart =
        server.is_writable || !server.skipped.is_empty() || !log.starts_with(&server.log);
    if is_apart && !cluster.state.promotion.ackers.contains(&address(at)) {
        cluster.servers.rebuild(at, writer);
    }
}

#[test]
fn no_acknowledged_write_is_lost_and_every_domain_recovers() {
    let mut promotions = 0;
    let mut forced = 0;
    let mut unseen = vec![
        "the cluster ends session",
        "note_position: a synchronous replica has had",
        "is reached by no synchronous replica",
        "has a full disk",
        "revoke: the target",
        "because no other segment does",
        "is in the primary's segment",
    ];
    let all = seeds()
        .chain(FIRST_WITH_ZONES..FIRST_WITH_ZONES + seeds().end / 2)
        .chain([ENLISTS_IN_OWN_SEGMENT]);
    for seed in all.clone() {
        let mut cluster = simulate(seed, |_| {}).unwrap_or_else(|lost| {
            panic!(
                "seed {seed} lost a write: {:#?} {:?}",
                lost.history, lost.servers
            )
        });
        promotions += cluster
            .history
            .iter()
            .filter(|entry| entry.contains("is promoted at"))
            .count();
        let count = cluster.servers.all.len();
        (
            cluster.unreached,
            cluster.servers.isolated,
            cluster.state.downtimes,
        ) = Default::default();
        for at in 0..count {
            cluster.servers.start(at, false);
            cluster.servers.all[at].hold = None;
            cluster.servers.all[at].is_full = false;
            cluster.contested.remove(&at);
        }
        cluster.pass(12);
        assert!(
            !cluster.has_lost_writes(),
            "seed {seed}: {:#?}",
            cluster.history
        );
        if cluster.writer().is_none() {
            // Restarts have destroyed the proof, and the operator is told so.
            let told = cluster.alerts.iter().find(|alert| {
                matches!(
                    alert.kind,
                    AlertKind::PromotionRefused | AlertKind::PromotionWaits
                )
            });
            assert!(
                told.is_some_and(|alert| alert.text.contains("FORCE")),
                "seed {seed}: {:#?} {:#?}",
                cluster.history,
                cluster.alerts
            );
            assert!(
                !cluster.keeps_whole_writer_out(),
                "seed {seed}: {:#?}",
                cluster.history
            );
            let furthest = (0..count).max_by_key(|at| cluster.servers.all[*at].log.len());
            let force = RoleRequest::Promote {
                server: address(furthest.unwrap()),
                force: true,
            };
            cluster.command(&force).unwrap();
            cluster.pass(12);
            forced += 1;
        }
        if let Some(writer) = cluster.writer() {
            cluster.servers.adopt_errants(writer);
        }
        for _ in 0..2 {
            (0..count).for_each(|at| rejoin(&mut cluster, at));
            cluster.pass(6);
        }
        unseen.retain(|path| !cluster.history.iter().any(|entry| entry.contains(path)));
        let state = &cluster.state.promotion;
        let ackers = cluster.wanted_ackers();
        assert_eq!(
            (state.step, state.protected, &state.ackers),
            (None, true, &ackers),
            "seed {seed}: {:#?} {:#?} {:#?}",
            cluster.history,
            cluster.alerts,
            cluster.servers
        );
        if let Some(writer) = cluster
            .writer()
            .filter(|_| cluster.servers.slots.is_granted)
        {
            // The target of a promotion may have lacked the copy of the slot.
            cluster.servers.all[writer]
                .slots
                .capture
                .get_or_insert(false);
            cluster.servers.slots.consumed.clear();
            let is_whole = cluster.consumer_advances()
                && (cluster.servers.all.iter()).all(|one| one.slots.capture.is_some())
                && cluster.servers.all[writer].slots.awaited.len() == ackers.len();
            assert!(is_whole, "seed {seed}: {:#?}", cluster.servers);
        }
        let is_about_slots = |problem: &Problem| problem.cause == Cause::Slot;
        let problems = &cluster.rehearsal.as_ref().expect("a rehearsal").problems;
        assert!(
            problems.iter().all(is_about_slots),
            "seed {seed}: {problems:#?}"
        );
    }
    assert_eq!(unseen, [""; 0], "no seed has taken these paths");
    let runs = all.count();
    assert!(
        promotions > runs && forced < runs / 4,
        "{promotions} promotions, {forced} forced"
    );
}

#[test]
fn writes_resume_after_the_loss_of_a_zone_or_of_its_writer_at_any_moment() {
    for seed in seeds() {
        let protocol = [Protocol::Mysql, Protocol::Pgsql][seed as usize % 2];
        let (zones, min_copies) = LAYOUTS[seed as usize / 2 % 4];
        let mut random = SeededRandom(seed);
        let mut cluster = Cluster::with_zones(protocol, zones, min_copies);
        for _ in 0..random.below(60) {
            let at = random.below(zones.len());
            match random.below(6) {
                0 => cluster.servers.write(0),
                1 => cluster.servers.apply(at),
                2 => cluster.tick(),
                _ => cluster.servers.receive(at),
            }
        }
        if random.below(3) == 0 {
            cluster.servers.crash(0);
        } else {
            cluster.lose_zone_of(0);
        }
        cluster.change_holder();
        cluster.pass(4);
        assert!(
            cluster.writer() > Some(0) && cluster.takes_writes(),
            "seed {seed}: {:#?}",
            cluster.history
        );
    }
}

#[test]
fn without_revoke_writes_are_lost_with_either_protocol() {
    for first in [0, 1] {
        // Few seeds hit the moment, and the search ends at the first.
        assert!(
            (first..2000)
                .step_by(2)
                .any(|seed| simulate(seed, |servers| servers.skips_revoke = true).is_err())
        );
    }
}

#[test]
fn without_the_list_of_standbys_a_consumer_gets_changes_that_are_lost() {
    let mutate = |servers: &mut Servers| servers.slots.skips_await = true;
    assert!(seeds().any(|seed| simulate(seed, mutate).is_err()));
}

#[test]
fn no_write_is_lost_that_a_copy_confirmed_before_the_last_round() {
    for seed in seeds() {
        let protocol = [Protocol::Mysql, Protocol::Pgsql][seed as usize % 2];
        let count = 2 + seed as usize / 2 % 2;
        let mut random = SeededRandom(seed);
        let mut cluster = super::protected(protocol, count, 1);
        cluster.servers.displace(1);
        (0..random.below(40)).for_each(|_| cluster.tick());
        (0..=random.below(3)).for_each(|_| cluster.servers.write(0));
        // The round that is under way, and the two that compare.
        (0..3 * (count + 3)).for_each(|_| cluster.tick());
        cluster.servers.crash(0);
        cluster.servers.stop_copy();
        for _ in 0..EVENTS / 4 {
            event(&mut cluster, &mut random);
            assert!(
                !cluster.has_lost_writes(),
                "seed {seed}: {:#?}",
                cluster.history
            );
        }
    }
}

#[test]
fn nothing_but_force_undoes_a_restore() {
    for seed in seeds() {
        let mut cluster = super::protected(Protocol::Pgsql, 3, 2);
        let mut random = SeededRandom(seed);
        cluster.restore(1 + seed as u32 % 2);
        cluster.pass(1);
        (0..EVENTS / 2).for_each(|_| event(&mut cluster, &mut random));
        let is_undone = cluster.servers.all[1..].iter().any(|one| one.is_writable);
        assert!(!is_undone, "seed {seed}: {:#?}", cluster.history);
    }
}
