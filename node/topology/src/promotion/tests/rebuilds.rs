//! Orders to rebuild a replica.

use quorumsql_types::Protocol::{Mysql, Pgsql};

use super::cluster::Cluster;
use super::protected;
use super::servers::address;
use crate::promotion::Hold;
use crate::promotion::rebuild::{self, Change, Event, Order, Past};

const REPLICA: Past = Past {
    is_replaced: false,
    has_written: false,
    history: None,
};
const REPLACED: Past = Past {
    is_replaced: true,
    ..REPLICA
};

impl Cluster {
    fn log(&mut self, at: usize, (order, _): Change) -> Order {
        self.interrupt();
        self.state
            .rebuilds
            .insert(address(at), order.clone().unwrap());
        order.unwrap()
    }

    fn order(&mut self, at: usize) -> Result<Order, &'static str> {
        let change = rebuild::order(&self.situation(&self.sightings()), &address(at), 1, false)?;
        Ok(self.log(at, change))
    }

    fn report(&mut self, at: usize, event: Event, past: Past) -> Result<Order, &'static str> {
        let change = rebuild::report(
            &self.situation(&self.sightings()),
            &address(at),
            1,
            event,
            past,
        )?;
        Ok(self.log(at, change))
    }
}

#[test]
fn the_writer_the_last_acker_and_a_promotion_refuse_a_rebuild() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        assert!(cluster.order(0).unwrap_err().contains("is the primary"));
        assert!(cluster.report(1, Event::Ready, REPLICA).is_err());
        assert!(cluster.report(1, Event::CannotRejoin, REPLICA).is_err());
        cluster.order(1).unwrap();
        assert!(cluster.order(2).unwrap_err().contains("needs its data"));
        cluster.unreached.insert(2);
        cluster.servers.crash(0);
        cluster.pass(2);
        assert!(cluster.order(1).unwrap_err().contains("promotion"));
        assert!(cluster.report(1, Event::Ready, REPLICA).is_err());
    }
}

#[test]
fn a_standby_whose_replay_is_paused_cannot_take_the_place_of_another() {
    let mut cluster = protected(Pgsql, 3, 2);
    cluster.servers.all[2].hold = Some(Hold::Paused);
    cluster.pass(1);
    assert!(cluster.order(1).unwrap_err().contains("needs its data"));
    cluster.order(2).unwrap();
}

#[test]
fn the_writer_may_die_at_any_moment_while_the_server_has_the_only_other_copy() {
    for protocol in [Mysql, Pgsql] {
        let mut wiped = 0;
        for ticks in 0..40 {
            let mut cluster = protected(protocol, 3, 1);
            cluster.order(1).unwrap();
            cluster.report(1, Event::Ready, REPLICA).unwrap();
            for _ in 0..ticks {
                cluster.servers.receive(2);
                cluster.servers.apply(2);
                cluster.tick();
            }
            cluster.servers.write(0);
            cluster.servers.receive(1);
            if rebuild::obstacle(&cluster.domain, &cluster.state, &address(1), true).is_none() {
                cluster.servers.crash(1);
                wiped += 1;
            }
            cluster.servers.crash(0);
            cluster.pass(5);
            if cluster.writer().is_none() {
                // The server was dismissed and is still listed, as can happen to any acker.
                assert!(
                    protocol == Mysql && ticks > 0 && wiped == 0,
                    "{:#?}",
                    cluster.alerts
                );
                continue;
            }
            assert!(cluster.writer() > Some(0) && !cluster.has_lost_writes());
        }
        assert!((1..40).contains(&wiped));
    }
}

#[test]
fn errant_transactions_and_force_keep_the_old_data() {
    let mut cluster = protected(Mysql, 4, 2);
    cluster.state.role_version = 5;
    cluster.servers.write_errant(1);
    cluster.pass(1);
    let [errant, sound] = [1, 2].map(|at| {
        cluster.order(at).unwrap();
        cluster.report(at, Event::Ready, REPLICA).unwrap()
    });
    assert!(errant.reason_to_keep(0).unwrap().contains("errant"));
    assert_eq!(sound.reason_to_keep(5), None);
    assert!(sound.reason_to_keep(6).unwrap().contains("FORCE"));
}

#[test]
fn a_host_gets_an_order_only_for_commits_that_waited() {
    let mut cluster = protected(Mysql, 3, 2);
    cluster.servers.write(0);
    cluster.servers.crash(0);
    cluster.pass(2);
    assert!(cluster.report(0, Event::Stranded, REPLACED).is_err());
    cluster.servers.start(0, false);
    cluster.pass(2);
    for past in [
        REPLICA,
        Past {
            has_written: true,
            ..REPLACED
        },
    ] {
        assert!(cluster.report(0, Event::Stranded, past).is_err());
    }
    assert_eq!(
        cluster.report(0, Event::Stranded, REPLACED).unwrap().doubt,
        None
    );
    let obstacle =
        |is_exempt| rebuild::obstacle(&cluster.domain, &cluster.state, &address(0), is_exempt);
    assert!(obstacle(true).is_some() && obstacle(false).is_none());
}

#[test]
fn a_copy_is_replaced_only_before_its_use() {
    for protocol in [Mysql, Pgsql] {
        let mut cluster = protected(protocol, 3, 2);
        cluster.order(1).unwrap();
        for event in [Event::Ready, Event::Outdated] {
            cluster.report(1, event, REPLICA).unwrap();
            cluster.pass(3);
            assert!(!cluster.state.promotion.ackers.contains(&address(1)));
            cluster.report(1, Event::Copied, REPLICA).unwrap();
        }
        cluster.pass(10);
        assert!(cluster.report(1, Event::Outdated, REPLICA).is_err());
        let sightings = cluster.sightings();
        let (_, (order, _)) = rebuild::next(&cluster.situation(&sightings)).unwrap();
        assert_eq!(order.unwrap().stage, rebuild::Stage::Streams);
    }
}
