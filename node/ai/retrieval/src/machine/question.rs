//! Asks a connection which machine it has reached. No question needs a privilege.

use std::collections::BTreeMap;

use quorumsql_ai_sql::connection::{Connection, Family};
use quorumsql_ai_sql::raw::Cell;
use quorumsql_ai_tool::ToolError;
use quorumsql_positions::status::gtids::Gtids;
use quorumsql_positions::status::{Columns as _, mysql, pgsql};
use quorumsql_positions::{Gtid, Position, mysql_status, pgsql_status};

use super::{History, Machine, Origin, Role};
use crate::hash::digest;

/// With more origins than this, a server's history counts as unknown.
const MAX_ORIGINS: usize = 256;

const MYSQL_SERVER: &str = concat!("SELECT ", mysql_status!(machine), ", @@global.read_only");
const MYSQL_STATE: &str = mysql_status!(run, gtid_executed);
const MARIADB_STATE: &str = mysql_status!(run, gtid_binlog_state, gtid_slave_pos);

/// Also reads when the statistics were reset, because the postmaster outlives the crash of a
/// backend, which may lose commits. Before version 15, reading statistics waits for their collector.
const PGSQL_FULL: &str = concat!(
    "SELECT in_recovery, ",
    pgsql_status!(machine, system_identifier, flushed_lsn, replayed),
    ", r.pid, CASE WHEN pg_catalog.current_setting('server_version_num')::int >= 150000 \
    THEN (SELECT extract(epoch FROM stats_reset) FROM pg_catalog.pg_stat_archiver) END, \
    extract(epoch FROM CASE WHEN in_recovery THEN pg_catalog.pg_last_xact_replay_timestamp() \
    ELSE pg_catalog.now() END)::bigint",
    pgsql_status!(from),
    pgsql_status!(join_receiver)
);

/// The names of the columns, which a page does not have. [`Question::Identity`] gets the first ones.
const MYSQL_NAMES: &str = "hostname port datadir server_id read_only run gtid_set";
const MARIADB_NAMES: &str = "hostname port datadir server_id read_only run logged replicated";
const PGSQL_NAMES: &str = "in_recovery machine system_identifier lsn replayed pid reset commit_s";

/// How much a server is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Question {
    #[default]
    Full,
    /// Without the history, for a server that lacks its functions, such as Aurora PostgreSQL.
    Identity,
}

impl Question {
    /// Returns the machine, and its name in the data plane, which selects the same `machine` columns.
    pub(super) async fn ask(
        self,
        connection: &mut Connection,
    ) -> Result<(Machine, String), ToolError> {
        let family = connection.family();
        let (sql, names) = match (family, self) {
            // The demo's database is one machine.
            (Family::Sqlite, _) => return Ok((Machine::default(), String::new())),
            (Family::Mysql, Self::Full) => (format!("{MYSQL_SERVER}, {MYSQL_STATE}"), MYSQL_NAMES),
            (Family::Mariadb, Self::Full) => {
                (format!("{MYSQL_SERVER}, {MARIADB_STATE}"), MARIADB_NAMES)
            }
            (Family::Mysql | Family::Mariadb, Self::Identity) => (MYSQL_SERVER.into(), MYSQL_NAMES),
            (Family::Pgsql, Self::Full) => (PGSQL_FULL.into(), PGSQL_NAMES),
            (Family::Pgsql, Self::Identity) => (pgsql::IDENTITY.into(), PGSQL_NAMES),
        };
        let text = |cell: Cell| match cell {
            Cell::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Cell::Null | Cell::TooLarge => String::new(),
        };
        let cells = connection.page(&sql).await?.rows.into_iter().flatten();
        let values = Vec::from_iter(cells.map(text));
        let row = Vec::from_iter(names.split(' ').zip(values.iter().map(String::as_str)));
        let row = &row[..];
        Ok(match family {
            Family::Pgsql => (self.of_pgsql(row), pgsql::State(row).machine().into()),
            _ => (self.of_mysql(row), mysql::State(row).machine().join("\t")),
        })
    }

    pub(super) fn of_mysql(self, row: &[(&str, &str)]) -> Machine {
        let state = mysql::State(row);
        let gtids = Gtids(row);
        let lists = [gtids.executed(), gtids.logged(), gtids.replicated()];
        let gtids = lists.map(Option::unwrap_or_default).join(",");
        Machine {
            server: hash(&state.machine()),
            run: hash(&[row.text("run").unwrap_or_default()]),
            server_id: state.server_id().unwrap_or(0),
            role: if state.is_writable() {
                Role::Primary
            } else {
                Role::Replica
            },
            history: (counts(&gtids).filter(|_| self == Self::Full))
                .map_or(History::Unknown, History::Gtids),
        }
    }

    pub(super) fn of_pgsql(self, row: &[(&str, &str)]) -> Machine {
        let state = pgsql::State(row);
        let received = state.lsn().filter(|_| state.has_receiver());
        Machine {
            server: hash(&[state.machine()]),
            run: hash(&[row.text("reset").unwrap_or_default()]),
            server_id: 0,
            role: match received.zip(state.replayed()) {
                _ if state.in_recovery() == Some(false) => Role::Primary,
                Some((received, replayed)) if received <= replayed => Role::Current,
                None if self == Self::Full => Role::Detached,
                _ => Role::Replica,
            },
            history: state
                .applied()
                .map_or(History::Unknown, |lsn| History::Wal {
                    system: state.system_identifier().unwrap_or_default().into(),
                    lsn,
                    commit_s: row.number("commit_s"),
                }),
        }
    }
}

fn hash(parts: &[&str]) -> u64 {
    let bytes = digest(parts.iter().map(|part| part.as_bytes()));
    u64::from_le_bytes(bytes.first_chunk().copied().unwrap_or_default())
}

/// Reads `uuid:1-5:tag:7,…` or `0-1-5,…`.
fn counts(gtids: &str) -> Option<Vec<(Origin, u64)>> {
    let mut counts = BTreeMap::<Origin, u64>::new();
    for item in gtids.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let (origin, count) = match item.split_once(':') {
            Some((uuid, _)) => {
                let count = Position::GtidSet(item.into()).progress();
                ((hash(&[uuid]) as u32, 0), count)
            }
            None => {
                let gtid = Gtid::parse(item)?;
                let domain = gtid.domain.try_into().ok()?;
                ((domain, gtid.server_id.try_into().ok()?), gtid.sequence)
            }
        };
        let known = counts.entry(origin).or_default();
        *known = count.max(*known);
    }
    (counts.len() <= MAX_ORIGINS).then(|| counts.into_iter().collect())
}
