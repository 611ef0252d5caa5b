//! The queries that make a server's [`Report`], for each kind of server.

use quorumsql_config::Protocol;
use quorumsql_positions::Position;
use quorumsql_positions::proof::{FILTERS, Filter, Report};
use quorumsql_positions::status::gtids::{self, Gtids};
use quorumsql_positions::status::mysql::{self, Channel};
use quorumsql_positions::status::{Columns as _, pgsql};

use crate::pool::ConnectError;
use crate::probe::{ProbeConnection, QueryRows};

const SKIPS_MARKED: &str = "replicate_events_marked_for_skip";
/// `wsrep_last_committed` lags behind a commit while an earlier one is still being applied. This
/// setting makes `SHOW` wait for every transaction that the cluster has ordered so far.
const GALERA_WRITER_SETUP: &str = "SET SESSION wsrep_sync_wait = 8";
const GALERA_READER_SETUP: &str = "SET SESSION wsrep_sync_wait = 0";
/// The longest header of a WAL page. No record both begins and ends within these bytes of a page.
const PAGE_HEADER: u64 = 40;

/// Whether a server is queried for what it has committed or for what it has applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Writer,
    Reader,
}

/// The kind of server, which determines the query and the format of the position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ServerKind {
    Mariadb,
    Mysql,
    Galera,
    Pgsql,
    /// A MySQL reader on the writer's storage, whose GTIDs do not say what its reads see.
    SharedStorage,
}

/// The state of the queries on one connection.
pub(super) struct Inquiry {
    kind: ServerKind,
    role: Role,
    /// The parts of the report that are read only after the login.
    settings: Report,
    /// The statement for a replica's status, which has the position and the filters in one answer.
    status: Option<&'static str>,
    /// The last answer to the query for the position.
    answer: QueryRows,
    commits: LastCommits,
}

impl Inquiry {
    /// Finds the kind of server and its settings, and prepares the connection for [`Self::ask`].
    pub(super) async fn begin(
        connection: &mut ProbeConnection,
        protocol: Protocol,
        role: Role,
    ) -> Result<Self, ConnectError> {
        let mut inquiry = Self {
            kind: ServerKind::Pgsql,
            role,
            settings: Report::default(),
            status: None,
            answer: QueryRows::default(),
            commits: LastCommits::default(),
        };
        if protocol == Protocol::Mysql {
            inquiry.begin_mysql(connection).await?;
        } else {
            inquiry.settings.cluster = connection.system_identifier().await?;
        }
        Ok(inquiry)
    }

    async fn begin_mysql(&mut self, connection: &mut ProbeConnection) -> Result<(), ConnectError> {
        self.kind = if connection.is_mariadb() {
            ServerKind::Mariadb
        } else {
            ServerKind::Mysql
        };
        let values = connection.show(&[mysql::VARIABLES, mysql::STATUS]).await?;
        let variable = |name: &str| values.first().text(name);
        let state = mysql::State(values.first());
        let settings = &mut self.settings;
        settings.server_id = state.server_id().map_or(0, u64::from);
        settings.server_uuid = state.uuid().map(String::from);
        settings.log_filter = match connection.log_status().await? {
            Some(log) => Filter::find(&["binlog_do_db", "binlog_ignore_db"], |name| {
                log.first().text(name).is_some()
            }),
            None => Filter::Hidden,
        };
        if state.galera_cluster().is_some() {
            self.kind = ServerKind::Galera;
            settings.apply_filter = Filter::find(&FILTERS, |name| variable(name).is_some());
            let setup = match self.role {
                Role::Writer => GALERA_WRITER_SETUP,
                Role::Reader => GALERA_READER_SETUP,
            };
            return connection.query(setup).await.map(drop);
        }
        if self.role == Role::Writer {
            return Ok(());
        }
        if variable(SKIPS_MARKED).is_some_and(|mode| mode != "REPLICATE") {
            settings.apply_filter = Filter::Set(SKIPS_MARKED.into());
        }
        // The channels of a replication group are not in the status, and can have no filter.
        let is_member = state.group().is_some();
        let status = connection.replica_status().await?;
        let has_channel = status.iter().any(|(_, channels)| !channels.rows.is_empty());
        match status {
            _ if !has_channel && state.is_storage_read_only() => {
                self.kind = ServerKind::SharedStorage
            }
            Some(_) if !has_channel && is_member => {}
            Some((sql, _)) => self.status = Some(sql),
            None => settings.apply_filter = Filter::Hidden,
        }
        Ok(())
    }

    /// Whether a new login may find better settings, as after a GRANT.
    pub(super) fn may_improve(&self) -> bool {
        self.settings.log_filter == Filter::Hidden
            || self.settings.apply_filter != Filter::Unset
            || self.kind == ServerKind::Pgsql && self.settings.cluster.is_none()
    }

    pub(super) async fn ask(
        &mut self,
        connection: &mut ProbeConnection,
    ) -> Result<Report, ConnectError> {
        let mut report = self.settings.clone();
        let sql = match (self.kind, self.role) {
            (ServerKind::SharedStorage, _) => return Ok(report),
            (ServerKind::Mariadb, Role::Writer) => gtids::MARIADB_WRITER,
            (ServerKind::Mariadb, Role::Reader) => gtids::MARIADB_READER,
            (ServerKind::Mysql, Role::Writer) => gtids::MYSQL_WRITER,
            (ServerKind::Mysql, Role::Reader) => gtids::MYSQL_READER,
            (ServerKind::Galera, _) => mysql::STATUS,
            (ServerKind::Pgsql, Role::Writer) => pgsql::COMMITTED,
            (ServerKind::Pgsql, Role::Reader) => pgsql::REPLAYED,
        };
        if let Some(status) = self.status {
            let mut channels = QueryRows::default();
            connection.repeat(status, &mut channels).await?;
            read_channels(&channels, &mut report);
        }
        if report.position.is_none() {
            connection.repeat(sql, &mut self.answer).await?;
            report.position = self.read_position(&mut report);
        }
        Ok(report)
    }

    /// Returns the position in the last answer, and puts the answer's other facts into `report`.
    fn read_position(&mut self, report: &mut Report) -> Option<Position> {
        let answer = &self.answer;
        let row = answer.first();
        let state = pgsql::State(row);
        let gtids = Gtids(row);
        let is_on = row.get("is_on") == Some("1");
        report.server_id = (mysql::State(row).server_id()).map_or(report.server_id, u64::from);
        Some(match (self.kind, self.role) {
            (ServerKind::SharedStorage, _) => return None,
            (ServerKind::Mysql, _) => Position::GtidSet(gtids.executed().filter(|_| is_on)?.into()),
            (ServerKind::Mariadb, Role::Reader) => Position::GtidList(gtids.replicated()?.into()),
            (ServerKind::Mariadb, Role::Writer) => {
                let history = [gtids.logged()?, gtids.replicated()?].join(",");
                report.history = Some(Position::GtidList(history));
                gtids.commits().filter(|_| is_on)?
            }
            (ServerKind::Galera, _) => {
                let status = QueryRows::pivot(answer.rows.clone());
                let node = mysql::State(status.first());
                report.cluster = Some(node.galera_cluster()?.into());
                Position::Seqno(node.last_committed().unwrap_or(0))
            }
            (ServerKind::Pgsql, Role::Writer) => {
                let inserted = state.lsn()?;
                report.timeline = state.timeline();
                report.history = Some(Position::Lsn(inserted));
                let page_size = row.number("page_size").unwrap_or(0);
                Position::Lsn(self.commits.end(row.get("snapshot"), inserted, page_size))
            }
            (ServerKind::Pgsql, Role::Reader) => {
                report.timeline = state.timeline();
                report.is_detached = !state.has_receiver();
                Position::Lsn(state.replayed()?)
            }
        })
    }
}

/// Reads a server's report once, as the watcher would; `None` if the connection has failed.
pub async fn read_report(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    is_writer: bool,
) -> Option<Report> {
    let role = if is_writer {
        Role::Writer
    } else {
        Role::Reader
    };
    let mut inquiry = Inquiry::begin(connection, protocol, role).await.ok()?;
    match inquiry.ask(connection).await {
        Err(ConnectError::Server { .. }) => Some(Report::default()),
        report => report.ok(),
    }
}

/// Reads a replica's status.
fn read_channels(status: &QueryRows, report: &mut Report) {
    let channels = status.named().map(Channel);
    let receiving = channels.clone().filter(|channel| channel.is_receiving());
    report.sources = receiving.filter_map(Channel::source_id).collect();
    report.is_detached = report.sources.is_empty();
    if report.apply_filter == Filter::Unset {
        report.apply_filter = mysql::filter(channels);
    }
    report.position = Channel(status.first()).applied();
}

/// Tracks an LSN before which all commits of a PostgreSQL primary end.
///
/// The insert position also covers WAL records other than commits, which a quiet server neither
/// flushes nor sends for many seconds. While the transaction snapshot is unchanged no transaction
/// has ended, so readers need not reach the records that were added meanwhile.
#[derive(Debug, Default)]
struct LastCommits {
    snapshot: Option<String>,
    lsn: u64,
}

impl LastCommits {
    fn end(&mut self, snapshot: Option<&str>, inserted: u64, page_size: u64) -> u64 {
        if snapshot.is_none() || snapshot != self.snapshot.as_deref() {
            self.snapshot = snapshot.map(str::to_owned);
            // The insert position skips the header of an empty page; a standby's position does not.
            let header = (inserted.checked_rem(page_size)).filter(|offset| *offset <= PAGE_HEADER);
            self.lsn = inserted - header.unwrap_or(0);
        }
        self.lsn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_behind_the_last_commit_are_not_waited_for() {
        let mut commits = LastCommits::default();
        for (snapshot, inserted, expected, case) in [
            ("5:5:", 200, 200, "may be an unflushed commit"),
            ("5:5:", 300, 200, "nothing has ended since"),
            ("6:6:", 8192 + 24, 8192, "an empty page"),
            ("7:7:", 8192 + 64, 8192 + 64, "a commit on that page"),
        ] {
            assert_eq!(
                commits.end(Some(snapshot), inserted, 8192),
                expected,
                "{case}"
            );
        }
    }
}
