//! Reports the WAL that `quorumsql rejoin` has kept on a server's host because the archive failed.

use quorumsql_topology::promotion::Lack;
use quorumsql_topology::rejoin::UNARCHIVED_NOTICE;

use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::lack::advisory;

const MAY_READ: &str = "SELECT 1 WHERE \
    has_function_privilege('pg_read_binary_file(text, bigint, bigint, boolean)', 'EXECUTE')";
const MAX_PATH_BYTES: usize = 1024;

pub(super) async fn lack(connection: &mut Connection) -> Result<Option<Lack>, ExecutorError> {
    if connection.rows(MAY_READ).await?.is_empty() {
        return Ok(None);
    }
    let sql = format!(
        "SELECT encode(pg_read_binary_file('{UNARCHIVED_NOTICE}', 0, {MAX_PATH_BYTES}, true), \
         'escape') AS directory"
    );
    let notice = connection.row(&sql).await?;
    Ok(notice.get("directory").map(|directory| {
        advisory(
            format!(
                "the archive lacks WAL that is kept in {directory} on its host, so a restore of an \
                 earlier backup would end too soon"
            ),
            "repair its archive_command, or archive the files yourself and delete them. Without the agent, then run quorumsql rejoin --archive-only --pgdata DIR --bindir DIR",
        )
    }))
}
