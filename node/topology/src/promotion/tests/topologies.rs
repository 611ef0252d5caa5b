//! Shapes and faults of replication other than a dead writer with healthy replicas.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::address;
use crate::PromotionRule;
use crate::decide::AlertKind;
use crate::promotion::Operation;

impl Cluster {
    fn stop_replication(&mut self, at: usize) {
        self.servers.run(at, &Operation::Revoke).unwrap();
    }
}

#[test]
fn after_the_death_of_all_servers_the_writer_returns() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        (0..3).for_each(|at| cluster.servers.crash(at));
        cluster.pass(5);
        assert!(
            cluster
                .alert(AlertKind::PromotionRefused)
                .contains("bring back")
        );
        (0..3).for_each(|at| cluster.servers.start(at, false));
        cluster.pass(8);
        cluster.assert_healed(0);
    }
}

#[test]
fn a_writer_without_replicas_is_named_and_never_replaced() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = Cluster::new(protocol, 1, 2);
        assert_eq!(cluster.operations_in(2), 0);
        assert!(
            cluster
                .alert(AlertKind::Unprepared)
                .contains("add a replica")
        );
        cluster.servers.crash(0);
        cluster.pass(5);
        assert_eq!((cluster.writer(), cluster.history.len()), (Some(0), 0));
    }
}

#[test]
fn a_writer_that_only_its_replicas_reach_is_replaced_without_loss() {
    for protocol in [Mysql, Pgsql] {
        for backlog in [0, 30] {
            let mut cluster = protected(protocol, 3, 2);
            for _ in 0..backlog {
                cluster.servers.write(0);
                cluster.servers.receive(2);
            }
            cluster.unreached.insert(0);
            cluster.pass(5);
            assert!(cluster.writer() > Some(0) && !cluster.has_lost_writes());
        }
    }
}

#[test]
fn stopped_replicas_are_started_and_cause_no_failover() {
    for protocol in [Mysql, Pgsql] {
        for (count, min_copies, dead) in [(2, 1, None), (3, 2, None), (3, 2, Some(2))] {
            let mut cluster = protected(protocol, count, min_copies);
            (1..count).for_each(|at| cluster.stop_replication(at));
            dead.into_iter().for_each(|at| cluster.servers.crash(at));
            cluster.pass(8);
            assert!(
                cluster.servers.all[1].is_connected && cluster.state.promotion.protected,
                "{protocol:?} {count} {dead:?}: {:?} {:?}",
                cluster.history,
                cluster.alerts
            );
            dead.into_iter()
                .for_each(|at| cluster.servers.start(at, false));
            cluster.pass(5);
            cluster.assert_healed(0);
        }
    }
}

#[test]
fn a_replica_that_confirms_against_its_rule_is_dismissed() {
    let mut cluster = protected(Mysql, 4, 2);
    cluster.domain.members[3].rule = PromotionRule::MustNot;
    cluster.pass(5);
    let source = address(0);
    let confirms = true;
    let within = None;
    cluster
        .servers
        .run(
            3,
            &Operation::Attach {
                source,
                confirms,
                within,
            },
        )
        .unwrap();
    cluster.pass(5);
    assert_eq!(cluster.actions(), ["remove_acker", "unprotect", "protect"]);
    assert!(!cluster.servers.inspect(3).confirms);
}

#[test]
fn replicas_of_a_replica_move_to_the_writer_whatever_ails_the_chain() {
    let faults: [fn(&mut Cluster); 7] = [
        |_| {},
        |it| it.servers.crash(1),
        |it| [1, 3].into_iter().for_each(|at| it.servers.crash(at)),
        |it| (1..4).for_each(|at| it.servers.crash(at)),
        |it| it.unreached.extend([1]),
        |it| it.servers.isolated.extend([1]),
        |it| (2..4).for_each(|at| it.stop_replication(at)),
    ];
    for protocol in [Mysql, Pgsql] {
        for fault in faults {
            let mut cluster = Cluster::new(protocol, 4, 2);
            (2..4).for_each(|at| cluster.servers.all[at].source = Some(1));
            fault(&mut cluster);
            cluster.pass(5);
            assert!(
                cluster.servers.all[2..]
                    .iter()
                    .all(|one| !one.is_up || one.source == Some(0))
            );
            (cluster.unreached, cluster.servers.isolated) = Default::default();
            (1..4).for_each(|at| cluster.servers.start(at, false));
            cluster.pass(8);
            cluster.assert_healed(0);
        }
    }
}

#[test]
fn a_replica_that_only_its_own_source_admits_stays_there() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = Cluster::new(protocol, 3, 2);
        (
            cluster.servers.all[2].source,
            cluster.servers.all[2].is_refused,
        ) = (Some(1), true);
        cluster.pass(20);
        assert!(cluster.servers.inspect(2).receives_from(&address(1)));
    }
}

#[test]
fn a_failover_ends_a_ring_of_two_sources() {
    let faults: [fn(&mut Cluster); 3] = [
        |it| it.servers.crash(0),
        |it| it.unreached.extend([0]),
        |it| {
            (1..3).for_each(|at| it.stop_replication(at));
            it.servers.crash(0);
        },
    ];
    for fault in faults {
        let mut cluster = Cluster::new(Mysql, 3, 2);
        (
            cluster.servers.all[0].source,
            cluster.servers.all[0].is_running,
        ) = (Some(1), true);
        cluster.pass(3);
        fault(&mut cluster);
        cluster.pass(5);
        assert_eq!(
            (cluster.writer(), cluster.servers.all[1].source),
            (Some(1), None)
        );
        assert!(cluster.state.promotion.protected && !cluster.has_lost_writes());
    }
}
