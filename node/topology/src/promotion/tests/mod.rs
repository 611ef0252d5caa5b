//! Tests the rules against simulated servers: chosen incidents here, and random incidents in
//! `model`.

mod blockers;
mod cluster;
mod copies;
mod cutover;
mod diagnoses;
mod followed;
mod losses;
mod model;
mod ranking;
mod rebuilds;
mod rehearsal;
mod restores;
mod servers;
mod simulated_slots;
mod slots;
mod storage;
mod strong_reads;
mod synchronous;
mod takeovers;
mod topologies;
mod watermarks;
mod zones;

use quorumsql_types::Protocol::{self, Mysql, Pgsql};

use self::cluster::Cluster;
use self::servers::address;
use crate::PromotionRule;
use crate::decide::{AlertKind, RoleRequest};

/// A protected domain whose writer is `db:0`.
fn protected(protocol: Protocol, count: usize, min_copies: u8) -> Cluster {
    let mut cluster = Cluster::new(protocol, count, min_copies);
    cluster.pass(3);
    assert!(cluster.state.promotion.protected, "{:#?}", cluster.history);
    cluster.history.clear();
    cluster
}

impl Cluster {
    fn alert(&self, kind: AlertKind) -> &str {
        let found = self.alerts.iter().find(|alert| alert.kind == kind);
        &found
            .unwrap_or_else(|| panic!("no {kind} in {:#?} after {:#?}", self.alerts, self.history))
            .text
    }

    fn actions(&self) -> Vec<&str> {
        self.history
            .iter()
            .filter_map(|entry| entry.split(':').next())
            .collect()
    }
}

#[test]
fn the_acker_that_has_received_most_is_promoted() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.domain.members[1].rule = PromotionRule::Prefer;
        cluster.servers.write(0);
        cluster.servers.receive(2);
        cluster.servers.crash(0);
        cluster.pass(2);
        assert_eq!(
            (cluster.writer(), cluster.actions()),
            (Some(2), vec!["revoke", "promote", "open"])
        );
        assert!(cluster.state.promotion.protected && !cluster.has_lost_writes());
        assert!(
            cluster
                .alert(AlertKind::NeedsRejoin)
                .starts_with("db:0 was a primary")
        );
    }
}

#[test]
fn a_missing_acker_is_named_with_what_force_would_lose() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.unreached.insert(2);
        cluster.servers.crash(0);
        cluster.pass(20);
        let text = cluster.alert(AlertKind::PromotionRefused);
        assert!(
            text.contains("bring back db:2 or db:0")
                && text.contains("FORCE loses every acknowledged write that db:1 lacks"),
            "{text}"
        );
        let promote = |force| RoleRequest::Promote {
            server: address(1),
            force,
        };
        assert!(cluster.command(&promote(false)).is_err());
        cluster.command(&promote(true)).unwrap();
        cluster.pass(2);
        assert_eq!(cluster.writer(), Some(1));
        assert!(
            cluster
                .alert(AlertKind::Unprotected)
                .contains("Commits wait")
        );
    }
}

#[test]
fn a_replica_that_has_restarted_proves_nothing_unless_it_is_a_standby() {
    for (protocol, writer) in [(Mysql, None), (Pgsql, Some(1))] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.servers.crash(0);
        cluster.servers.crash(2);
        cluster.servers.start(2, false);
        cluster.pass(5);
        assert_eq!(cluster.writer(), writer);
    }
}

#[test]
fn a_restarted_writer_is_opened_again_unless_it_may_have_dropped_commits() {
    for (truncates, writer) in [(false, 0), (true, 1)] {
        let mut cluster = protected(Mysql, 3, 2);
        cluster.servers.crash(0);
        cluster.servers.start(0, truncates);
        cluster.pass(5);
        assert_eq!(cluster.writer(), Some(writer), "{:#?}", cluster.history);
        assert!(cluster.state.promotion.protected && !cluster.has_lost_writes());
    }
}

#[test]
fn with_one_copy_commits_go_on_only_after_the_log_says_unprotected() {
    for (protocol, copies) in [(Mysql, &[1, 2][..]), (Pgsql, &[1])] {
        for &min_copies in copies {
            let mut cluster = protected(protocol, 2, min_copies);
            cluster.servers.crash(1);
            let before = cluster.servers.acknowledged.len();
            cluster.pass(6);
            assert_eq!(cluster.actions(), ["unprotect", "remove_acker"]);
            assert_eq!(cluster.servers.acknowledged.len() > before, min_copies == 1);
            cluster.servers.crash(0);
            cluster.servers.start(1, false);
            cluster.pass(6);
            assert!(
                cluster
                    .alert(AlertKind::PromotionRefused)
                    .contains("not protected")
            );
            cluster.servers.start(0, false);
            cluster.pass(8);
            assert_eq!(
                (cluster.writer(), cluster.state.promotion.protected),
                (Some(0), true)
            );
        }
    }
}

#[test]
fn the_wait_for_a_lost_host_counts_towards_the_stall() {
    for protocol in [Mysql, Pgsql] {
        for (waited_s, is_unprotected) in [(0, false), (3, true)] {
            let mut cluster = protected(protocol, 2, 1);
            cluster.servers.crash(1);
            cluster.unreached.insert(1);
            cluster.interrupt();
            cluster.now += std::time::Duration::from_secs(waited_s);
            cluster.pass(1);
            assert_eq!(cluster.state.promotion.protected, !is_unprotected);
        }
    }
}

#[test]
fn a_freeze_stops_all_but_an_operators_promotion() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.state.frozen = true;
    cluster.servers.crash(0);
    let before = cluster.operations;
    cluster.pass(10);
    assert_eq!((cluster.operations, cluster.history.len()), (before, 0));
    cluster
        .command(&RoleRequest::Promote {
            server: address(2),
            force: false,
        })
        .unwrap();
    cluster.pass(2);
    assert_eq!(cluster.writer(), Some(2));
}

#[test]
fn a_switchover_whose_target_falls_behind_goes_back() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.servers.isolated.insert(2);
        cluster.pass(1);
        cluster
            .command(&RoleRequest::Switchover { server: address(2) })
            .unwrap();
        cluster.pass(6);
        assert_eq!(
            cluster.actions()[..4],
            ["drain", "revoke", "promote", "open"]
        );
        assert_eq!(
            (cluster.writer(), cluster.state.promotion.protected),
            (Some(0), true)
        );
    }
}

/// Any change of the Raft log or of a verdict drops a round, also between an operation and its entry.
#[test]
fn a_dropped_round_does_not_hold_up_a_promotion() {
    for (protocol, is_switchover) in [(Mysql, true), (Pgsql, true), (Mysql, false), (Pgsql, false)]
    {
        for ticks in 0.. {
            let mut cluster = protected(protocol, 3, 2);
            cluster.domain.members[1].rule = PromotionRule::Prefer;
            if is_switchover {
                let request = RoleRequest::Switchover { server: address(1) };
                cluster.command(&request).unwrap();
            } else {
                cluster.servers.crash(0);
            }
            cluster.pass_ticks(ticks);
            if cluster.writer() == Some(1) {
                break;
            }
            cluster.interrupt();
            // Less than the executor's timeout.
            cluster.pass(2);
            assert!(
                cluster.writer() == Some(1) && !cluster.has_lost_writes(),
                "{protocol:?}, dropped after {ticks} ticks: {:#?}",
                cluster.history
            );
        }
    }
}

#[test]
fn a_replica_that_must_not_write_follows_the_new_writer_and_confirms_nothing() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 4, 2);
        cluster.domain.members[1].rule = PromotionRule::MustNot;
        cluster.pass(3);
        cluster.servers.crash(0);
        cluster.pass(3);
        assert_eq!(
            (cluster.writer(), cluster.servers.all[1].source),
            (Some(2), Some(2))
        );
        assert_eq!(
            Vec::from_iter(&cluster.state.promotion.ackers),
            [&address(3)]
        );
    }
}

#[test]
fn an_old_primary_gets_back_the_commits_that_it_has_dropped() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.crash(0);
    cluster.pass(2);
    cluster.servers.start(0, true);
    cluster.pass(3);
    cluster
        .command(&RoleRequest::Switchover { server: address(0) })
        .unwrap();
    cluster.pass(2);
    assert_eq!(cluster.writer(), Some(0));
    assert!(!cluster.has_lost_writes());
}

#[test]
fn a_freeze_does_not_hide_that_the_protection_has_ended() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.state.frozen = true;
    cluster.servers.crash(0);
    cluster.servers.start(0, false);
    cluster.servers.all[0].is_writable = true;
    let before = cluster.operations;
    cluster.pass(5);
    assert_eq!(
        (cluster.actions(), cluster.operations),
        (vec!["unprotect"], before)
    );
}

#[test]
fn an_operator_opens_a_restarted_writer_of_a_frozen_domain() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.state.frozen = true;
    cluster.servers.crash(0);
    cluster.servers.start(0, false);
    cluster.pass(1);
    cluster
        .command(&RoleRequest::Promote {
            server: address(0),
            force: false,
        })
        .unwrap();
    cluster.pass(3);
    assert!(cluster.servers.all[0].is_writable && cluster.state.promotion.protected);
}

#[test]
fn a_switchover_in_a_frozen_domain_leaves_no_replica_behind() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.state.frozen = true;
    cluster
        .command(&RoleRequest::Switchover { server: address(1) })
        .unwrap();
    cluster.pass(3);
    let sources: Vec<_> = cluster.servers.all.iter().map(|one| one.source).collect();
    assert_eq!(
        (cluster.writer(), sources),
        (Some(1), vec![Some(1), None, Some(1)])
    );
}
