//! Clients of both protocols and an admin writer, none of whose statements may fail.

use std::time::Duration;

use quorumsql_harness::cluster::Demo;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::support::{admin, execute, mysql, one, pg_one, pgsql};

/// Between two rounds, to leave the nodes some processor time.
const PACE: Duration = Duration::from_millis(50);

/// The statements that go through one node.
pub(super) struct Traffic {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Whether the admin port is used, too: a node that is removed refuses changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Statements {
    Queries,
    QueriesAndChanges,
}

impl Traffic {
    /// Returns when the clients have logged in, which must succeed at the first attempt.
    pub(super) async fn start(demo: &Demo, node: usize, statements: Statements) -> Self {
        let host = demo.host(node);
        let mut my = mysql(&host).await;
        let pg = pgsql(&host).await;
        let mut admin = admin(&host).await;
        execute(&mut my, &[&format!("CREATE TABLE rounds{node} (n INT)")]).await;
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let insert = format!("INSERT INTO rounds{node} VALUES (1)");
            let count = format!("SELECT count(*) FROM rounds{node} FOR UPDATE");
            for round in 1.. {
                let last = stopped.try_recv().is_ok();
                execute(&mut my, &[&insert]).await;
                pg_one(&pg, &insert).await;
                for counted in [one(&mut my, &count).await, pg_one(&pg, &count).await] {
                    assert_eq!(counted, (2 * round).to_string());
                }
                if statements == Statements::QueriesAndChanges {
                    execute(
                        &mut admin,
                        &[&format!(
                            "INSERT INTO mysql_query_rules (comment) VALUES ('{host}')"
                        )],
                    )
                    .await;
                    let stored = one(
                        &mut admin,
                        &format!("SELECT count(*) FROM mysql_query_rules WHERE comment = '{host}'"),
                    )
                    .await;
                    assert_eq!(stored, round.to_string());
                }
                if last {
                    return println!("node {node}: {round} rounds");
                }
                tokio::time::sleep(PACE).await;
            }
        });
        Self { stop, task }
    }

    /// Ends after one more round.
    pub(super) async fn finish(self) {
        let _failed_before = self.stop.send(());
        self.task.await.expect("no statement fails");
    }
}
