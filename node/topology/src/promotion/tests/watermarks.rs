//! Replicas that lose what they have confirmed, without a restart that would show it.

use quorumsql_types::Protocol::{self, Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::address;
use crate::Position;
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::{Hold, watermark};

fn promote(force: bool) -> RoleRequest {
    RoleRequest::Promote {
        server: address(1),
        force,
    }
}

impl Cluster {
    /// A domain whose two replicas have confirmed writes that they do not apply.
    fn with_backlogs(protocol: Protocol) -> Self {
        let mut cluster = protected(protocol, 3, 2);
        for replica in &mut cluster.servers.all[1..] {
            replica.has_apply_error = protocol == Mysql;
            replica.hold = (protocol == Pgsql).then_some(Hold::Paused);
        }
        cluster.pass(2);
        cluster
    }

    fn repair_replicas(&mut self, keeps_backlog: bool) {
        for replica in &mut self.servers.all[1..] {
            replica.has_apply_error = false;
            replica.hold = None;
            replica.relay.retain(|_| keeps_backlog);
        }
    }

    fn assert_refuses(&mut self) {
        self.pass(5);
        assert!(self.command(&promote(false)).is_err());
        assert!(!self.servers.all[1..].iter().any(|one| one.is_writable));
    }
}

#[test]
fn a_lost_backlog_refuses_the_failover_until_force() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = Cluster::with_backlogs(protocol);
        cluster.servers.crash(0);
        cluster.pass(2);
        cluster.change_holder();
        cluster.repair_replicas(false);
        cluster.assert_refuses();
        let text = cluster.alert(AlertKind::PromotionRefused);
        assert!(
            text.contains("once had") && text.contains("FORCE loses every"),
            "{text}"
        );
        cluster.command(&promote(true)).unwrap();
        cluster.pass(5);
        assert_eq!(cluster.writer(), Some(1));
        assert_eq!(cluster.state.promotion.position, None);
    }
}

#[test]
fn a_freeze_does_not_keep_the_watermark_from_the_log() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = Cluster::with_backlogs(protocol);
        cluster.state.frozen = true;
        cluster.servers.crash(0);
        cluster.pass(2);
        cluster.change_holder();
        cluster.repair_replicas(false);
        cluster.assert_refuses();
        cluster.state.frozen = false;
        cluster.assert_refuses();
    }
}

#[test]
fn stopped_sql_threads_are_logged_once_while_the_writer_lives() {
    let mut cluster = Cluster::with_backlogs(Mysql);
    cluster.pass(20);
    assert_eq!(cluster.actions(), ["note_position"]);
    cluster.servers.crash(0);
    cluster.change_holder();
    cluster.repair_replicas(false);
    cluster.assert_refuses();
}

#[test]
fn a_relay_log_outlasts_the_repair_of_its_sql_thread() {
    let mut cluster = Cluster::with_backlogs(Mysql);
    cluster.servers.crash(0);
    cluster.pass(5);
    let text = cluster.alert(AlertKind::PromotionRefused);
    assert!(text.contains("leave its IO thread running"), "{text}");
    assert!(cluster.servers.all[1..].iter().all(|one| one.is_running));
    cluster.repair_replicas(true);
    cluster.pass(3);
    assert!(cluster.writer() == Some(1) && !cluster.has_lost_writes());
}

#[test]
fn an_old_writer_below_the_watermark_is_not_taken_back() {
    let mut cluster = Cluster::with_backlogs(Mysql);
    cluster.servers.crash(0);
    cluster.pass(2);
    cluster.repair_replicas(false);
    cluster.servers.all[0].log = cluster.servers.all[1].log.clone();
    cluster.servers.start(0, false);
    cluster.pass(5);
    assert!(cluster.command(&RoleRequest::Abort).is_err());
    assert_eq!(cluster.writer(), None, "{:#?}", cluster.history);
}

#[test]
fn a_torn_record_is_no_part_of_the_watermark() {
    let mut cluster = protected(Pgsql, 2, 1);
    let mut standby = cluster.servers.inspect(1);
    standby.is_revoked = true;
    standby.wal.as_mut().unwrap().flushed += 5;
    let replayed = standby.applied.progress();
    let inspections = [(address(1), Ok(standby))].into();
    let sightings = cluster.sightings();
    for (logged, expected) in [(replayed + 5, replayed), (replayed + 6, replayed + 6)] {
        cluster.state.promotion.position = Some(Position::Lsn(logged));
        let mut situation = cluster.situation(&sightings);
        situation.inspections = &inspections;
        assert_eq!(
            watermark::current(&situation),
            Some(Position::Lsn(expected))
        );
    }
}

#[test]
fn a_transaction_stays_errant_when_two_replicas_have_it() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.write_errant(1);
    cluster.servers.adopt_errants(2);
    cluster.servers.crash(0);
    cluster.pass(2);
    cluster.change_holder();
    cluster.assert_refuses();
    let text = cluster.alert(AlertKind::PromotionRefused);
    assert!(text.contains("has errant transactions"), "{text}");
    cluster.servers.start(0, false);
    cluster.pass(5);
    assert_eq!(cluster.writer(), Some(0), "{:#?}", cluster.history);
}
