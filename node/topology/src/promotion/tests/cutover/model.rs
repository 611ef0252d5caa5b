//! Checks the invariant of a cutover under random writes, crashes, network cuts, failed operations,
//! commands and changes of the leader. A failure prints its seed and the log.

use quorumsql_basics::random::SeededRandom;

use super::super::model::seeds;
use super::super::servers::address;
use super::leader::{Bug, Leader};
use super::sides::{LIMIT, SIZE, identity};
use crate::cutover::{Operation, Stage};
use crate::decide::RoleRequest;

const TICKS: usize = 300;

impl Leader {
    /// Checks that only the logged side admits writes, and that its writer has all acknowledged ones.
    fn check_safety(&self) -> Result<(), &'static str> {
        for at in (0..2 * SIZE).filter(|at| self.sides.admits_writes(*at)) {
            if self.state.identity != Some(identity(at)) {
                return Err("the other side admits writes");
            } else if self.writer() == Some(at) && !self.sides.is_whole(at) {
                return Err("a write is lost or doubled");
            } else if self.writer() == Some(at) && self.sides.would_repeat_a_number(at) {
                return Err("the sequence is behind");
            }
        }
        Ok(())
    }

    /// Checks that no work is left, and that a client's write reaches both sides.
    pub(super) fn check_service(&mut self) -> Result<(), &'static str> {
        self.check_safety()?;
        let writer = self.writer().ok_or("no writer")?;
        let follower = follower(writer);
        let before = self.sides.acknowledged().count();
        self.sides.write(writer);
        (0..20 * SIZE).for_each(|step| self.sides.replicate(step % (2 * SIZE)));
        // A failover loses the slot.
        let can_follow = writer % SIZE == 0
            && !self.sides.rebuilt.contains(&writer)
            && self.sides.is_primary(follower);
        Err(
            if self.sides.limit(writer) != LIMIT || self.sides.acknowledged().count() == before {
                "clients are not served"
            } else if self.stage().is_some() {
                "the cutover has not ended"
            } else if self.state.promotion.protected != self.domain.is_managed() {
                "the domain is unprotected"
            } else if can_follow
                && (!self.sides.is_whole(follower) || self.sides.slots.contains_key(&follower))
            {
                "the other side does not follow"
            } else {
                return Ok(());
            },
        )
    }

    fn heal(&mut self) {
        (self.unreached, self.sides.servers.isolated, self.blocker) = Default::default();
        (0..2 * SIZE).for_each(|at| self.sides.servers.start(at, false));
    }

    /// Rebuilds the servers that cannot follow the writer, as the alerts advise.
    fn rebuild_strays(&mut self) {
        let Some(writer) = self.writer() else { return };
        for at in (0..2 * SIZE).filter(|at| at / SIZE == writer / SIZE && *at != writer) {
            if !self.sides.servers.all[at].is_connected
                && !self.state.promotion.ackers.contains(&address(at))
            {
                self.sides.rebuild(at, writer);
            }
        }
    }
}

/// The first primary of the other side.
fn follower(writer: usize) -> usize {
    if writer < SIZE { SIZE } else { 0 }
}

fn simulate(leader: &mut Leader, seed: u64) -> Result<(), &'static str> {
    let mut random = SeededRandom(seed);
    let calm = [15, 40, 100][random.below(3)];
    // Without this, early faults would keep most runs from the later stages.
    let first_fault = random.below(160);
    // A subscription that always keeps up would hide a missing mark.
    let lag = [1, 60][random.below(2)];
    for tick in 0..TICKS {
        // The checks refuse a writer without the slot.
        if let Some(writer) = leader
            .writer()
            .filter(|at| leader.stage().is_none() && leader.sides.slots.contains_key(at))
        {
            drop(leader.cut_over(follower(writer)));
        }
        leader.sides.write(random.below(2 * SIZE));
        for _ in 0..6 {
            let at = random.below(2 * SIZE);
            if !at.is_multiple_of(SIZE)
                || leader.stage() >= Some(Stage::CatchUp)
                || random.below(lag) == 0
            {
                leader.sides.replicate(at);
            }
        }
        if tick == first_fault || tick > first_fault && random.below(calm) == 0 {
            disturb(leader, &mut random);
        }
        match random.below(100) {
            0 => leader.heal(),
            1..3 => leader.deliver_late_statements(),
            3..20 => manage_from_outside(leader, random.below(2 * SIZE)),
            _ => {}
        }
        leader.tick();
        leader.check_safety()?;
    }
    leader.heal();
    for _ in 0..10 {
        leader.pass(2);
        leader.check_safety()?;
        leader.deliver_late_statements();
        if leader.check_service().is_ok() {
            break;
        }
        leader.rebuild_strays();
    }
    leader.check_service()
}

fn disturb(leader: &mut Leader, random: &mut SeededRandom) {
    let at = [0, SIZE, random.below(2 * SIZE)][random.below(3)];
    match random.below(16) {
        0..3 => leader.sides.crash(at),
        3 => {
            leader.sides.crash(at);
            leader.sides.servers.start(at, false);
        }
        4 => drop(leader.unreached.insert(at)),
        5..7 => drop(leader.sides.servers.isolated.insert(at)),
        7..11 => leader.change_holder(),
        11..13 if leader.stage().is_some_and(|stage| stage != Stage::Tidy) => {
            drop(leader.command(&RoleRequest::Abort))
        }
        13 => leader.blocker = Some("a session has an open transaction"),
        _ => leader.loses_answer = true,
    }
}

/// Replaces a dead writer of an unmanaged domain, as a manager does that loses no acknowledged write.
/// The promotion may lose the executor's commits, as long as the executor still watches the limits.
fn manage_from_outside(leader: &mut Leader, at: usize) {
    let is_watched = leader.stage().is_some_and(|stage| stage != Stage::Tidy);
    let sides = &leader.sides;
    let standby = &leader.sides.servers.all[at];
    let Some(dead) = standby
        .source
        .filter(|source| !sides.servers.all[*source].is_up)
    else {
        return;
    };
    let has_all = standby.log == sides.servers.all[dead].log;
    let may_lose = is_watched && sides.is_whole(at) && !sides.would_repeat_a_number(at);
    if !leader.domain.is_managed()
        && leader.writer() == Some(dead)
        && standby.is_up
        && (has_all || may_lose)
    {
        leader.sides.promote(at);
    }
}

fn leader_of(seed: u64) -> Leader {
    Leader::new([None, Some(1), Some(2)][seed as usize % 3])
}

#[test]
fn one_side_admits_writes_and_has_them_all_and_clients_are_served_in_the_end() {
    let mut unseen = vec![
        "move: db:0 is the primary",
        "undone: aborted",
        "undone: drain",
        "undone: lag",
        "has restarted",
        "end_hold",
        "admit: db:1",
        "admit: db:4",
    ];
    for seed in seeds() {
        let mut leader = leader_of(seed);
        assert_eq!(
            simulate(&mut leader, seed),
            Ok(()),
            "seed {seed}: {:#?} {:#?}",
            leader.history,
            leader.alerts
        );
        unseen.retain(|path| !leader.history.iter().any(|entry| entry.contains(path)));
    }
    assert_eq!(unseen, [""; 0], "no seed has taken these paths");
}

#[test]
fn the_model_notices_a_missing_part_of_the_argument() {
    for (bug, harm) in [
        (
            Bug::Skips(Operation::EndClients),
            "the other side admits writes",
        ),
        (Bug::Skips(Operation::Mark), "a write is lost or doubled"),
        (
            Bug::Skips(Operation::CopySequences),
            "the sequence is behind",
        ),
    ] {
        let shows_harm = |seed| {
            let mut leader = leader_of(seed);
            leader.bug = Some(bug.clone());
            simulate(&mut leader, seed) == Err(harm)
        };
        assert!(seeds().any(shows_harm), "{bug:?}");
    }
}
