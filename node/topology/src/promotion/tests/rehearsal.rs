//! The rehearsal predicts the outcome of the writer's failure.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::index;
use crate::decide::AlertKind;
use crate::promotion::Step;

impl Cluster {
    /// The result of the last rehearsal, and then the cause and the server of each problem.
    pub(super) fn rehearsed(&self) -> String {
        let rehearsal = self.rehearsal.as_ref().expect("a rehearsal");
        let problems = rehearsal.problems.iter().map(|problem| {
            let server = problem.server.as_ref().map(|server| format!(" {server}"));
            format!(", {}{}", problem.cause, server.unwrap_or_default())
        });
        rehearsal.result().to_owned() + &problems.collect::<String>()
    }

    /// Whether step `revoke` continues although the old writer is back with every commit of every
    /// server, apart from errant transactions.
    pub(super) fn keeps_whole_writer_out(&self) -> bool {
        let promotion = &self.state.promotion;
        let Some(old) = promotion.old_writer.as_ref().map(index) else {
            return false;
        };
        let (all, log) = (&self.servers.all, &self.servers.all[old].log);
        promotion.step == Some(Step::Revoke)
            && !self.servers.inspect(old).may_lack_commits
            && (all.iter()).all(|other| log.starts_with(&[&other.log[..], &other.relay].concat()))
    }
}

#[test]
fn a_busy_domain_raises_no_false_alarm() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 4, 2);
        // A commit falls between any two inspections, and the replicas take turns in being ahead.
        for tick in 0..2000 {
            cluster.servers.write(0);
            for _ in 0..3 {
                cluster.servers.receive(1 + tick % 3);
                cluster.servers.apply(1 + (tick + 1) % 3);
            }
            cluster.tick();
            assert_eq!(cluster.rehearsed(), "ready", "{:#?}", cluster.rehearsal);
        }
    }
}

#[test]
fn a_refusal_of_the_choice_is_foretold() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.servers.crash(2);
        cluster.pass(1);
        assert_eq!(cluster.rehearsed(), "refused, choice db:2");
        cluster.pass(5);
        assert_eq!(cluster.actions(), ["remove_acker"]);
        assert!(cluster.state.promotion.protected);
        let foretold = cluster.alert(AlertKind::FailoverAtRisk);
        assert!(foretold.contains("no replica could confirm"), "{foretold}");
        cluster.servers.crash(0);
        cluster.pass(2);
        let refusal = cluster.alert(AlertKind::PromotionRefused);
        assert!(refusal.contains("no replica could confirm"), "{refusal}");
        assert_eq!(cluster.rehearsal, None);
    }
}

#[test]
fn a_freeze_is_a_refusal() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.state.frozen = true;
    cluster.pass(1);
    assert_eq!(cluster.rehearsed(), "refused, suspended");
}

#[test]
fn a_backlog_is_named_once_it_outlasts_the_timeout() {
    let mut cluster = protected(Mysql, 3, 2);
    for (ticks, expected) in [(80, "ready"), (80, "delayed, backlog db:2")] {
        for _ in 0..ticks {
            cluster.servers.write(0);
            cluster.servers.receive(1);
            cluster.servers.receive(2);
            cluster.servers.apply(1);
            cluster.tick();
        }
        assert_eq!(cluster.rehearsed(), expected);
    }
    cluster.pass(6);
    assert_eq!(cluster.rehearsed(), "ready");
}

#[test]
fn errant_transactions_are_foretold_and_keep_no_whole_writer_out() {
    for (truncates, writer) in [(false, Some(0)), (true, None)] {
        let mut cluster = protected(Mysql, 3, 2);
        cluster.servers.write_errant(1);
        cluster.servers.write_errant(2);
        cluster.pass(1);
        assert_eq!(cluster.rehearsed(), "refused, errant db:1, errant db:2");
        cluster.servers.crash(0);
        cluster.pass(2);
        cluster.alert(AlertKind::PromotionRefused);
        cluster.servers.start(0, truncates);
        cluster.pass(3);
        assert_eq!(cluster.writer(), writer, "{:#?}", cluster.history);
        if writer.is_some() {
            assert!(cluster.state.promotion.protected && !cluster.has_lost_writes());
            cluster.servers.adopt_errants(0);
            cluster.pass(1);
            assert_eq!(cluster.rehearsed(), "ready");
        }
    }
}

#[test]
fn errant_transactions_do_not_hide_that_a_writer_has_lost_commits() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.write_errant(1);
    cluster.servers.write_errant(2);
    cluster.servers.crash(0);
    // Simulate a restore from a backup.
    cluster.servers.all[0].log.truncate(1);
    cluster.servers.start(0, false);
    cluster.pass(5);
    assert_eq!(cluster.writer(), None, "{:#?}", cluster.history);
}
