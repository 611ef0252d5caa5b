//! Role and lag of MySQL and MariaDB servers with asynchronous replication.

use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use quorumsql_runtime::MonitorSettings;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::QueryRows;
use quorumsql_topology::promotion::Synchrony;
use quorumsql_topology::proof::Filter;
use quorumsql_topology::status::gtids::Gtids;
use quorumsql_topology::status::mysql::{self as status, Channel, State};
use quorumsql_topology::status::{Columns as _, TextRow};
use quorumsql_topology::{
    CheckType, MysqlFacts, Position, ReplicationSource, ServerFacts, mysql_status,
};
use tokio::time::{Instant, timeout};

use super::check::{CheckAnswer, Failure, Sign};
use super::parts::{Part, Parts, is_refusal};
use super::querier::Querier;
use super::row::first_row;
use super::semi_sync::{self, SemiSync};
use super::testimony;

/// The most replication channels that are read, which is MySQL's limit.
const MAX_SOURCES: usize = 256;
/// Longest time between two readings of the replica status.
const SOURCES_AGE: Duration = Duration::from_secs(5);

const GTID_SET: Part = Part {
    what: "its position",
    columns: mysql_status!(gtid_executed),
};
const GTID_LIST: Part = Part {
    what: "its position",
    columns: mysql_status!(gtid_current_pos, gtid_slave_pos, gtid_binlog_state),
};
const SEMI_SYNC: Part = Part {
    what: "whether it waits for replicas",
    columns: "@@global.rpl_semi_sync_master_enabled semi_sync",
};
const HOST: Part = Part {
    what: "its host name",
    columns: "@@global.hostname hostname, @@global.port port",
};
/// The optional columns of both products, because a server's version string does not prove its
/// product.
const PARTS: [Part; 6] = [
    GTID_SET,
    GTID_LIST,
    SEMI_SYNC,
    HOST,
    Part {
        what: "its UUID",
        columns: "@@global.server_uuid server_uuid",
    },
    Part {
        what: "offline_mode",
        columns: "@@global.offline_mode offline_mode",
    },
];

/// The state kept of a server between probes. The replica status has some 60 columns, so it is not
/// read with every role check.
#[derive(Default)]
pub(super) struct Replication {
    /// `None` until the first role check.
    parts: Option<Parts>,
    /// The index of the one of [`status::statements`] that the server knows.
    syntax: usize,
    /// The value of `read_only` and the time at which `sources` were read. Set only while `sources`
    /// are not expected to change.
    steady_with: Option<(bool, Instant)>,
    sources: Option<Vec<ReplicationSource>>,
    filter: Filter,
    /// The lag that was read together with `sources`.
    lag: Option<u64>,
    /// Why `sources` are unknown or old.
    error: Option<String>,
    /// Why lag comes from the replica status although there should be a heartbeat table.
    heartbeat_error: Option<String>,
    semi_sync: SemiSync,
    /// The server's part in synchronous replication is read together with `sources`.
    testifies: bool,
    /// The server was writable, and waited for no replica, when `sources` were read.
    waits_for_none: bool,
}

impl Replication {
    pub(super) fn new(testifies: bool) -> Self {
        Self {
            testifies,
            ..Self::default()
        }
    }

    /// Makes the next role check read the replica status.
    pub(super) fn expire(&mut self) {
        self.steady_with = None;
    }

    pub(super) fn on_connect(&mut self) {
        self.expire();
        if let Some(parts) = &mut self.parts
            && position_error(parts).is_some()
        {
            parts.retry();
        }
    }

    pub(super) async fn role(
        &mut self,
        server: &mut Querier<'_>,
        check: CheckType,
        channels: &[String],
        deadline: Instant,
    ) -> Result<CheckAnswer, Failure> {
        let is_mariadb = server.connection.is_mariadb();
        let expected = |part| part == HOST || [GTID_LIST, SEMI_SYNC].contains(&part) == is_mariadb;
        let parts = (self.parts).get_or_insert_with(|| Parts::new(&PARTS, expected));
        let answer = parts
            .query(server, |parts| role_statement(check, parts))
            .await?;
        let error = position_error(parts);
        let has_gtid_list = parts.has(GTID_LIST);
        let row = first_row(&answer)?;
        let mut facts = facts(row, check);
        server.machine = machine(row);
        let may_wait = row.flag("semi_sync") == Some(true) && facts.read_only == Some(false);
        if has_gtid_list && may_wait && self.semi_sync.is_in_doubt(&facts) {
            self.read_semi_sync(server, &mut facts, deadline).await;
        }
        let is_steady = |(read_only, since): (bool, Instant)| {
            Some(read_only) == facts.read_only && since.elapsed() < SOURCES_AGE
        };
        if self.steady_with.is_some_and(is_steady) {
            server.synchrony = None;
        } else {
            self.read_replication(server, facts.read_only, channels, deadline)
                .await;
        }
        Ok(CheckAnswer::Role(
            ServerFacts::Mysql(MysqlFacts {
                expects_no_replica: self.waits_for_none,
                filter: self.filter.clone(),
                sources: self.sources.clone(),
                lag: self.lag.filter(|_| self.sources.is_some()),
                ..facts
            }),
            (self.error.clone())
                .or(error)
                .or_else(|| self.heartbeat_error.clone()),
        ))
    }

    async fn read_semi_sync(
        &mut self,
        server: &mut Querier<'_>,
        facts: &mut MysqlFacts,
        deadline: Instant,
    ) {
        if let Some(status) = show(server, semi_sync::STATEMENT, deadline).await
            && let Ok(status) = first_row(&status)
        {
            self.semi_sync.on_status(facts, status);
        } else {
            self.semi_sync.on_silence(facts);
        }
    }

    /// Reads the replica status, and if the server `testifies`, the state of semi-synchronous replication.
    async fn read_replication(
        &mut self,
        server: &mut Querier<'_>,
        read_only: Option<bool>,
        channels: &[String],
        deadline: Instant,
    ) {
        // The flag is read before the source. Otherwise an asynchronous replica that changes to the
        // next writer in between would seem to confirm for the old writer.
        let semi_sync = match read_only.filter(|_| self.testifies) {
            Some(true) => show(server, testimony::REPLICA_STATEMENT, deadline).await,
            Some(false) => show(server, testimony::PRIMARY_STATEMENT, deadline).await,
            None => None,
        };
        let is_current = self
            .read_sources(server, read_only, channels, deadline)
            .await;
        let is_writable = read_only == Some(false);
        let synchrony = match semi_sync.as_ref().map(first_row) {
            Some(Ok(variables)) if is_writable => testimony::of_mysql_primary(variables),
            Some(Ok(status)) => testimony::of_mysql_replica(status),
            _ => Synchrony::Unknown,
        };
        self.waits_for_none = matches!(synchrony, Synchrony::WaitsForNone { .. });
        server.synchrony = (is_current || is_writable).then_some(synchrony);
    }

    /// Reads the replica status within half of the remaining time, and returns whether `sources`
    /// are current, or known to be hidden. The statement can hang while replication is being
    /// stopped, which must not make the server look silent.
    async fn read_sources(
        &mut self,
        server: &mut Querier<'_>,
        read_only: Option<bool>,
        channels: &[String],
        deadline: Instant,
    ) -> bool {
        let now = |read_only| (read_only, Instant::now());
        match timeout((deadline - Instant::now()) / 2, self.status(server)).await {
            Ok(Ok(status)) => {
                let sources: Vec<ReplicationSource> = chosen(&status, channels)
                    .take(MAX_SOURCES)
                    .map(Channel::source)
                    .collect();
                let runs = sources.iter().all(ReplicationSource::is_running);
                self.steady_with = read_only
                    .filter(|read_only| runs && !(*read_only && sources.is_empty()))
                    .map(now);
                self.filter = status::filter(status.named().map(Channel));
                self.lag = worst_lag(&status, channels).filter(|_| !sources.is_empty());
                (self.sources, self.error) = (Some(sources), None);
                true
            }
            Ok(Err(failure)) => {
                self.steady_with = read_only.map(now);
                (self.sources, self.error) = (
                    None,
                    Some(format!("cannot read the replica status: {}", failure.text)),
                );
                failure.sign == Sign::Answered
            }
            Err(_) => {
                self.expire();
                false
            }
        }
    }

    /// Reads the lag from the heartbeat table if one is configured and readable, or else from the
    /// replica status.
    pub(super) async fn lag(
        &mut self,
        server: &mut Querier<'_>,
        settings: &MonitorSettings,
    ) -> Result<CheckAnswer, Failure> {
        if let Some(table) = &settings.heartbeat {
            let sql = format!(
                "SELECT MAX(ROUND(TIMESTAMPDIFF(MICROSECOND, ts, SYSDATE(6))/1000000)) AS Seconds_Behind_Master FROM {table}"
            );
            match server.query(&sql).await {
                Err(error) if is_refusal(&error) => {
                    let why = Failure::needing(&format!("SELECT ON {table}"), error).text;
                    self.heartbeat_error = Some(format!(
                        "cannot read the heartbeat table, so lag comes from the replica status: {why}"
                    ));
                }
                answer => {
                    let lag = worst_lag(&answer?, &[]);
                    self.heartbeat_error = None;
                    return Ok(CheckAnswer::Lag(lag));
                }
            }
        }
        let status = self.status(server).await?;
        Ok(CheckAnswer::Lag(worst_lag(&status, &settings.channels)))
    }

    async fn status(&mut self, server: &mut Querier<'_>) -> Result<QueryRows, Failure> {
        let has_gtid_list = self
            .parts
            .as_ref()
            .is_some_and(|parts| parts.has(GTID_LIST));
        let is_mariadb = has_gtid_list || server.connection.is_mariadb();
        let statements = status::statements(is_mariadb);
        let mut answer = server
            .query(statements[self.syntax % statements.len()])
            .await;
        let is_unknown =
            |error: &ConnectError| error.server_kind() == Some(ServerErrorKind::SyntaxError);
        if !is_mariadb && answer.as_ref().is_err_and(is_unknown) {
            self.syntax = (self.syntax + 1) % statements.len();
            answer = server.query(statements[self.syntax]).await;
        }
        let grant = if is_mariadb {
            "REPLICA MONITOR"
        } else {
            "REPLICATION CLIENT"
        };
        answer.map_err(|error| Failure::needing(grant, error))
    }
}

/// Runs a `SHOW` of names and values within half of the remaining time, and returns them as one row.
async fn show(server: &mut Querier<'_>, statement: &str, deadline: Instant) -> Option<QueryRows> {
    let answer = timeout((deadline - Instant::now()) / 2, server.query(statement)).await;
    Some(QueryRows::pivot(answer.ok()?.ok()?.rows))
}

fn role_statement(check: CheckType, parts: &[Part]) -> String {
    let flags = match check {
        CheckType::ReadOnly => "@@global.read_only read_only",
        CheckType::InnodbReadOnly => "@@global.innodb_read_only innodb_read_only",
        CheckType::SuperReadOnly => "@@global.super_read_only super_read_only",
        CheckType::Either | CheckType::Both => {
            "@@global.read_only read_only, @@global.innodb_read_only innodb_read_only"
        }
    };
    let columns: String = parts.iter().flat_map(|part| [", ", part.columns]).collect();
    format!("SELECT {flags}, @@global.server_id server_id{columns}")
}

/// The error of reading the position. Each product lacks the other's variables, so only the lack of
/// both is an error.
fn position_error(parts: &Parts) -> Option<String> {
    parts.error(&[GTID_LIST]).and(parts.error(&[GTID_SET]))
}

/// The machine's identity, from several variables: copies of a server may share the id and the
/// UUID, and containers may share a host name.
fn machine(row: TextRow<'_>) -> Option<String> {
    let host = row.text("hostname")?;
    let port = row.text("port")?;
    let uuid = State(row).uuid().map(|uuid| format!(" {uuid}"));
    let id = State(row).server_id()?;
    Some(format!(
        "{host}:{port} (server_id {id}{})",
        uuid.unwrap_or_default()
    ))
}

fn facts(row: TextRow<'_>, check: CheckType) -> MysqlFacts {
    let both = || row.flag("read_only").zip(row.flag("innodb_read_only"));
    let read_only = match check {
        CheckType::ReadOnly | CheckType::InnodbReadOnly | CheckType::SuperReadOnly => {
            row.flag(check.as_str())
        }
        CheckType::Either => both().map(|(server, engine)| server || engine),
        CheckType::Both => both().map(|(server, engine)| server && engine),
    };
    let state = State(row);
    let gtids = Gtids(row);
    let list = |text: Option<&str>| {
        let text = text.filter(|text| !text.is_empty())?;
        Some(Position::GtidList(text.into()))
    };
    let logged = list(gtids.logged());
    let executed = gtids.executed().filter(|set| !set.is_empty());
    let position = Position::completed(list(gtids.current()).as_ref(), logged.as_ref())
        .or_else(|| Some(Position::GtidSet(executed?.replace('\n', ""))));
    let offline_mode = row.flag("offline_mode") == Some(true);
    MysqlFacts {
        read_only: read_only.map(|flag| flag || offline_mode),
        server_id: state.server_id().map_or(0, u64::from),
        uuid: state
            .uuid()
            .filter(|uuid| uuid.len() == 36)
            .map(String::from),
        position,
        replicated: list(gtids.replicated()),
        logged,
        offline_mode,
        ..MysqlFacts::default()
    }
}

/// The rows of the replica status that belong to `channels`; all if none is named.
fn chosen<'a>(
    status: &'a QueryRows,
    channels: &[String],
) -> impl Iterator<Item = Channel<TextRow<'a>>> {
    status.named().map(Channel).filter(|channel| {
        let name = Some(channel.name()).filter(|name| !name.is_empty());
        let is_it = |wanted: &String| wanted.eq_ignore_ascii_case(name.unwrap_or("default"));
        channels.is_empty() || channels.iter().any(is_it)
    })
}

/// The highest lag among the chosen channels. The lag is unknown if any channel shows NULL, or if
/// the replica has only other channels.
fn worst_lag(answer: &QueryRows, channels: &[String]) -> Option<u64> {
    if !answer.rows.is_empty() && chosen(answer, channels).next().is_none() {
        return None;
    }
    chosen(answer, channels).try_fold(0, |worst: u64, channel| Some(worst.max(channel.lag()?)))
}

#[cfg(test)]
mod tests {
    use super::super::row::scripted;
    use super::*;

    fn read_only(answer: &str, check: CheckType) -> Option<bool> {
        facts(first_row(&scripted(answer)).unwrap(), check).read_only
    }

    #[test]
    fn every_check_type_with_every_combination_of_flags() {
        // One digit for each combination; bit 0 of its number is read_only, bit 1 innodb_read_only, bit 2 super_read_only.
        for (check, expected) in [
            (CheckType::ReadOnly, "01010101"),
            (CheckType::InnodbReadOnly, "00110011"),
            (CheckType::SuperReadOnly, "00001111"),
            (CheckType::Either, "01110111"),
            (CheckType::Both, "00010001"),
        ] {
            for (bits, digit) in expected.chars().enumerate() {
                let flags = ["read_only", "innodb_read_only", "super_read_only"]
                    .into_iter()
                    .enumerate();
                let asked = flags.filter(|(_, name)| {
                    role_statement(check, &[]).contains(&format!("@@global.{name} {name}"))
                });
                let answer: Vec<String> = asked
                    .map(|(bit, name)| format!("{name}={}", bits >> bit & 1))
                    .collect();
                assert_eq!(
                    read_only(&answer.join(" "), check),
                    Some(digit == '1'),
                    "{check} {answer:?}"
                );
            }
        }
    }

    #[test]
    fn null_or_text_is_no_read_only_fact() {
        for (value, expected) in [
            ("off", Some(false)),
            ("ON", Some(true)),
            ("NO_LOCK", Some(true)),
            ("NULL", None),
            ("maybe", None),
        ] {
            assert_eq!(
                read_only(&format!("read_only={value}"), CheckType::ReadOnly),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn only_chosen_channels_count() {
        let row = |name: &str, lag: Option<&str>| vec![Some(name.into()), lag.map(String::from)];
        let status = QueryRows {
            columns: vec!["Channel_Name".into(), "Seconds_Behind_Source".into()],
            rows: vec![row("", Some("1")), row("eu", Some("9")), row("old", None)],
        };
        for (channels, expected) in [
            ("", None),
            ("default", Some(1)),
            ("EU, default", Some(9)),
            ("mistyped", None),
        ] {
            let settings = MonitorSettings::with(&[("replication_channels", channels)]);
            assert_eq!(
                worst_lag(&status, &settings.channels),
                expected,
                "{channels}"
            );
        }
    }

    #[test]
    fn offline_mode_counts_as_read_only() {
        let answer = "read_only=0 offline_mode=1";
        assert_eq!(read_only(answer, CheckType::ReadOnly), Some(true));
    }

    #[test]
    fn the_worst_channel_counts() {
        for (lags, expected) in [
            (&[][..], Some(0)),
            (&[Some("3"), Some("7")], Some(7)),
            (&[Some("3"), None], None),
            (&[Some("-1")], Some(0)),
        ] {
            let rows = lags.iter().map(|lag| vec![lag.map(String::from)]).collect();
            assert_eq!(
                worst_lag(
                    &QueryRows {
                        columns: vec!["Seconds_Behind_Source".into()],
                        rows
                    },
                    &[]
                ),
                expected,
                "{lags:?}"
            );
        }
    }
}
