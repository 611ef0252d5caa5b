//! Copies the state of sequences, which logical replication leaves out.

use futures::future::try_join_all;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_wire::sql::quote;

use crate::side::Side;

/// The sequences of one statement. Each takes a lock, and a long `UNION` is slow to plan.
const BATCH: usize = 100;

/// Lists the quoted names. They are qualified, because the search path has only `pg_catalog`.
const NAMES: &str = "SELECT oid::regclass::text AS name FROM pg_class \
    WHERE relkind = 'S' AND relpersistence <> 't'";

/// Copies all sequences. Both sides must have entered the same databases.
pub(crate) async fn copy(source: &mut Side, target: &mut Side) -> Result<(), ExecutorError> {
    let pairs = (source.databases.iter_mut()).zip(target.databases.values_mut());
    let each = pairs.map(async |((database, from), to)| {
        let copied = copy_database(from, to).await;
        copied.map_err(|error| error.in_database(database))
    });
    try_join_all(each).await.map(drop)
}

async fn copy_database(from: &mut Connection, to: &mut Connection) -> Result<(), ExecutorError> {
    for batch in from.rows(NAMES).await?.chunks(BATCH) {
        // `pg_sequences` hides the value of a sequence that was set but not called.
        let reads = Vec::from_iter(batch.iter().map(|row| {
            let name = row.text("name");
            let text = quote::pgsql_string(name);
            format!("SELECT {text} AS name, last_value, is_called FROM {name}")
        }));
        let mut calls = Vec::new();
        for row in from.rows(&reads.join(" UNION ALL ")).await? {
            let name = quote::pgsql_string(row.required("name")?);
            let value = row.number::<i64>("last_value")?;
            let is_called = row.is_on("is_called");
            calls.push(format!("setval({name}, '{value}', {is_called})"));
        }
        to.rows(&format!("SELECT {}", calls.join(", "))).await?;
    }
    Ok(())
}
