//! Changes of working replication, and operations without effect.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use crate::decide::AlertKind;
use crate::promotion::{Exposure, FileTrial, ReplayWait};

impl Cluster {
    /// The number of operations in the next `seconds`.
    pub(super) fn operations_in(&mut self, seconds: u32) -> usize {
        let before = self.operations;
        self.pass(seconds);
        self.operations - before
    }

    /// Asserts that all replicas protect `writer`, and that the executor has nothing left to do.
    #[track_caller]
    pub(super) fn assert_healed(&mut self, writer: usize) {
        let state = &self.state.promotion;
        let replicas = self.servers.all.len() - 1;
        let found = (self.writer(), state.protected, state.ackers.len());
        assert_eq!(found, (Some(writer), true, replicas), "{:#?}", self.history);
        assert_eq!(self.alerts, []);
        let entries = self.history.len();
        assert_eq!((self.operations_in(5), self.history.len()), (0, entries));
        assert!(!self.has_lost_writes());
    }
}

#[test]
fn a_password_file_is_guessed_only_while_another_replica_confirms() {
    for (servers, trial, is_tried) in [
        (3, Some(FileTrial::Guessed), true),
        (2, Some(FileTrial::Guessed), false),
        (2, Some(FileTrial::Expected), true),
        (3, None, false),
    ] {
        let mut cluster = Cluster::new(Pgsql, servers, 1);
        cluster.pass(5);
        cluster.servers.all[1].exposure = Some(Exposure::InSetting(trial));
        assert_eq!(cluster.operations_in(5), usize::from(is_tried), "{trial:?}");
        let alert = cluster.alert(AlertKind::PasswordExposed);
        assert_eq!(alert.contains("is in primary_conninfo"), !is_tried);
        assert!(cluster.state.promotion.protected);
    }
}

#[test]
fn a_delayed_standby_tries_only_an_expected_file_and_only_with_its_slot() {
    for (trial, keeps_slots, is_tried) in [
        (FileTrial::Expected, true, true),
        (FileTrial::Expected, false, false),
        (FileTrial::Guessed, true, false),
    ] {
        let mut cluster = Cluster::new(Pgsql, 3, 1);
        cluster.servers.slots.is_granted = keeps_slots;
        cluster.pass(10);
        cluster.servers.all[2].replay_wait = Some(ReplayWait::Delay);
        cluster.servers.all[2].exposure = Some(Exposure::InSetting(Some(trial)));
        let operations = cluster.operations_in(5);
        assert_eq!(operations, usize::from(is_tried), "{trial:?} {keeps_slots}");
    }
}

#[test]
fn replicas_that_the_executors_account_would_stop_keep_their_own() {
    for protocol in [Mysql, Pgsql] {
        for refused in [&[1][..], &[1, 2]] {
            let mut cluster = Cluster::new(protocol, 3, 2);
            refused
                .iter()
                .for_each(|at| cluster.servers.all[*at].is_refused = true);
            cluster.pass(5);
            assert!(
                cluster
                    .alert(AlertKind::Ineffective)
                    .contains("access denied")
            );
            assert_eq!(cluster.state.promotion.ackers.len(), 2 - refused.len());
            cluster.history.clear();
            assert_eq!(cluster.operations_in(100), 2 * refused.len());
            assert!(cluster.servers.all[1..].iter().all(|one| one.is_connected));
            assert_eq!(cluster.history, [""; 0]);

            refused
                .iter()
                .for_each(|at| cluster.servers.all[*at].is_refused = false);
            cluster.memory.try_again();
            cluster.pass(3);
            cluster.assert_healed(0);
        }
    }
}

#[test]
fn a_replica_that_never_confirms_does_not_come_and_go_for_ever() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = Cluster::new(protocol, 3, 2);
        cluster.servers.all[2].is_deaf = true;
        cluster.pass(20);
        assert!(cluster.alert(AlertKind::Ineffective).starts_with("db:2"));
        cluster.history.clear();
        assert_eq!((cluster.operations_in(10), cluster.history.len()), (0, 0));
        cluster.servers.all[2].is_deaf = false;
        cluster.pass(20);
        cluster.assert_healed(0);
    }
}

#[test]
fn a_standby_that_loses_its_access_is_named() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.servers.all[2].is_refused = true;
    cluster.pass(40);
    assert_eq!(
        cluster.actions(),
        ["remove_acker"],
        "its data is not blamed"
    );
    assert!(
        cluster
            .alert(AlertKind::Ineffective)
            .contains("pg_hba.conf")
    );
}

#[test]
fn a_setting_or_a_slot_that_does_not_stay_is_named() {
    let mut with_slots = protected(Pgsql, 3, 2);
    with_slots.servers.slots.is_granted = true;
    for (mut cluster, what) in [
        (Cluster::new(Mysql, 3, 2), "require"),
        (with_slots, "create slots"),
    ] {
        cluster.servers.all[0].is_deaf = true;
        cluster.pass(18);
        assert!(cluster.alert(AlertKind::Ineffective).contains(what));
        assert_eq!(cluster.operations_in(10), 0);
    }
}

#[test]
fn no_pause_holds_up_a_failover() {
    let mut cluster = Cluster::new(Pgsql, 3, 2);
    cluster.servers.all[2].is_refused = true;
    cluster.pass(5);
    cluster.servers.all[2].is_refused = false;
    cluster.servers.crash(0);
    cluster.pass(3);
    assert_eq!(
        (cluster.writer(), cluster.state.promotion.protected),
        (Some(1), true)
    );
}
