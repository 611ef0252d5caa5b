//! The node that holds the failover lock is killed or paused in a step of a switchover. The next
//! holder finishes the switchover, and the former holder changes nothing after returning.

use quorumsql_harness::cluster::PATIENT;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::ReplicaBlock;

use super::lab::{Client, Lab, ReplayHold};
use crate::ledger::writers_in_turn;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Drain,
    Revoke,
    Promote,
}

/// A condition that keeps a switchover in one step.
enum Hold {
    Transaction(Client),
    Replay(ReplayHold),
    /// No acker reaches the target.
    Ackers(ReplicaBlock),
}

pub(super) async fn all(lab: &mut Lab) {
    for step in [Step::Drain, Step::Revoke, Step::Promote] {
        for signal in [Signal::KILL, Signal::STOP] {
            the_holder_is_lost(lab, step, signal).await;
        }
    }
}

pub(super) async fn the_holder_is_lost(lab: &mut Lab, step: Step, signal: Signal) {
    println!("{signal:?} in step {step:?}");
    let [old, target, _] = lab.roles();
    let name = format!("{step:?}").to_lowercase();
    lab.set_policy("drain_ms = 120000").await;
    // Read before the holder is chosen: on a busy machine, the lock can move by itself meanwhile.
    let token = lab
        .cluster
        .ask("SELECT MAX(token) FROM failover_locks")
        .await;
    let ledger = lab.start_ledger().await;
    let holder = lab.cluster.leader().await;
    lab.cluster.nodes.retain(|node| *node != holder);
    let hold = match step {
        Step::Drain => {
            let mut client = lab.client(lab.cluster.nodes[0]).await;
            client.query("BEGIN").await;
            client.query("INSERT INTO ledger VALUES (-2, 0)").await;
            Hold::Transaction(client)
        }
        Step::Revoke => Hold::Replay(lab.hold_replay(target).await),
        Step::Promote => Hold::Ackers(lab[target].block_replicas(&lab.servers)),
    };
    lab.wait_writes(&ledger).await;
    let command = lab.begin(lab.switchover_to(target));
    lab.wait_state("step", &name).await;

    lab.cluster.demo.signal(holder, signal);
    let is_succeeded = format!("SELECT MIN(token) > {token} FROM failover_locks");
    lab.cluster.wait(&is_succeeded, "1").await;
    lab.wait_state("step, writers", &format!("{name} []")).await;
    match hold {
        Hold::Transaction(mut client) => {
            client.query("DELETE FROM ledger WHERE id = -2").await;
            client.query("COMMIT").await;
            // The lost node cannot report the end of its drain.
            lab.set_policy("drain_ms = 1").await;
        }
        Hold::Replay(hold) => hold.release(lab).await,
        Hold::Ackers(block) => {
            let abort = format!("FAILOVER ABORT {}", lab.domain());
            lab.assert_refused(abort, "may be a primary already").await;
            drop(block);
        }
    }
    lab.wait_writer(&[target]).await;
    lab.wait_writes(&ledger).await;

    let steps = "SELECT COUNT(*) FROM failover_decisions \
        WHERE action IN ('drain', 'revoke', 'promote', 'open', 'unprotect', 'remove_acker') \
        AND role_version_after > role_version_before";
    let before = lab.cluster.ask(steps).await;
    if signal == Signal::KILL {
        lab.cluster.demo.kill(holder);
        lab.cluster.demo.restart_with(holder, &PATIENT);
    } else {
        lab.cluster.demo.signal(holder, Signal::CONT);
    }
    lab.cluster.nodes.push(holder);
    // The node that forwarded the command may not know the outcome.
    let _either = command.await.expect("no panic");
    lab.wait_writer(&[target]).await;
    let writes = lab.check(ledger).await;
    assert_eq!(
        writers_in_turn(&writes, &lab.rows(target)),
        [lab[old].port(), lab[target].port()]
    );
    lab.rejoin_after_switchover(old).await;
    lab.cluster.wait(steps, &before).await;
}
