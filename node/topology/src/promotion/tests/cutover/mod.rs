//! Tests the rules of a cutover together with those of `decide` and `promotion`: chosen incidents
//! here, and random incidents in `model`.

mod leader;
mod model;
mod sides;

use self::leader::{Bug, Leader};
use self::sides::{LIMIT, SIZE};
use super::servers::{address, index};
use crate::cutover::{Cutover, Follower, Operation, Stage};
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::rebuild;
use crate::{ConfirmFrom, Reason};

const TARGET: usize = SIZE;

impl Leader {
    /// A cutover that has just entered `stage`.
    fn in_stage(min_copies: Option<u8>, stage: Stage) -> Self {
        let mut leader = Self::new(min_copies);
        leader.cut_over(TARGET).unwrap();
        leader.reach(Some(stage));
        leader
    }

    #[track_caller]
    fn reach(&mut self, stage: Option<Stage>) {
        for _ in 0..1000 {
            if self.stage() == stage {
                return;
            }
            self.step();
        }
        panic!("no {stage:?} after {:#?}", self.history);
    }

    #[track_caller]
    fn ends_on(&mut self, writer: usize, entry: &str) {
        self.reach(None);
        let has_entry = self.history.iter().any(|one| one.contains(entry));
        assert_eq!(
            (self.check_service(), self.writer(), has_entry),
            (Ok(()), Some(writer), true),
            "{:#?}",
            self.history
        );
    }

    fn holds_clients(&self) -> bool {
        self.state
            .cutover
            .as_ref()
            .is_some_and(Cutover::holds_clients)
    }
}

#[test]
fn a_domain_moves_and_comes_back_without_another_entry() {
    for (min_copies, is_frozen) in [(None, false), (Some(2), false), (Some(1), true)] {
        let mut leader = Leader::new(min_copies);
        leader.state.frozen = is_frozen;
        for target in [TARGET, 0] {
            leader.history.clear();
            leader.cut_over(target).unwrap();
            leader.pass(8);
            let actions: Vec<_> = leader
                .history
                .iter()
                .filter_map(|entry| entry.split(':').next())
                .collect();
            let all = [
                "attach", "drain", "fence", "catch_up", "turn", "move", "admit", "tidy",
            ];
            assert_eq!(
                actions,
                all[usize::from(min_copies.is_none())..],
                "{:#?}",
                leader.history
            );
            leader.ends_on(target, "accepts clients");
            assert_eq!(leader.alerts, []);
        }
    }
}

#[test]
fn the_serving_side_fails_over_and_gets_its_limits() {
    for stage in [Stage::CatchUp, Stage::Turn, Stage::Open] {
        let mut leader = Leader::in_stage(Some(2), stage);
        let writer = leader.writer().unwrap();
        leader.sides.crash(writer);
        leader.ends_on(writer + 1, "is promoted");
    }
}

#[test]
fn a_late_abort_leaves_the_failover_alone() {
    let mut leader = Leader::in_stage(Some(2), Stage::Turn);
    leader.sides.crash(0);
    for _ in 0..100 {
        leader.step();
        leader.command(&RoleRequest::Abort).unwrap();
    }
    leader.ends_on(1, "is promoted");
}

#[test]
fn undo_does_not_wait_for_a_dead_target() {
    let mut leader = Leader::in_stage(Some(2), Stage::Turn);
    leader.sides.crash(TARGET);
    leader.reach(Some(Stage::Tidy));
    assert!(!leader.holds_clients() && leader.sides.admits_writes(0));
    leader.pass(2);
    assert_eq!(leader.alerts[0].kind, AlertKind::FollowerBroken);
    leader.domain.members.truncate(SIZE);
    leader.ends_on(0, "undone: down: db:3");
}

#[test]
fn the_hold_ends_without_a_writer_and_the_limits_stay_due() {
    for stage in [Stage::Turn, Stage::Open] {
        let mut leader = Leader::in_stage(None, stage);
        let writer = leader.writer().unwrap();
        leader.sides.crash(writer);
        leader.pass(3);
        assert!(!leader.holds_clients() && leader.alerts[0].text.contains("shop 200"));
        leader.change_holder();
        leader.sides.servers.start(writer, false);
        leader.ends_on(writer, "end_hold");
    }
}

#[test]
fn a_paused_leader_cannot_close_the_source_after_the_undo() {
    for (bug, limit) in [(None, LIMIT), (Some(Bug::KeepsOldSessions), 0)] {
        let mut leader = Leader::in_stage(None, Stage::Fence);
        leader.bug = bug;
        // The round begins, inspects each server, and decides to close the source.
        (0..2 * SIZE + 2).for_each(|_| leader.tick());
        leader.change_holder();
        leader.command(&RoleRequest::Abort).unwrap();
        leader.reach(None);
        leader.deliver_late_statements();
        assert_eq!(leader.sides.limit(0), limit);
    }
}

#[test]
fn a_standby_of_either_side_that_does_not_replay_is_named() {
    for standby in [2, TARGET + 2] {
        let mut leader = Leader::in_stage(None, Stage::Fence);
        leader.sides.servers.block(standby, false);
        leader.ends_on(
            0,
            &format!("lag: could not replay the primary's WAL on db:{standby}"),
        );
        leader.state.downtimes.insert(address(standby));
        leader.cut_over(TARGET).unwrap();
        leader.ends_on(TARGET, "move");
    }
}

#[test]
fn a_side_that_is_open_against_the_plan_undoes_the_cutover() {
    let mut leader = Leader::in_stage(None, Stage::Fence);
    leader.bug = Some(Bug::Skips(Operation::Close));
    leader.ends_on(0, "shop on db:0 has been opened");

    let mut leader = Leader::in_stage(None, Stage::Turn);
    leader.sides.run(TARGET, &Operation::Open, 0).unwrap();
    leader.reach(None);
    assert_eq!((leader.writer(), leader.sides.limit(0)), (Some(0), LIMIT));
}

#[test]
fn abort_works_until_the_deciding_entry_and_other_moves_wait() {
    let mut leader = Leader::in_stage(Some(2), Stage::Turn);
    for request in [
        RoleRequest::Switchover { server: address(1) },
        RoleRequest::Promote {
            server: address(1),
            force: true,
        },
        RoleRequest::AcceptIdentity,
    ] {
        assert_eq!(
            leader.command(&request).unwrap_err().reason,
            Reason::Cutover
        );
    }
    assert_eq!(
        rebuild::order(&leader.situation(), &address(1), 1, false),
        Err("a cutover is under way")
    );
    assert!(leader.cut_over(TARGET).is_err());
    leader.command(&RoleRequest::Abort).unwrap();
    leader.ends_on(0, "undone: aborted");

    leader.cut_over(TARGET).unwrap();
    leader.reach(Some(Stage::Open));
    assert!(leader.command(&RoleRequest::Abort).is_err());
    leader.ends_on(TARGET, "move");
}

#[test]
fn only_an_unfinished_rebuild_refuses_a_cutover() {
    use rebuild::Stage::{Copy, Ordered, Start, Streams};
    let mut leader = Leader::new(Some(2));
    for stage in [Ordered, Copy, Start, Streams] {
        let order = rebuild::Order {
            stage,
            ..rebuild::Order::default()
        };
        leader.state.rebuilds.insert(address(1), order);
        assert_eq!(leader.cut_over(TARGET).is_ok(), stage == Streams);
    }
    leader.ends_on(TARGET, "move");
}

#[test]
fn a_quarantine_of_the_target_undoes_the_cutover_and_can_be_lifted() {
    let mut leader = Leader::in_stage(Some(2), Stage::CatchUp);
    let server = address(TARGET);
    leader
        .command(&RoleRequest::Quarantine {
            server: server.clone(),
        })
        .unwrap();
    leader.ends_on(0, "undone: setup");
    assert!(
        leader
            .cut_over(TARGET)
            .unwrap_err()
            .text
            .contains("RELEASE")
    );
    leader.command(&RoleRequest::Release { server }).unwrap();
    leader.cut_over(TARGET).unwrap();
    leader.ends_on(TARGET, "move");
}

#[test]
fn the_target_needs_a_standby_in_another_zone_if_the_source_has_one() {
    let mut leader = Leader::new(Some(1));
    leader.domain.policy.confirm_from = ConfirmFrom::OtherSegment;
    for (member, zone) in leader.domain.members.iter_mut().zip([1, 2, 2, 1, 1, 1]) {
        member.segment = Some(zone);
    }
    assert!(
        leader
            .cut_over(TARGET)
            .unwrap_err()
            .text
            .contains("in another segment")
    );
    leader.domain.members[5].segment = Some(2);
    leader.cut_over(TARGET).unwrap();
    leader.reach(Some(Stage::Open));
    let promotion = &leader.state.promotion;
    assert!(promotion.protected && promotion.ackers.iter().map(index).eq([5]));
}

#[test]
fn a_dead_follower_has_its_own_alert_and_delays_no_failover() {
    let mut leader = Leader::new(Some(2));
    let follower = Follower {
        server: address(TARGET),
        lag_bytes: None,
        fault: None,
    };
    let kinds = |leader: &mut Leader| {
        let mut alerts = [leader.monitor(), leader.alerts.clone()].concat();
        follower.amend(&leader.state, &leader.sightings, &mut alerts);
        Vec::from_iter(alerts.iter().map(|alert| alert.kind))
    };
    assert_eq!(kinds(&mut leader), []);
    leader.sides.crash(TARGET);
    leader.pass(5);
    assert_eq!(kinds(&mut leader), [AlertKind::FollowerBroken]);
    [0, 4, 5].into_iter().for_each(|at| leader.sides.crash(at));
    leader.pass(3);
    leader.ends_on(1, "is promoted");
}
