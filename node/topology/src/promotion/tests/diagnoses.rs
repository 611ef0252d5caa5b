//! Broken replicas: each kind gets its own diagnosis, and none counts for `ready`.

use quorumsql_types::Protocol::{self, Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::address;
use crate::decide::{Alert, AlertKind, RoleRequest};
use crate::promotion::ReplicaFault::{
    CannotApply, CannotConnect, LacksLog, OtherCluster, PastFork, WasWritable,
};
use crate::promotion::rebuild::{self, Event, Order, Past, StandbyHistory};
use crate::promotion::{DIVERGED, Hold, ReplicaFault, Upstream, diagnose, explain_alerts};
use crate::rejoin::Timelines;
use crate::{Assignment, Reason, Role};

impl Cluster {
    fn fault(&self, at: usize) -> Option<ReplicaFault> {
        let diagnosis = self.memory.faults.confirmed(&address(at))?;
        Some(diagnosis.fault)
    }

    fn is_quarantined(&self, at: usize) -> bool {
        self.state.roles[&address(at)] == DIVERGED
    }

    /// Lets the writer `db:0` remove the log that `db:2` needs next.
    fn outrun(&mut self) {
        self.servers.crash(2);
        self.pass(5);
        self.servers.all[0].removed = self.servers.all[0].log.len() - 1;
        self.servers.start(2, false);
    }

    /// A history that is complete, and has no `FORCE`.
    fn clean_history(&self) -> StandbyHistory {
        StandbyHistory {
            role_version: self.state.role_version,
            forced_at: 0,
            timelines: Timelines {
                writer: self.state.highest_timeline,
                oldest_lossless: 1,
                oldest_covered: 2,
                has_followed_writer: false,
            },
        }
    }

    fn ask_for_rebuild(
        &self,
        at: usize,
        event: Event,
        history: StandbyHistory,
    ) -> Result<Order, &'static str> {
        let sightings = self.sightings();
        let situation = self.situation(&sightings);
        let past = Past {
            is_replaced: false,
            has_written: false,
            history: situation.is_pgsql().then_some(history),
        };
        let (order, _) = rebuild::report(&situation, &address(at), 1, event, past)?;
        Ok(order.unwrap())
    }

    fn gets_automatic_rebuild(&self, at: usize, event: Event) -> bool {
        self.ask_for_rebuild(at, event, self.clean_history())
            .is_ok()
    }
}

/// A domain whose writer is `db:1`, and whose replica `db:3` has commits that only `db:0` had.
fn with_replica_past_the_fork(protocol: Protocol) -> Cluster {
    let mut cluster = protected(protocol, 4, 2);
    cluster.state.downtimes.insert(address(3));
    cluster.pass(2);
    for _ in 0..100 {
        cluster.servers.write(0);
        cluster.servers.receive(3);
        cluster.servers.apply(3);
    }
    cluster.servers.crash(0);
    cluster.pass(2);
    cluster.state.downtimes.clear();
    cluster.pass(4);
    assert_eq!(cluster.writer(), Some(1));
    cluster
}

#[test]
fn each_fault_is_named_with_its_remedy_and_refuses_the_rehearsal() {
    type Incident = fn(&mut Cluster);
    let refuse: Incident = |cluster| cluster.servers.all[2].is_refused = true;
    let stop_applier: Incident = |cluster| cluster.servers.all[2].has_apply_error = true;
    let pause: Incident = |cluster| cluster.servers.all[2].hold = Some(Hold::Paused);
    let write: Incident = |cluster| cluster.servers.write_errant(2);
    let outrun: Incident = Cluster::outrun;
    for (protocol, incident, fault, remedy) in [
        (Pgsql, refuse, CannotConnect, "pg_hba.conf"),
        (Mysql, refuse, CannotConnect, "the failover user"),
        (Pgsql, pause, CannotApply, "pg_wal_replay_resume()"),
        (Mysql, stop_applier, CannotApply, "START REPLICA SQL_THREAD"),
        (Pgsql, outrun, LacksLog, "failover rebuild db:2"),
        (Mysql, outrun, LacksLog, "failover rebuild db:2"),
        (Mysql, write, WasWritable, "RESET MASTER"),
    ] {
        let mut cluster = protected(protocol, 3, 2);
        incident(&mut cluster);
        cluster.pass(20);
        assert_eq!((cluster.fault(1), cluster.fault(2)), (None, Some(fault)));
        assert_eq!(cluster.is_quarantined(2), fault == LacksLog, "{fault}");
        assert!(cluster.rehearsed().starts_with("refused"), "{fault}");
        let risk = cluster.alert(AlertKind::FailoverAtRisk);
        assert!(risk.contains(remedy), "{risk}");
        let gets_rebuild = cluster.gets_automatic_rebuild(2, Event::Stranded);
        assert_eq!(gets_rebuild, fault == LacksLog, "{fault}");

        cluster.servers.rebuild(2, 0);
        cluster.pass(10);
        assert_eq!((cluster.fault(2), &*cluster.rehearsed()), (None, "ready"));
    }
}

#[test]
fn a_broken_replica_that_is_not_needed_is_left_behind() {
    let mut cluster = protected(Mysql, 4, 2);
    cluster.servers.all[2].has_apply_error = true;
    cluster.pass(10);
    assert_eq!(cluster.rehearsed(), "degraded, follower db:2");
    cluster.servers.crash(0);
    cluster.pass(2);
    let promotion = &cluster.state.promotion;
    assert!(promotion.protected && !promotion.ackers.contains(&address(2)));
}

#[test]
fn a_switchover_prefers_the_old_writer_to_a_broken_replica() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.all[2].has_apply_error = true;
    cluster.pass(10);
    let request = RoleRequest::Switchover { server: address(1) };
    cluster.command(&request).unwrap();
    cluster.pass(2);
    let promotion = &cluster.state.promotion;
    assert!(cluster.writer() == Some(1) && promotion.protected);
    assert_eq!(Vec::from_iter(&promotion.ackers), [&address(0)]);
}

#[test]
fn a_replica_past_the_fork_is_quarantined_and_a_standby_learns_of_the_fork() {
    for (protocol, remedy) in [(Pgsql, "rewinds it"), (Mysql, "failover rebuild db:3")] {
        let cluster = with_replica_past_the_fork(protocol);
        assert_eq!(cluster.fault(3), Some(PastFork));
        assert_eq!(cluster.fault(0), Some(WasWritable));
        assert!(cluster.is_quarantined(3));
        let is_attached = cluster.servers.all[3].source == Some(1);
        assert_eq!(is_attached, protocol == Pgsql);
        assert!(!cluster.gets_automatic_rebuild(3, Event::Stranded));
        let gets_rebuild = cluster.gets_automatic_rebuild(3, Event::CannotRejoin);
        assert_eq!(gets_rebuild, protocol == Pgsql);

        let mut alerts = [AlertKind::Diverged, AlertKind::ReplicaDown].map(|kind| Alert {
            kind,
            server: Some(address(3)),
            text: String::new(),
        });
        explain_alerts(&mut alerts, &cluster.memory.faults.all_confirmed());
        let [diverged, down] = alerts.map(|alert| alert.text);
        assert!(diverged.starts_with("db:3 is quarantined: it is past the fork"));
        assert!(diverged.contains(remedy) && down.is_empty(), "{diverged}");
    }
}

#[test]
fn a_standby_past_the_fork_is_not_enlisted_when_it_connects_for_a_moment() {
    let mut cluster = with_replica_past_the_fork(Pgsql);
    let end = cluster.servers.all[3].log.len();
    // While the writer's LSN passes the standby's, the standby seems to keep up.
    for length in [end - 1, end + 1] {
        while cluster.servers.all[1].log.len() < length {
            cluster.servers.write(1);
        }
        for _ in 0..80 {
            cluster.servers.receive(2);
            cluster.servers.apply(2);
            cluster.servers.all[3].is_connected = true;
            cluster.tick();
            assert!(!cluster.state.promotion.ackers.contains(&address(3)));
        }
    }
}

#[test]
fn a_standby_that_reads_the_archive_lacks_no_wal() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.outrun();
    for _ in 0..4 {
        cluster.pass(10);
        assert!(cluster.fault(2).is_none() && !cluster.is_quarantined(2));
        let next = cluster.servers.all[0].log[cluster.servers.received(2).len()];
        cluster.servers.all[2].relay.push(next);
    }
}

#[test]
fn after_force_a_standby_that_lacks_wal_is_rebuilt_only_from_a_covered_timeline() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.outrun();
    cluster.pass(15);
    cluster.state.role_version = 9;
    let forced = Assignment::new(Role::Writer, Reason::Operator);
    cluster.state.roles.insert(address(0), forced);
    let mut history = cluster.clean_history();
    history.forced_at = 5;
    let refusal = cluster.ask_for_rebuild(2, Event::Stranded, history);
    assert!(refusal.unwrap_err().contains("FORCE"));

    history.timelines.oldest_covered = 1;
    let order = cluster
        .ask_for_rebuild(2, Event::Stranded, history)
        .unwrap();
    assert_eq!(order.reason_to_keep(5), None);
    assert!(order.reason_to_keep(10).is_some());

    let restored = Assignment::new(Role::Writer, Reason::StaleData);
    cluster.state.roles.insert(address(0), restored);
    assert!(
        cluster
            .ask_for_rebuild(2, Event::Stranded, history)
            .is_err()
    );
}

#[test]
fn a_stopped_standby_gets_an_order_only_if_it_may_await_a_rewind() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.servers.crash(2);
    cluster.pass(10);
    let refusal = cluster.ask_for_rebuild(2, Event::CannotRejoin, cluster.clean_history());
    assert_eq!(refusal, Err("it may still catch up"));

    let mut cluster = with_replica_past_the_fork(Pgsql);
    cluster.servers.crash(3);
    cluster.pass(1);
    cluster.state.role_version = 9;
    let mut history = cluster.clean_history();
    history.forced_at = 5;
    assert!(
        cluster
            .ask_for_rebuild(3, Event::CannotRejoin, history)
            .is_err()
    );
    history.timelines.oldest_covered = 1;
    assert!(
        cluster
            .ask_for_rebuild(3, Event::CannotRejoin, history)
            .is_ok()
    );

    cluster.state.downtimes.insert(address(3));
    assert!(
        cluster
            .ask_for_rebuild(3, Event::CannotRejoin, history)
            .is_err()
    );
    cluster.state.downtimes.clear();
    history.timelines.has_followed_writer = true;
    assert!(
        cluster
            .ask_for_rebuild(3, Event::CannotRejoin, history)
            .is_err()
    );
}

#[test]
fn a_standby_whose_replay_is_paused_is_no_successor_of_a_hung_writer() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.servers.all[2].hold = Some(Hold::Paused);
    cluster.servers.all[0].is_hung = true;
    cluster.pass(35);
    assert_eq!(cluster.history, [""; 0]);
    cluster.servers.all[2].hold = None;
    cluster.pass(4);
    assert_eq!(cluster.actions(), ["revoke", "promote", "open"]);
}

#[test]
fn another_cluster_is_known_by_its_identifier_or_its_gtids() {
    let cluster = protected(Pgsql, 3, 2);
    let mut sightings = cluster.sightings();
    sightings.get_mut(&address(2)).unwrap().is_foreign = true;
    let diagnosis = diagnose(
        &cluster.situation(&sightings),
        &address(2),
        Upstream::OpenWriter,
    );
    assert_eq!(diagnosis.unwrap().fault, OtherCluster);

    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.crash(2);
    cluster.pass(5);
    cluster.servers.all[2].log = vec![(7, 0)];
    cluster.servers.start(2, false);
    cluster.pass(1);
    assert!(cluster.fault(2) == Some(OtherCluster) && cluster.is_quarantined(2));
}

#[test]
fn a_rewound_primary_is_not_told_to_rejoin_again() {
    let mut cluster = with_replica_past_the_fork(Pgsql);
    cluster.servers.rebuild(0, 1);
    cluster.servers.all[0].log.truncate(1);
    cluster.servers.all[1].removed = 2;
    cluster.pass(15);
    let text = cluster.alert(AlertKind::NeedsRejoin);
    assert!(text.contains("lacks the WAL") && !text.contains("--pgdata"));
}
