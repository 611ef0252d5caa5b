//! Planned switchovers, and the ways in which a switchover is abandoned.

use super::lab::Lab;
use crate::job_queue::JobQueue;
use crate::ledger::{assert_no_errors, writers_in_turn};

/// A transaction that is open at the start holds the step `drain`, and commits on the old writer.
/// So do the transactions of a [`JobQueue`].
pub(super) async fn no_client_gets_an_error(lab: &mut Lab) {
    let old = switch_over(lab).await;
    lab.rejoin_after_switchover(old).await;
}

/// Like [`no_client_gets_an_error`], but returns the old writer without a rejoin.
pub(super) async fn switch_over(lab: &mut Lab) -> usize {
    let [old, target, _] = lab.roles();
    lab.set_policy("drain_ms = 120000").await;
    let ledger = lab.start_ledger().await;
    let mut client = lab.client(1).await;
    client.query("BEGIN").await;
    client.query("INSERT INTO ledger VALUES (-1, 0)").await;
    let queue = JobQueue::start(&lab.cluster).await;
    let command = lab.begin(lab.switchover_to(target));
    let expected = format!("drain moving {}", lab[target].address());
    lab.wait_state("step, phase, target", &expected).await;
    client.query("COMMIT").await;

    let answer = command.await.expect("no panic");
    assert_eq!(answer, Ok(()), "{}", lab.cluster.report().await);
    assert!(lab[target].is_writable());
    lab.wait_writer(&[target]).await;
    queue.finish().await;
    let writes = lab.check(ledger).await;
    assert_no_errors(&writes);
    assert_eq!(
        writers_in_turn(&writes, &lab.rows(target)),
        [lab[old].port(), lab[target].port()]
    );
    assert!(lab.rows(target).starts_with("-1"));
    client.query("DELETE FROM ledger WHERE id = -1").await;
    old
}

pub(super) async fn abort_goes_back(lab: &mut Lab) {
    let [old, target, _] = lab.roles();
    let hold = lab.hold_replay(target).await;
    let ledger = lab.start_ledger().await;
    let command = lab.begin(lab.switchover_to(target));
    lab.wait_state("step", "revoke").await;
    lab.command(format!("FAILOVER ABORT {}", lab.domain()))
        .await;
    let answer = command.await.expect("no panic");
    let is_told = answer
        .as_ref()
        .is_err_and(|error| error.contains("went_back"));
    assert!(is_told, "{answer:?}");

    lab.cluster
        .wait_role(lab[old].port(), "writer went_back")
        .await;
    assert_no_errors(&lab.check(ledger).await);
    assert!(!lab[target].is_writable());
    hold.release(lab).await;
    lab.wait_whole().await;
}

pub(super) async fn a_writer_that_dies_in_a_switchover_is_replaced(lab: &mut Lab) {
    let [old, target, other] = lab.roles();
    let hold = lab.hold_replay(target).await;
    let ledger = lab.start_ledger().await;
    let command = lab.begin(lab.switchover_to(target));
    lab.wait_state("step", "revoke").await;
    lab.servers[old].kill();
    lab.cluster
        .wait_role(lab[old].port(), "offline writer_down 1")
        .await;
    hold.release(lab).await;
    lab.wait_writer(&[target, other]).await;
    let _either = command.await.expect("no panic");
    lab.check(ledger).await;
    lab.rejoin(old).await;
}
