//! An admin client that inserts unique rows into `mysql_query_rules` and reads them linearizably. The rows are never loaded.

use std::sync::Arc;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Error};
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::admin;

use super::WorkloadContext;
use crate::run::history::{AdminAnswer, AdminOperation, TableView};

/// The error *outcome unknown*. Any other says that nothing was changed.
const UNKNOWN: u16 = 1105;
const READ: &str = "/* linearizable */ SELECT @@quorumsql_applied_index, count(*), ifnull(max(rule_id), 0), ifnull(comment, '') FROM mysql_query_rules";

pub(super) async fn run(context: Arc<WorkloadContext>, node: usize, mut random: SeededRandom) {
    let recorder = &context.recorder;
    let mut connection = None;
    for number in (0_u64..).take_while(|_| context.running()) {
        context.pause(&mut random).await;
        let Some(conn) = connection
            .as_mut()
            .filter(|conn: &&mut Conn| !conn.is_disconnected())
        else {
            connection = admin::connect(&context.layout.host(node)).await.ok();
            continue;
        };
        let invoked = recorder.now();
        let row = format!("n{node}-{number}");
        let answer = match random.below(20) {
            0..6 => read(conn).await,
            // The value 2 breaks a CHECK, so the leader must refuse the write.
            6 => Some(write(conn, row, 2).await),
            _ => Some(write(conn, row, 0).await),
        };
        if let Some(answer) = answer {
            recorder.history().admin.push(AdminOperation {
                node,
                invoked,
                returned: recorder.now(),
                answer,
            });
        }
    }
}

async fn read(conn: &mut Conn) -> Option<AdminAnswer> {
    let (index, count, key, row) = conn.query_first(READ).await.ok()??;
    Some(AdminAnswer::Read(TableView {
        index,
        count,
        last: (key, row),
    }))
}

async fn write(conn: &mut Conn, row: String, active: u8) -> AdminAnswer {
    match conn
        .query_drop(format!(
            "INSERT INTO mysql_query_rules (active, comment) VALUES ({active}, '{row}')"
        ))
        .await
    {
        Ok(()) => AdminAnswer::Acknowledged {
            row,
            key: conn.last_insert_id().unwrap_or_default(),
        },
        Err(Error::Server(error)) if error.code != UNKNOWN => AdminAnswer::Refused { row },
        Err(_) => AdminAnswer::Unknown { row },
    }
}
