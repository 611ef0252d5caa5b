//! Changes of the synchronous replicas, and of the writer's setting, at awkward moments.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::address;
use crate::PromotionRule;
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::Waiting;

#[test]
fn a_list_of_standbys_that_is_changed_by_hand_is_put_back() {
    let list = |names: &[usize]| Waiting::For(names.iter().copied().map(address).collect());
    for (setting, is_unsafe) in [
        (Waiting::Off, true),
        (
            Waiting::Otherwise("synchronous_standby_names is '*'".into()),
            true,
        ),
        (list(&[0, 1, 2]), true),
        (list(&[1]), false),
    ] {
        let mut cluster = protected(Pgsql, 3, 2);
        cluster.servers.all[0].waiting = setting;
        cluster.pass(5);
        assert_eq!(cluster.actions().contains(&"unprotect"), is_unsafe);
        assert_eq!(cluster.servers.all[0].waiting, list(&[1, 2]));
        assert!(cluster.state.promotion.protected);
    }
}

#[test]
fn a_replica_that_joins_and_dies_at_once_is_removed() {
    for protocol in [Mysql, Pgsql] {
        for ticks in 0..30 {
            let mut cluster = protected(protocol, 3, 2);
            cluster.servers.crash(2);
            cluster.pass(5);
            cluster.servers.rebuild(2, 0);
            for _ in 0..ticks {
                cluster.servers.receive(2);
                cluster.tick();
            }
            cluster.servers.crash(2);
            cluster.pass(8);
            let state = &cluster.state.promotion;
            assert!(
                state.protected && state.ackers == [address(1)].into(),
                "{:#?}",
                cluster.history
            );
        }
    }
}

#[test]
fn the_alert_says_that_a_freeze_keeps_commits_waiting() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 2, 1);
        cluster.state.frozen = true;
        cluster.servers.crash(1);
        cluster.pass(15);
        assert_ne!(cluster.servers.all[0].waiting, Waiting::Off);
        let alert = cluster.alert(AlertKind::Unprotected);
        assert!(alert.contains("while the domain is frozen"), "{alert}");
        cluster.state.frozen = false;
        cluster.pass(15);
        assert_eq!(cluster.servers.all[0].waiting, Waiting::Off);
    }
}

#[test]
fn nothing_is_protected_before_a_replica_has_the_earlier_writes() {
    for protocol in [Mysql, Pgsql] {
        for is_connected in [false, true] {
            let mut cluster = Cluster::new(protocol, 3, 2);
            (0..400).for_each(|_| cluster.servers.write(0));
            cluster
                .servers
                .isolated
                .extend((1..3).filter(|_| !is_connected));
            cluster.pass(5);
            assert!(!cluster.state.promotion.protected);
            cluster.alert(AlertKind::Unprotected);
            cluster.servers.isolated.clear();
            cluster.pass(15);
            assert!(cluster.state.promotion.protected);
        }
    }
}

#[test]
fn a_preference_chooses_among_equal_ackers() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 4, 2);
        cluster.domain.members[3].rule = PromotionRule::Prefer;
        cluster.servers.crash(0);
        cluster.pass(2);
        assert_eq!(cluster.writer(), Some(3));
    }
}

#[test]
fn a_switchover_to_an_asynchronous_replica_is_refused() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 4, 2);
        cluster.servers.isolated.insert(3);
        cluster.pass(6);
        let refusal = cluster.command(&RoleRequest::Switchover { server: address(3) });
        assert!(refusal.unwrap_err().text.contains("no synchronous replica"));
    }
}

#[test]
fn a_new_leader_leaves_a_protected_domain_as_it_is() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        let before = cluster.operations;
        cluster.change_holder();
        cluster.pass(10);
        assert_eq!((cluster.operations, cluster.history.len()), (before, 0));
    }
}
