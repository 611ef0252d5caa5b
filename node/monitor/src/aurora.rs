//! Aurora's list of a cluster's instances. The list replaces the lag check, since Aurora's readers
//! have no replica status.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_runtime::is_host_name;
use quorumsql_servers::probe::QueryRows;
use quorumsql_topology::status::Columns as _;

use super::check::{CheckAnswer, Failure};
use super::querier::Querier;

// The list keeps instances that were deleted or renamed, and a clone's list keeps the instances of
// the original cluster. Only the timestamps identify such rows. PostgreSQL has no timestamp for the
// instance that answers.
const MYSQL: &str = "SELECT server_id, session_id, replica_lag_in_milliseconds AS lag_ms \
    FROM information_schema.replica_host_status \
    WHERE last_update_timestamp > NOW() - INTERVAL 180 SECOND";
const PGSQL: &str = "SELECT server_id, session_id, replica_lag_in_msec AS lag_ms \
    FROM aurora_replica_status() \
    WHERE last_update_timestamp IS NULL OR last_update_timestamp > now() - interval '180 seconds'";

/// The `session_id` of the writer.
const WRITER: &str = "MASTER_SESSION_ID";

/// Reads the list from the server `host`. An instance's host name is its name followed by `suffix`.
pub(super) async fn instances(
    server: &mut Querier<'_>,
    host: &str,
    suffix: &str,
) -> Result<CheckAnswer, Failure> {
    let sql = match server.protocol {
        Protocol::Mysql => MYSQL,
        Protocol::Pgsql => PGSQL,
    };
    Ok(read(&server.query(sql).await?, host, suffix))
}

fn read(list: &QueryRows, host: &str, suffix: &str) -> CheckAnswer {
    let mut names = Vec::new();
    let mut lag_ms = None;
    for row in list.named() {
        let Some(name) = row.text("server_id").filter(|name| is_host_name(name)) else {
            continue;
        };
        if format!("{name}{suffix}").eq_ignore_ascii_case(host) {
            lag_ms = if row.text("session_id") == Some(WRITER) {
                Some(0)
            } else {
                row.number::<f64>("lag_ms").map(|lag| lag as u64)
            };
        }
        names.push(name.to_owned());
    }
    CheckAnswer::Instances(Arc::from(names), lag_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_gives_valid_names_and_the_lag_of_the_instance_that_answers() {
        let rows = [
            ["a", WRITER, "900000"],
            ["b", "7", "19.299"],
            ["/tmp/socket", "8", "1"],
        ];
        let list = QueryRows {
            columns: ["SERVER_ID", "SESSION_ID", "lag_ms"]
                .map(String::from)
                .into(),
            rows: rows.map(|row| row.map(|it| Some(it.into())).into()).into(),
        };
        for (host, lag_ms) in [("a.rds", Some(0)), ("B.rds", Some(19)), ("c.rds", None)] {
            let names = ["a", "b"].map(String::from).into();
            assert_eq!(
                read(&list, host, ".rds"),
                CheckAnswer::Instances(names, lag_ms)
            );
        }
    }
}
