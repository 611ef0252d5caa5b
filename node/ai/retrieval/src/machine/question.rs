//! Asks a connection which machine it has reached. No question needs a privilege.

use std::collections::BTreeMap;

use quorumsql_ai_sql::connection::{Connection, Family};
use quorumsql_ai_sql::raw::Cell;
use quorumsql_ai_tool::ToolError;
use quorumsql_positions::{Gtid, Position, mysql_status, pgsql_status};

use super::{History, Machine, Origin, Role};
use crate::hash::digest;

/// With more origins than this, a server's history counts as unknown.
const MAX_ORIGINS: usize = 256;

const MYSQL_SERVER: &str = concat!(mysql_status!(machine), ", @@global.read_only");
const MYSQL_RUN: &str = mysql_status!(run);

const PGSQL_SERVER: &str = concat!(pgsql_status!(machine), ", standby");
/// The postmaster outlives the crash of a backend, which may lose commits and resets the
/// statistics. Before version 15, reading statistics waits for their collector.
const PGSQL_STATE: &str = "
CASE WHEN pg_catalog.current_setting('server_version_num')::int >= 150000
  THEN (SELECT extract(epoch FROM stats_reset) FROM pg_catalog.pg_stat_archiver) END,
(SELECT system_identifier FROM pg_catalog.pg_control_system()),
CASE WHEN standby THEN pg_catalog.pg_last_wal_replay_lsn()
  ELSE pg_catalog.pg_current_wal_flush_lsn() END - '0/0',
extract(epoch FROM CASE WHEN standby THEN pg_catalog.pg_last_xact_replay_timestamp()
  ELSE pg_catalog.now() END)::bigint,
(SELECT pg_catalog.pg_last_wal_receive_lsn() <= pg_catalog.pg_last_wal_replay_lsn()
  FROM pg_catalog.pg_stat_wal_receiver)";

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
        let sql = match (family, self) {
            // The demo's database is one machine.
            (Family::Sqlite, _) => return Ok((Machine::default(), String::new())),
            (Family::Mysql, Self::Full) => {
                format!("SELECT {MYSQL_SERVER}, {MYSQL_RUN}, @@global.gtid_executed")
            }
            (Family::Mariadb, Self::Full) => format!(
                "SELECT {MYSQL_SERVER}, {MYSQL_RUN}, \
                 CONCAT(@@global.gtid_binlog_state, ',', @@global.gtid_slave_pos)"
            ),
            (Family::Mysql | Family::Mariadb, Self::Identity) => format!("SELECT {MYSQL_SERVER}"),
            (Family::Pgsql, Self::Full) => format!(
                "SELECT {PGSQL_SERVER}, {PGSQL_STATE} FROM pg_catalog.pg_is_in_recovery() standby"
            ),
            (Family::Pgsql, Self::Identity) => {
                format!("SELECT {PGSQL_SERVER} FROM pg_catalog.pg_is_in_recovery() standby")
            }
        };
        let text = |cell: Cell| match cell {
            Cell::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Cell::Null | Cell::TooLarge => String::new(),
        };
        let cells = connection.page(&sql).await?.rows.into_iter().flatten();
        let mut cells = cells.map(text);
        let row: [String; 7] = std::array::from_fn(|_| cells.next().unwrap_or_default());
        Ok(match family {
            Family::Pgsql => (self.of_pgsql(row.clone()), row[0].clone()),
            _ => (self.of_mysql(row.clone()), row[..4].join("\t")),
        })
    }

    pub(super) fn of_mysql(self, row: [String; 7]) -> Machine {
        let [host, port, directory, server_id, read_only, run, gtids] = row;
        Machine {
            server: hash(&[&host, &port, &directory, &server_id]),
            run: hash(&[&run]),
            server_id: server_id.parse().unwrap_or(0),
            role: match read_only.as_str() {
                "0" | "OFF" => Role::Primary,
                _ => Role::Replica,
            },
            history: (counts(&gtids).filter(|_| self == Self::Full))
                .map_or(History::Unknown, History::Gtids),
        }
    }

    pub(super) fn of_pgsql(self, row: [String; 7]) -> Machine {
        let [started, standby, reset, system, lsn, commit_s, is_current] = row;
        Machine {
            server: hash(&[&started]),
            run: hash(&[&reset]),
            server_id: 0,
            role: match (standby.as_str(), is_current.as_str()) {
                ("f", _) => Role::Primary,
                (_, "t") => Role::Current,
                (_, "") if self == Self::Full => Role::Detached,
                _ => Role::Replica,
            },
            history: lsn.parse().map_or(History::Unknown, |lsn| History::Wal {
                system,
                lsn,
                commit_s: commit_s.parse().ok(),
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
