//! The rehearsal predicts the outcome of the writer's failure.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::{address, index};
use crate::PromotionRule;
use crate::decide::{AlertKind, RoleRequest};
use crate::promotion::{Harm, Obstacle, Step, lost_failover};

impl Cluster {
    /// Gives the preferred replica `db:1` an obstacle.
    fn hinder(&mut self, harm: Harm) {
        self.domain.members[1].rule = PromotionRule::Prefer;
        self.servers.all[1].fitness.obstacles.push(Obstacle {
            cause: harm,
            server: address(1),
            problem: String::new(),
            remedy: String::new(),
        });
        self.pass(1);
    }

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
        let all = &self.servers.all;
        let log = &self.servers.all[old].log;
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

#[test]
fn an_unfit_replica_is_promoted_only_if_it_alone_has_every_write() {
    for (harm, rehearsed) in [
        (Harm::CannotRun, "refused, libraries db:1"),
        (Harm::Differs, "degraded, defaults db:1"),
        (Harm::LocksOut, "refused, login db:1"),
        (Harm::Strands(address(2)), "refused, follower db:1"),
        (Harm::Endangers(address(2)), "degraded, follower db:1"),
    ] {
        for (protocol, is_ahead) in [(Mysql, false), (Pgsql, false), (Pgsql, true)] {
            let mut cluster = protected(protocol, 3, 2);
            cluster.hinder(harm.clone());
            assert_eq!(cluster.rehearsed(), rehearsed);
            cluster.servers.write(0);
            for _ in 0..10 {
                cluster.servers.receive(1);
                cluster.servers.receive(if is_ahead { 1 } else { 2 });
            }
            cluster.servers.crash(0);
            cluster.pass(2);
            assert_eq!(cluster.writer(), Some(if is_ahead { 1 } else { 2 }));
        }
    }
}

#[test]
fn a_switchover_is_refused_only_if_it_would_stop_writes() {
    for (protocol, count, min_copies, harm, is_refused) in [
        (Mysql, 3, 1, Harm::LocksOut, true),
        (Pgsql, 3, 1, Harm::CannotRun, true),
        (Pgsql, 3, 1, Harm::Differs, false),
        (Pgsql, 3, 2, Harm::Strands(address(2)), true),
        (Pgsql, 3, 1, Harm::Strands(address(2)), false),
        (Pgsql, 4, 2, Harm::Strands(address(2)), false),
        (Mysql, 3, 2, Harm::Strands(address(2)), false),
        (Mysql, 2, 2, Harm::Strands(address(0)), true),
        (Mysql, 2, 2, Harm::Endangers(address(0)), false),
    ] {
        let mut cluster = protected(protocol, count, min_copies);
        cluster.hinder(harm.clone());
        let answer = cluster.command(&RoleRequest::Switchover { server: address(1) });
        assert_eq!(answer.is_err(), is_refused, "{protocol:?} {count} {harm:?}");
    }
}

#[test]
fn a_drain_that_refuses_the_failover_is_told_beforehand_and_named_in_the_alert() {
    for protocol in [Mysql, Pgsql] {
        for (count, min_copies, is_refused) in
            [(3, 2, true), (4, 2, false), (3, 1, false), (2, 1, true)]
        {
            let mut cluster = protected(protocol, count, min_copies);
            let before = cluster.domain.clone();
            cluster.domain.members[1].disabled = true;
            let state = &cluster.state;
            let warning = lost_failover((&before, state), (&cluster.domain, state));
            assert_eq!(warning.is_some(), is_refused, "{count} {min_copies}");
            cluster.pass(5);
            cluster.servers.crash(0);
            cluster.pass(5);
            assert_eq!(cluster.writer().is_none_or(|at| at == 0), is_refused);
            if is_refused {
                let alert = cluster.alert(AlertKind::PromotionRefused);
                assert!(alert.contains("the drained replica db:1"), "{alert}");
            }
        }
    }
}
