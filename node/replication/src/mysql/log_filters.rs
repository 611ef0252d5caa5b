//! Finds `binlog_do_db` and `binlog_ignore_db`. A commit that they leave out waits for no replica.
//!
//! The filters change only with a restart, so a session reads them once. MariaDB shows them only to
//! an account with `BINLOG MONITOR`, which the monitor has and the executor need not have.

use std::time::{Duration, Instant};

use quorumsql_basics::backoff::Backoff;
use quorumsql_topology::promotion::{Lack, LackKind};
use quorumsql_topology::status::mysql::log_statements;

use super::Mysql;
use super::dialect::Dialect;
use super::requirements::Version;
use crate::connection::{Connection, Row};
use crate::error::{ExecutorError, within};
use crate::lack::{advisory, lossy, unverified};
use crate::server::Monitor;

/// The pause before hidden filters are asked for again. The pause doubles, because a question
/// without an answer leaves a session on the server.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(5),
    longest: Duration::from_secs(600),
};
/// The pause from which a server that is always too slow is protected without an answer.
const GIVING_UP: Duration = Duration::from_secs(40);
/// The longest wait for the filters.
const MAX_WAIT: Duration = Duration::from_secs(2);

const FILTERS: &str = "binlog_do_db and binlog_ignore_db";
/// The schemas that hold no data of clients.
const WITHOUT_DATA: [&str; 3] = ["information_schema", "performance_schema", "sys"];

/// A session's knowledge of the filters.
pub(super) enum LogFilters {
    Unread,
    Hidden {
        asked_at: Instant,
        pause: Duration,
        /// The server has not refused the question, but has not answered in time.
        is_slow: bool,
    },
    /// The status of the binary log.
    Read(Row),
}

impl Mysql {
    pub(super) async fn log_filter_lack(
        &mut self,
        version: Version,
        monitor: Option<Monitor<'_>>,
    ) -> Result<Option<Lack>, ExecutorError> {
        let next_pause = match self.log_filters {
            LogFilters::Unread => Some(BACKOFF.first),
            LogFilters::Hidden {
                asked_at, pause, ..
            } if asked_at.elapsed() >= pause => Some(BACKOFF.after(pause)),
            LogFilters::Hidden { .. } | LogFilters::Read(_) => None,
        };
        if let Some(pause) = next_pause {
            let hidden = |is_slow| LogFilters::Hidden {
                asked_at: Instant::now(),
                pause,
                is_slow,
            };
            self.log_filters = match self.log_status(version, monitor).await {
                Ok(Some(status)) => LogFilters::Read(status),
                Ok(None) => hidden(false),
                Err(ExecutorError::Timeout(_)) => hidden(true),
                Err(error) => return Err(error),
            };
        }
        Ok(match &self.log_filters {
            LogFilters::Read(status) => lack(status),
            LogFilters::Hidden {
                is_slow: true,
                pause,
                ..
            } => Some(Lack {
                kind: if *pause < GIVING_UP {
                    LackKind::Unanswered
                } else {
                    LackKind::Unverified
                },
                ..unverified(FILTERS, "the server has not answered in time")
            }),
            LogFilters::Unread | LogFilters::Hidden { .. } => Some(unverified(
                FILTERS,
                "the monitor needs BINLOG MONITOR on MariaDB, or REPLICATION CLIENT on MySQL",
            )),
        })
    }

    /// Reads the status on a connection of its own if there is a monitor. The statement takes the
    /// log's mutex, which a hung disk or a waiting commit can hold, and no inspection may wait for that.
    async fn log_status(
        &mut self,
        version: Version,
        monitor: Option<Monitor<'_>>,
    ) -> Result<Option<Row>, ExecutorError> {
        let statements = log_statements(self.dialect == Dialect::Mariadb);
        let sql = if version >= [8, 2, 0] {
            statements[0]
        } else {
            statements[statements.len() - 1]
        };
        let Some(monitor) = monitor else {
            return Ok(self.connection.rows_if_allowed(sql).await?.pop());
        };
        let ask = async |account| {
            let probe = monitor
                .connector
                .connect(&self.login.server, account)
                .await?;
            let mut connection = Connection::new(probe, self.dialect.setup());
            connection.row(sql).await
        };
        let by_any_account = async {
            match ask(monitor.account).await {
                Err(_) => ask(&self.login.account).await,
                status => status,
            }
        };
        // The rest of the timeout belongs to the inspection.
        match within(MAX_WAIT.min(monitor.timeout / 3), by_any_account).await {
            Err(late @ ExecutorError::Timeout(_)) => Err(late),
            status => Ok(status.ok()),
        }
    }
}

fn lack(status: &Row) -> Option<Lack> {
    // With both filters, the server heeds only the first.
    let mut names = ["binlog_do_db", "binlog_ignore_db"].into_iter();
    let name = names.find(|name| !status.text(name).is_empty())?;
    let schemas = status.text(name);
    let problem = format!("it has the filter {name} = {schemas}, so some writes reach no replica");
    let remedy = format!(
        "remove {name} from the option file, and restart; then rebuild the replicas if they lack data"
    );
    let spares_data = name == "binlog_ignore_db"
        && schemas
            .split(',')
            .all(|schema| WITHOUT_DATA.contains(&schema));
    Some(if spares_data {
        advisory(problem, remedy)
    } else {
        lossy(problem, remedy)
    })
}
