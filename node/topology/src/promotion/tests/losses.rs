//! Writers and targets that are lost in other ways than by a plain death.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use crate::decide::AlertKind;
use crate::promotion::Step;

/// Lets the leader work, without any replication, until `is_done`.
fn tick_until(cluster: &mut Cluster, is_done: fn(&Cluster) -> bool) {
    for _ in 0..1000 {
        if is_done(cluster) {
            return;
        }
        cluster.tick();
    }
    panic!("{:#?} {:#?}", cluster.history, cluster.alerts);
}

#[test]
fn after_a_stall_only_postgresql_is_replaced() {
    for (protocol, writer) in [(Pgsql, 1), (Mysql, 0)] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.servers.isolated.extend([1, 2]);
        cluster.pass(6);
        assert!(
            cluster
                .alert(AlertKind::Unprotected)
                .contains("no replica confirms")
        );
        cluster.servers.shut_down(0);
        cluster.servers.isolated.clear();
        cluster.pass(5);
        assert_eq!(cluster.writer(), Some(writer), "{:#?}", cluster.history);
        assert!(!cluster.has_lost_writes());
    }
}

#[test]
fn standbys_that_return_from_an_old_backup_are_not_promoted() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.servers.crash(1);
    cluster.servers.crash(2);
    cluster.pass(6);
    cluster.servers.crash(0);
    cluster.change_holder();
    for at in [1, 2] {
        cluster.servers.all[at].log.truncate(1);
        cluster.servers.start(at, false);
    }
    cluster.pass(5);
    assert!(
        cluster
            .alert(AlertKind::PromotionRefused)
            .contains("once had")
    );
}

#[test]
fn a_writer_that_one_node_reaches_is_replaced_once_no_replica_does() {
    for protocol in [Mysql, Pgsql] {
        for min_copies in [1, 2] {
            let mut cluster = protected(protocol, 3, min_copies);
            cluster.contested.insert(0);
            cluster.pass(10);
            assert_eq!(cluster.history, [""; 0]);
            cluster.servers.isolated.insert(0);
            cluster.pass(6);
            assert_eq!(cluster.actions(), ["revoke", "promote", "open"]);
            assert!(cluster.writer() == Some(1) && !cluster.has_lost_writes());
        }
    }
}

#[test]
fn a_writer_with_a_full_disk_is_replaced_if_a_replica_can_take_over() {
    for protocol in [Mysql, Pgsql] {
        for (count, writer) in [(3, 1), (2, 0)] {
            let mut cluster = protected(protocol, count, 2);
            cluster.servers.all[0].is_full = true;
            cluster.pass(5);
            assert_eq!(cluster.writer(), Some(writer), "{:#?}", cluster.history);
            assert_eq!(cluster.history.is_empty(), writer == 0);
        }
    }
}

#[test]
fn a_target_that_dies_is_replaced_only_by_an_acker_that_has_its_position() {
    for protocol in [Mysql, Pgsql] {
        for (others_have_all, writer) in [(true, Some(2)), (false, None)] {
            let mut cluster = protected(protocol, 4, 2);
            cluster.servers.write(0);
            for at in 1..if others_have_all { 4 } else { 2 } {
                cluster.servers.receive(at);
                cluster.servers.apply(at);
            }
            cluster.servers.crash(0);
            tick_until(&mut cluster, |it| {
                it.state.promotion.step == Some(Step::Promote)
            });
            cluster.servers.crash(1);
            cluster.pass(6);
            assert_eq!(cluster.writer(), writer, "{:#?}", cluster.history);
            cluster.servers.start(1, false);
            cluster.pass(3);
            assert_eq!(cluster.writer(), writer.or(Some(1)));
            assert!(!cluster.has_lost_writes());
        }
    }
}

#[test]
fn a_writer_that_announces_its_shutdown_gets_the_grace_time_and_no_more() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.announcing.insert(0);
        cluster.servers.shut_down(0);
        cluster.pass(2);
        cluster.servers.start(0, false);
        cluster.pass(3);
        assert!(cluster.writer() == Some(0) && cluster.state.promotion.protected);
        assert_eq!(cluster.history.is_empty(), protocol == Pgsql);

        cluster.servers.shut_down(0);
        cluster.pass(5);
        assert_eq!(cluster.writer(), Some(1));
    }
}

#[test]
fn the_errors_of_clients_depose_no_writer() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.reports_full_disk = true;
        (0..400).for_each(|_| cluster.tick());
        // A sort fills the disk, fails, and frees the space.
        cluster.servers.all[0].is_full = true;
        cluster.pass(1);
        cluster.servers.all[0].is_full = false;
        cluster.pass(5);
        assert_eq!(cluster.history, [""; 0]);
    }
}
