//! The choice among replicas of which one is errant, paused or stuck.

use quorumsql_basics::random::SeededRandom;
use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::model::seeds;
use super::protected;
use super::servers::address;
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::{Backlog, Hold, Inspection, Step};
use crate::{Position, PromotionRule};

/// The writer dies after a commit that only `receivers` get.
fn die_after_commit(cluster: &mut Cluster, receivers: &[usize]) {
    cluster.servers.write(0);
    receivers.iter().for_each(|at| cluster.servers.receive(*at));
    cluster.servers.crash(0);
}

#[test]
fn a_sound_replica_with_every_write_is_promoted_and_refusals_are_foretold() {
    let mut refusals = 0;
    for seed in seeds() {
        let mut random = SeededRandom(seed);
        let count = 2 + random.below(3);
        let mut cluster = protected(Mysql, count, 1);
        cluster.domain.members[1].rule = PromotionRule::Prefer;
        let errant: Vec<_> = (1..count).filter(|_| random.below(2) == 0).collect();
        errant
            .iter()
            .for_each(|at| cluster.servers.write_errant(*at));
        // Otherwise the writer dies before any round has seen the errant transactions.
        if random.below(2) == 0 {
            cluster.pass(1);
            let named: String = errant
                .iter()
                .map(|at| format!(", errant db:{at}"))
                .collect();
            let result = if errant.is_empty() {
                "ready"
            } else {
                "refused"
            };
            assert_eq!(cluster.rehearsed(), format!("{result}{named}"));
        }
        let receivers: Vec<_> = (1..count).filter(|_| random.below(2) == 0).collect();
        die_after_commit(&mut cluster, &receivers);
        if count > 2 && random.below(2) == 0 {
            cluster.change_holder();
        }
        cluster.pass(5);
        let has_all = |at: &usize| receivers.is_empty() || receivers.contains(at);
        let best = (1..count).filter(has_all).find(|at| !errant.contains(at));
        assert_eq!(cluster.writer(), best, "seed {seed}: {:#?}", cluster.alerts);
        assert!(!cluster.has_lost_writes());
        for sound in (1..count).filter(|at| !errant.contains(at)) {
            assert!(cluster.servers.all[sound].errants.is_empty(), "seed {seed}");
        }
        if best.is_none() {
            let text = cluster.alert(AlertKind::PromotionRefused);
            assert!(text.contains("has errant transactions"), "{text}");
            refusals += 1;
        }
    }
    assert!(0 < refusals && refusals < seeds().end);
}

#[test]
fn a_target_copies_nothing_from_an_errant_follower() {
    let mut cluster = protected(Mysql, 3, 1);
    cluster.domain.members[1].rule = PromotionRule::Prefer;
    die_after_commit(&mut cluster, &[1, 2]);
    while cluster.state.promotion.step != Some(Step::Promote) {
        cluster.pass_ticks(1);
    }
    assert!(!cluster.servers.all[1].is_writable);
    cluster.servers.write_errant(2);
    cluster.change_holder();
    cluster.pass(10);
    assert!(cluster.servers.all[1].is_writable && cluster.servers.all[1].errants.is_empty());
}

#[test]
fn a_former_writers_commits_are_not_errant() {
    for forgets in [false, true] {
        let mut cluster = protected(Mysql, 2, 1);
        cluster
            .command(&RoleRequest::Switchover { server: address(1) })
            .unwrap();
        cluster.pass(5);
        cluster.servers.crash(1);
        if forgets {
            cluster.change_holder();
        }
        cluster.pass(3);
        assert_eq!(cluster.writer(), Some(0), "{:#?}", cluster.alerts);
    }
}

#[test]
fn only_force_promotes_an_errant_replica() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.write_errant(1);
    cluster.pass(1);
    let promote = |force| RoleRequest::Promote {
        server: address(1),
        force,
    };
    let refusal = cluster.command(&promote(false)).unwrap_err();
    assert!(refusal.text.contains("it has errant"), "{}", refusal.text);
    cluster.command(&promote(true)).unwrap();
    cluster.pass(5);
    assert_eq!(cluster.writer(), Some(1));
}

#[test]
fn errant_transactions_are_left_out_of_either_kind_of_position() {
    let base = protected(Mysql, 2, 1).servers.inspect(1);
    let from_writers = |kind: fn(String) -> Position, [received, history, errant]: [&str; 3]| {
        let replica = Inspection {
            received: kind(received.into()),
            history: kind(history.into()),
            errant: Some(kind(errant.into())),
            ..base.clone()
        };
        replica.received_from_writers().to_string()
    };
    assert_eq!(
        from_writers(Position::GtidSet, ["a:1-9,b:1-4", "", "b:4"]),
        "a:1-9,b:1-3"
    );
    for (received, expected) in [("0-2-7", "0-1-5"), ("0-1-6", "0-1-6")] {
        assert_eq!(
            from_writers(Position::GtidList, [received, "0-3-2,0-1-5,0-2-7", "0-2-7"]),
            expected
        );
    }
}

#[test]
fn a_paused_or_stuck_replica_holds_up_a_failover_only_with_the_last_write() {
    for protocol in [Mysql, Pgsql] {
        for (receivers, writer) in [(&[1, 2][..], Some(2)), (&[1], None)] {
            let mut cluster = protected(protocol, 4, 2);
            cluster.domain.members[1].rule = PromotionRule::Prefer;
            cluster.servers.all[1].hold = (protocol == Pgsql).then_some(Hold::Paused);
            cluster.servers.all[1].has_apply_error = protocol == Mysql;
            die_after_commit(&mut cluster, receivers);
            cluster.pass(5);
            assert_eq!(cluster.writer(), writer, "{:#?}", cluster.alerts);
            assert!(!cluster.has_lost_writes());
        }
    }
}

#[test]
fn a_paused_standby_is_waited_for_while_it_can_confirm_or_must_follow() {
    for (min_copies, cause) in [(1, "proven to receive nothing"), (2, "set min_copies = 1")] {
        let mut cluster = protected(Pgsql, 3, min_copies);
        cluster.servers.all[1].hold = Some(Hold::Paused);
        cluster.unreached.insert(0);
        if min_copies == 2 {
            cluster.servers.crash(0);
        }
        cluster.pass(5);
        let text = cluster.alert(AlertKind::PromotionWaits);
        assert!(
            text.contains(cause) && text.contains("To do: resume replay on db:1"),
            "{text}"
        );
        cluster.servers.all[1].hold = None;
        cluster.pass(5);
        assert!(cluster.writer() > Some(0) && !cluster.has_lost_writes());
    }
}

#[test]
fn a_torn_record_puts_no_paused_standby_ahead() {
    let mut sound = protected(Pgsql, 2, 1).servers.inspect(1);
    sound.is_revoked = true;
    let wal = sound.wal.as_mut().unwrap();
    wal.flushed += 5;
    let mut paused = Inspection {
        received: Position::Lsn(wal.flushed),
        backlog: Backlog::Applying,
        ..sound.clone()
    };
    assert!(sound.has_all_of(&paused));
    paused.wal.as_mut().unwrap().flushed += 1;
    assert!(!sound.has_all_of(&paused));
}
