//! Reads the state of a MySQL or MariaDB server's replication.

use quorumsql_config::ServerAddress;
use quorumsql_topology::Position;
use quorumsql_topology::promotion::{Backlog, Exposure, Inspection, ReplayWait, Source, Waiting};
use quorumsql_topology::status::gtids::{self, Gtids, Positions};
use quorumsql_topology::status::mysql as status;
use quorumsql_wire::sql::quote;

use super::dialect::{Dialect, common_name};
use super::{FOR_EVER, Mysql};
use crate::connection::Row;
use crate::error::ExecutorError;
use crate::refusal::Refusal;

pub(super) const SOURCE_FLAG: &str = "rpl_semi_sync_source_enabled";
pub(super) const REPLICA_FLAG: &str = "rpl_semi_sync_replica_enabled";
pub(super) const TIMEOUT: &str = "rpl_semi_sync_source_timeout";

/// The settings with which a commit waits for one replica, without a timeout, before the commit is
/// visible. MariaDB has no setting for the number of replicas.
pub(super) const PROTECTING: [(&str, &str); 4] = [
    (TIMEOUT, FOR_EVER),
    ("rpl_semi_sync_source_wait_point", "AFTER_SYNC"),
    ("rpl_semi_sync_source_wait_no_replica", "ON"),
    ("rpl_semi_sync_source_wait_for_replica_count", "1"),
];

/// Global variables, under MySQL's names.
pub(super) struct Variables {
    pub(super) values: Row,
    origins: Row,
}

/// The status counters of semi-synchronous replication, under MySQL's names.
pub(super) struct Status(Row);

/// A row of `SHOW REPLICA STATUS`, with columns in MySQL's words.
pub(super) struct Channel(pub(super) Row);

impl Variables {
    /// Whether a statement has set the variable since the start of the process.
    pub(super) fn is_set_by_sql(&self, name: &str) -> bool {
        matches!(self.origins.text(name), "SQL" | "DYNAMIC")
    }

    pub(super) fn is_writable(&self) -> bool {
        status::State(&self.values).is_writable()
    }

    /// Whether the replica's semi-sync flag is on, and SQL has set it since the process started.
    pub(super) fn has_flag(&self) -> bool {
        self.values.is_on(REPLICA_FLAG) && self.is_set_by_sql(REPLICA_FLAG)
    }

    fn waiting(&self, status: &Status, dialect: Dialect) -> Waiting {
        if !self.values.is_on(SOURCE_FLAG) {
            return Waiting::Off;
        }
        for (name, good) in PROTECTING {
            if let Some(value) = self.values.get(name).filter(|value| *value != good) {
                return Waiting::Otherwise(format!("{} is {value}", dialect.variable(name)));
            }
        }
        if !status.is_waiting() {
            return Waiting::Otherwise("semi-synchronous replication has timed out".into());
        }
        Waiting::ForAny
    }
}

impl Status {
    /// Whether new commits wait for a replica.
    pub(super) fn is_waiting(&self) -> bool {
        self.0.is_on("rpl_semi_sync_source_status")
    }

    pub(super) fn commits_wait(&self) -> bool {
        (self.0.get("rpl_semi_sync_source_wait_sessions")).is_some_and(|count| count != "0")
    }

    pub(super) fn confirms(&self) -> bool {
        self.0.is_on("rpl_semi_sync_replica_status")
    }
}

impl Channel {
    fn status(&self) -> status::Channel<&Row> {
        status::Channel(&self.0)
    }

    /// Whether the IO thread is connected or tries to connect.
    pub(super) fn io_runs(&self) -> bool {
        self.status().io_runs()
    }

    pub(super) fn sql_runs(&self) -> bool {
        self.status().is_applying()
    }

    pub(super) fn uses_gtids(&self) -> bool {
        self.0.is_on("auto_position") || self.0.get("using_gtid").is_some_and(|mode| mode != "No")
    }

    /// The name of an additional channel; empty for the default channel.
    pub(super) fn name(&self) -> &str {
        self.status().name()
    }

    fn error(&self, column: &str) -> Option<String> {
        Some(self.0.text(column).to_owned()).filter(|error| !error.is_empty())
    }

    fn replay_wait(&self) -> Option<ReplayWait> {
        let state = self.0.text("replica_sql_running_state");
        (!state.is_empty()).then(|| ReplayWait::Other(state.into()))
    }

    pub(super) fn source(&self) -> Source {
        let source = self.status().source();
        Source {
            address: ServerAddress {
                host: source.host.into(),
                port: source.port,
            },
            is_running: self.io_runs() && self.sql_runs(),
            is_receiving: source.receiving,
            error: self.error("last_io_error"),
        }
    }

    pub(super) fn backlog(&self, positions: &Positions, dialect: Dialect) -> Backlog {
        let is = |read, executed| self.0.get(read) == self.0.get(executed);
        // A MariaDB that replicates by file and offset does not note the GTIDs that it receives.
        let is_known = dialect == Dialect::Mysql
            || self.uses_gtids()
            || (is("source_log_file", "relay_source_log_file")
                && is("read_source_log_pos", "exec_source_log_pos"));
        if is_known && positions.history.includes(&positions.received) {
            return Backlog::Applied;
        }
        if self.sql_runs() {
            return Backlog::Applying;
        }
        match self.error("last_sql_error") {
            Some(error) => Backlog::Stuck(error),
            None if dialect == Dialect::Mariadb && !self.io_runs() => Backlog::Stuck(
                "both replication threads are stopped, and a start would drop its relay log".into(),
            ),
            None => Backlog::Applying,
        }
    }
}

impl Mysql {
    /// Reads `read_only`, `server_id`, the variables of semi-sync and `others`. Needs no privilege, and on MySQL
    /// works with `performance_schema` off.
    pub(super) async fn variables(&mut self, others: &[&str]) -> Result<Variables, ExecutorError> {
        let always = ["read_only", "server_id", SOURCE_FLAG, REPLICA_FLAG];
        let names = (always.iter().chain(others)).chain(PROTECTING.iter().map(|(name, _)| name));
        let names: Vec<_> =
            (names.map(|name| quote::string(&self.dialect.variable(name)))).collect();
        let select = match self.dialect {
            Dialect::Mysql => {
                "SELECT variable_name, variable_value AS value, variable_source AS origin \
                 FROM performance_schema.global_variables \
                 JOIN performance_schema.variables_info USING (variable_name)"
            }
            Dialect::Mariadb => {
                "SELECT variable_name, global_value AS value, global_value_origin AS origin \
                 FROM information_schema.system_variables"
            }
        };
        let sql = format!("{select} WHERE variable_name IN ({})", names.join(", "));
        let rows = self.connection.rows(&sql).await?;
        let values = by_name(&rows, "value");
        values.required("read_only")?;
        let origins = by_name(&rows, "origin");
        Ok(Variables { values, origins })
    }

    pub(super) async fn status(&mut self) -> Result<Status, ExecutorError> {
        let sql = "SHOW GLOBAL STATUS LIKE 'Rpl%'";
        Ok(Status(by_name(&self.connection.rows(sql).await?, "value")))
    }

    /// The channels, without that of a takeover.
    pub(super) async fn channels(&mut self) -> Result<Vec<Channel>, ExecutorError> {
        let mut channels = self.all_channels().await?;
        channels.retain(|channel| channel.name() != super::takeover::TRIAL);
        Ok(channels)
    }

    pub(super) async fn all_channels(&mut self) -> Result<Vec<Channel>, ExecutorError> {
        // A server that is new enough to be managed knows the first statement.
        let sql = status::statements(self.dialect == Dialect::Mariadb)[0];
        let channel = |row: &Row| {
            let columns = row.iter().map(|(name, value)| (common_name(name), value));
            Channel(columns.collect())
        };
        Ok((self.connection.rows(sql).await?.iter().map(channel)).collect())
    }

    /// The replica's only channel. Fails on a server with additional channels, where no operation
    /// is safe.
    pub(super) async fn channel(&mut self) -> Result<Option<Channel>, ExecutorError> {
        let mut channels = self.channels().await?;
        match channels.iter().find(|channel| !channel.name().is_empty()) {
            Some(named) => Err(Refusal::NamedChannel(named.name().into()).into()),
            None => Ok(channels.pop()),
        }
    }

    /// Reads the server's positions. Neither product counts a transaction as received before its
    /// last event has arrived.
    pub(super) async fn positions(
        &mut self,
        channel: Option<&Channel>,
    ) -> Result<Positions, ExecutorError> {
        let column = |name| channel.map_or("", |channel| channel.0.text(name));
        if self.dialect == Dialect::Mariadb {
            let row = self.connection.row(gtids::MARIADB).await?;
            return Ok(Gtids(&row).positions(column("gtid_io_pos"))?);
        }
        // A commit that waits for a replica owns its GTID. gtid_owned is read first, because the
        // GTID later moves to gtid_executed. A running applier is left out, because it also owns
        // transactions that have arrived only in part.
        let owned = if channel.is_some_and(Channel::sql_runs) {
            "''"
        } else {
            "REGEXP_REPLACE(@@global.gtid_owned, '#[0-9]+', '')"
        };
        // GTID_SUBTRACT merges adjacent intervals.
        let applied = format!("{owned}, ',', @@global.gtid_executed");
        let retrieved = quote::string(column("retrieved_gtid_set"));
        let sql = format!(
            "SELECT GTID_SUBTRACT(CONCAT({applied}), '') AS applied, \
             GTID_SUBTRACT(CONCAT({applied}, ',', {retrieved}), '') AS received"
        );
        let row = self.connection.row(&sql).await?;
        let set = |name| (row.required(name)).map(|set| Position::GtidSet(set.replace('\n', "")));
        Ok(Positions {
            applied: set("applied")?,
            history: set("applied")?,
            received: set("received")?,
        })
    }

    pub(super) async fn inspection(&mut self) -> Result<Inspection, ExecutorError> {
        // The positions are read last, so that they are final for a read-only or revoked server.
        let variables = self.variables(&["server_uuid"]).await?;
        let status = self.status().await?;
        let channel = self.channel().await?;
        let positions = self.positions(channel.as_ref()).await?;
        let channel = channel.as_ref();
        let mut found = inspection(self.dialect, &variables, &status, channel, positions);
        found.hold = self.hold(&found, channel).await?;
        found.pending_flushes = self.pending_flushes(&found).await?;
        found.has_recent_commit = self.flushes.has_recent_commit();
        let was_exposed = self.secrets.of(&self.login.account).was_exposed;
        found.exposure = was_exposed.then_some(Exposure::InLog);
        Ok(found)
    }
}

fn inspection(
    dialect: Dialect,
    variables: &Variables,
    status: &Status,
    channel: Option<&Channel>,
    positions: Positions,
) -> Inspection {
    let state = status::State(&variables.values);
    let is_writable = state.is_writable();
    let is_new = variables.values.text(TIMEOUT) != FOR_EVER || !variables.is_set_by_sql(TIMEOUT);
    // Earlier releases of MariaDB 10.11 also drop commits if they start with the replica's flag.
    let has_started_as_replica = status.0.text("rpl_status") != "AUTH_MASTER"
        || (variables.values.is_on(REPLICA_FLAG) && !variables.has_flag());
    let backlog = channel.map_or(Backlog::Applied, |channel| {
        channel.backlog(&positions, dialect)
    });
    // A replica counts as revoked only once an SQL thread with work left has been started.
    let is_cut_off = channel.is_none_or(|channel| {
        !channel.io_runs() && (channel.sql_runs() || backlog != Backlog::Applying)
    });
    Inspection {
        is_writable,
        has_restarted: !is_writable && is_new,
        may_lack_commits: dialect == Dialect::Mariadb && is_new && has_started_as_replica,
        applied: positions.applied,
        history: positions.history,
        received: positions.received,
        errant: None,
        origin: (state.server_id().map(u64::from)).filter(|_| dialect == Dialect::Mariadb),
        uuid: state.uuid().map(String::from),
        backlog,
        hold: None,
        replay_wait: channel.and_then(Channel::replay_wait),
        source: channel.map(Channel::source),
        is_revoked: !is_writable && is_cut_off,
        confirms: status.confirms(),
        remembers: variables.has_flag() && channel.is_none_or(Channel::uses_gtids),
        waiting: variables.waiting(status, dialect),
        confirmers: (status.0.number("rpl_semi_sync_source_clients")).unwrap_or(0),
        commits_wait: status.commits_wait(),
        confirmations: (status.0.number("rpl_semi_sync_source_yes_tx")).unwrap_or(0),
        has_recent_commit: false,
        fails_write_probe: false,
        pending_flushes: Vec::new(),
        long_statements: Vec::new(),
        wal: None,
        slots: Default::default(),
        exposure: None,
        lacks: Vec::new(),
        fitness: Default::default(),
    }
}

/// Collects one column of a list of variables, by variable name.
pub fn by_name(rows: &[Row], column: &str) -> Row {
    let entries = rows.iter();
    (entries.map(|row| (common_name(row.text("variable_name")), row.text(column)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions(logged: &str, replicated: &str, state: &str, fetched: &str) -> Positions {
        let columns = [
            ("last_logged", logged),
            ("replicated", replicated),
            ("logged", state),
        ];
        Gtids(&columns[..]).positions(fetched).unwrap()
    }

    /// A read-only MariaDB that has applied 0-1-5, with its flag and timeout from `origin`.
    fn replica(origin: &str, [io, sql]: [&str; 2], fetched: &str) -> Inspection {
        let values = [
            ("read_only", "ON"),
            (REPLICA_FLAG, "ON"),
            (TIMEOUT, FOR_EVER),
        ];
        let variables = Variables {
            values: Row::from_iter(values),
            origins: Row::from_iter(values.map(|(name, _)| (name, origin))),
        };
        let channel = Channel(Row::from_iter([
            ("replica_io_running", io),
            ("replica_sql_running", sql),
            ("using_gtid", "Slave_Pos"),
        ]));
        let status = Status(Row::from_iter([("rpl_status", "AUTH_MASTER")]));
        let positions = positions("0-1-5", "0-1-5", "0-1-5", fetched);
        inspection(
            Dialect::Mariadb,
            &variables,
            &status,
            Some(&channel),
            positions,
        )
    }

    #[test]
    fn an_errant_transaction_does_not_hide_a_fetched_one() {
        let all = positions("0-2-6,1-1-3", "0-1-5", "0-1-5,0-2-6,1-1-3", "0-1-6,1-1-3");
        assert_eq!(all.received.to_string(), "0-1-6,1-1-3");
        let channel = Channel(Row::from_iter([
            ("using_gtid", "Slave_Pos"),
            ("last_sql_error", "out of order"),
        ]));
        let backlog = channel.backlog(&all, Dialect::Mariadb);
        assert_eq!(backlog, Backlog::Stuck("out of order".into()));
    }

    #[test]
    fn settings_from_the_option_file_do_not_hide_a_restart() {
        let managed = replica("SQL", ["Yes", "Yes"], "");
        assert!(managed.remembers && !managed.has_restarted && !managed.may_lack_commits);
        let restarted = replica("CONFIG", ["Yes", "Yes"], "");
        assert!(!restarted.remembers && restarted.has_restarted && restarted.may_lack_commits);
    }

    #[test]
    fn the_threads_decide_about_revocation_and_backlog() {
        let state = |threads, fetched| {
            let inspection = replica("SQL", threads, fetched);
            (inspection.is_revoked, inspection.backlog)
        };
        assert_eq!(
            state(["Connecting", "Yes"], "0-1-5"),
            (false, Backlog::Applied)
        );
        assert_eq!(state(["Yes", "No"], "0-1-6"), (false, Backlog::Applying));
        assert_eq!(state(["No", "Yes"], "0-1-6"), (true, Backlog::Applying));
        assert_eq!(state(["No", "No"], "0-1-5"), (true, Backlog::Applied));
        assert!(matches!(
            state(["No", "No"], "0-1-6"),
            (true, Backlog::Stuck(_))
        ));
    }
}
