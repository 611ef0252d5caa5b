//! Tests that a long statement delays only its own client.

use std::pin::pin;
use std::sync::mpsc;

use futures::poll;
use tokio::time::advance;

use super::hold::{Hold, Place};
use super::nodes::{alloc, command};
use super::*;
use crate::proposer::batch::TURN;

const WEIGHTS: &str = "SELECT hostname, weight FROM mysql_servers ORDER BY 1";

fn insert(hostname: &str) -> String {
    format!("INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (1, '{hostname}')")
}

fn rejection(answer: ProposerAnswer) -> Rejection {
    match answer {
        ProposerAnswer::Outcome(Outcome::Rejected(rejection)) => rejection,
        other => panic!("{other:?}"),
    }
}

/// The clock stands still while statements run, unless the test advances the clock.
#[tokio::test(start_paused = true)]
async fn an_endless_statement_holds_up_neither_decisions_nor_the_log_nor_others() {
    let lab = Lab::new().await;
    for n in 0..100 {
        lab.ok(&insert(&format!("h{n}"))).await;
    }
    let tables = ["mysql_servers"; 12]
        .iter()
        .enumerate()
        .map(|(n, table)| format!("{table} t{n}"))
        .collect::<Vec<_>>()
        .join(", ");
    let recursion = Hold::new("recursion");
    let product = Hold::new("product");
    for (hold, sql) in [
        (
            &recursion,
            format!("UPDATE mysql_servers SET weight = {}", recursion.one()),
        ),
        (
            &product,
            // In a WHERE clause, SQLite would call the function only once for each row of the
            // outermost table.
            format!(
                "UPDATE mysql_servers SET weight = (SELECT count(released('product')) FROM {tables})"
            ),
        ),
    ] {
        let mut endless = pin!(lab.submit(lab.next_id_of_another(), Lab::sql_op(&sql)));
        assert!(poll!(&mut endless).is_pending());
        hold.runs_on(Place::State).await;
        advance(TURN).await;

        let index = lab.log_length() as u64 + 1;
        assert_eq!(command(&lab, alloc(hold.name, &[])).await.index, index);
        lab.log.append(vec![Payload::Blank]);
        assert_eq!(lab.ok(&insert(hold.name)).await.index, index + 2);
        hold.runs_on(Place::Copy).await;
        assert!(poll!(&mut endless).is_pending());

        advance(Duration::from_secs(27)).await;
        assert_eq!(rejection(endless.await), Rejection::interrupted());
    }
    assert_eq!(
        lab.rows("SELECT count(*), sum(weight) FROM mysql_servers"),
        ["102|102"]
    );
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test(start_paused = true)]
async fn a_long_statement_takes_effect_once_on_the_rows_that_others_have_left() {
    let lab = Lab::new().await;
    lab.ok(&insert("a")).await;
    let hold = Hold::new("long");
    let sql = format!("UPDATE mysql_servers SET weight = weight + {}", hold.one());
    let mut long = pin!(lab.submit(lab.next_id_of_another(), Lab::sql_op(&sql)));
    assert!(poll!(&mut long).is_pending());
    hold.runs_on(Place::State).await;
    advance(TURN).await;

    // The statement's copy lacks the row that is inserted next.
    hold.runs_on(Place::Copy).await;
    lab.ok(&insert("b")).await;
    hold.release();

    // So the statement runs again. This time other statements wait, but decisions do not.
    hold.runs_on(Place::State).await;
    advance(TURN).await;
    hold.runs_on(Place::Copy).await;
    let sql = insert("c");
    let mut other = pin!(lab.ok(&sql));
    assert!(poll!(&mut other).is_pending());
    assert_eq!(command(&lab, alloc("node2", &[])).await.slot, 2);
    assert!(poll!(&mut other).is_pending());
    assert_eq!(lab.rows(WEIGHTS), ["a|1", "b|1"]);

    hold.release();
    let answer = long.await;
    assert!(
        matches!(
            &answer,
            ProposerAnswer::Outcome(Outcome::Committed(Committed { affected: 2, .. }))
        ),
        "{answer:?}"
    );
    other.await;
    assert_eq!(lab.rows(WEIGHTS), ["a|2", "b|2", "c|1"]);
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test(start_paused = true)]
async fn long_statements_take_turns_on_few_copies() {
    let lab = Lab::new().await;
    lab.ok(&insert("a")).await;
    let holds = ["first", "second", "third"].map(Hold::new);
    let statements = holds
        .each_ref()
        .map(|hold| format!("UPDATE mysql_servers SET weight = weight + {}", hold.one()));
    let mut answers = Vec::new();
    for (hold, sql) in holds.iter().zip(&statements) {
        let mut answer = Box::pin(lab.submit(lab.next_id_of_another(), Lab::sql_op(sql)));
        assert!(poll!(&mut answer).is_pending());
        answers.push(answer);
        hold.runs_on(Place::State).await;
        advance(TURN).await;
    }
    let [first, second, third] = &holds;
    first.runs_on(Place::Copy).await;
    second.runs_on(Place::Copy).await;
    assert_eq!(third.calls.borrow()[Place::Copy as usize], 0);

    // Each statement that finishes after another is computed again, and so needs further releases.
    holds
        .iter()
        .for_each(|hold| (0..3).for_each(|_| hold.release()));
    for answer in futures::future::join_all(answers).await {
        assert!(
            matches!(answer, ProposerAnswer::Outcome(Outcome::Committed(_))),
            "{answer:?}"
        );
    }
    assert_eq!(lab.rows(WEIGHTS), ["a|4"]);
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn what_a_load_would_publish_is_checked_while_others_go_on() {
    let lab = Lab::new().await;
    lab.ok(&insert("a")).await;
    let (begins, begun) = tokio::sync::oneshot::channel();
    let (end, ends) = mpsc::sync_channel(1);
    *lab.validator.pause.lock() = Some((begins, ends));
    let mut loading = pin!(lab.copy(load("MYSQL SERVERS")));
    assert!(poll!(&mut loading).is_pending());
    begun.await.expect("asks the validator");
    assert_eq!(command(&lab, alloc("node2", &[])).await.slot, 2);
    assert!(poll!(&mut loading).is_pending());
    end.send(()).expect("waits");
    assert_eq!(loading.await.revision, Some(2));
}
