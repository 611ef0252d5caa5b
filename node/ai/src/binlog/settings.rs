//! Checks that a server's binary log shows every changed row, under GTIDs that other servers know.

use quorumsql_positions::mysql_status;
use quorumsql_positions::status::Columns as _;
use quorumsql_positions::status::gtids::Gtids;
use quorumsql_positions::status::mysql::{self, State};
use quorumsql_proto::binlog::Server;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, QueryRows};

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', \
    'gtid_mode', 'log_slave_updates', 'log_replica_updates', 'wsrep_on', 'wsrep_gtid_mode')";
/// Reads the GTIDs with SELECT, because SHOW VARIABLES would truncate long values.
const MARIADB_GTIDS: &str = concat!("SELECT ", mysql_status!(gtid_binlog_pos, gtid_slave_pos));
const MYSQL_GTIDS: &str = concat!("SELECT ", mysql_status!(gtid_executed));

/// A server's variables, and the state of its binary log.
#[derive(Default)]
pub(super) struct Settings {
    is_mariadb: bool,
    values: QueryRows,
    gtids: QueryRows,
    log: QueryRows,
}

impl Settings {
    pub(super) async fn read(connection: &mut ProbeConnection) -> Result<Self, ConnectError> {
        let mut settings = Self {
            is_mariadb: connection.is_mariadb(),
            values: connection
                .show(&[mysql::VARIABLES, mysql::STATUS, VARIABLES])
                .await?,
            ..Self::default()
        };
        if !settings.is_on("log_bin") {
            return Ok(settings);
        }
        let gtids = if settings.is_mariadb {
            MARIADB_GTIDS
        } else {
            MYSQL_GTIDS
        };
        settings.gtids = connection.query(gtids).await?;
        // Without REPLICATION CLIENT, the binary log's filters stay unknown.
        settings.log = connection.log_status().await?.unwrap_or_default();
        Ok(settings)
    }

    pub(super) fn describe(&self, address: String) -> Server {
        let gtids = Gtids(self.gtids.first());
        let logged = gtids.last_logged().or(gtids.executed());
        Server {
            address,
            server_id: State(self.values.first()).server_id().unwrap_or(0),
            gtids: logged.unwrap_or_default().into(),
            replicated_gtids: gtids.replicated().unwrap_or_default().into(),
        }
    }

    /// The settings that the server needs and does not have.
    pub(super) fn lacks(&self, schema: Option<&str>) -> Vec<String> {
        let is_galera = self.is_on("wsrep_on");
        let state = State(self.values.first());
        let replicates = state.running_channels().is_some_and(|count| count > 0);
        let is_replica = is_galera || replicates || !state.is_writable();
        let logs_replicated = self.is_on("log_slave_updates") || self.is_on("log_replica_updates");
        let needs = [
            ("log_bin", "ON", true),
            ("binlog_format", "ROW", true),
            ("gtid_mode", "ON", !self.is_mariadb),
            ("log_slave_updates", "ON", is_replica && !logs_replicated),
            ("wsrep_gtid_mode", "ON", is_galera && self.is_mariadb),
        ];
        let lack = |(name, wanted, applies): (&str, &str, bool)| {
            // A server without `binlog_format` always logs rows.
            let found = match (name, self.value(name)) {
                ("binlog_format", "") => "ROW",
                (_, "") => "OFF",
                (_, found) => found,
            };
            (applies && found != wanted).then(|| format!("{name}={wanted} (it is {found})"))
        };
        let filter = schema.filter(|schema| !self.logs(schema)).map(|schema| {
            format!("a binary log with schema '{schema}' (see binlog_do_db and binlog_ignore_db)")
        });
        needs.into_iter().filter_map(lack).chain(filter).collect()
    }

    fn logs(&self, schema: &str) -> bool {
        let lists = |list: &str| list.split(',').any(|one| one == schema);
        let log = self.log.first();
        match log.text("binlog_do_db") {
            Some(list) => lists(list),
            None => !log.text("binlog_ignore_db").is_some_and(lists),
        }
    }

    fn value(&self, name: &str) -> &str {
        self.values.first().get(name).unwrap_or_default()
    }

    fn is_on(&self, name: &str) -> bool {
        self.value(name) == "ON"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_a_server_lacks_is_named() {
        let filter = "a binary log with schema 'shop' (see binlog_do_db and binlog_ignore_db)";
        let updates = "log_slave_updates=ON (it is OFF)";
        for (is_mariadb, values, expected) in [
            (true, "log_bin=ON binlog_format=ROW read_only=OFF", &[][..]),
            (
                true,
                "log_bin=OFF binlog_format=MIXED",
                &["log_bin=ON (it is OFF)", "binlog_format=ROW (it is MIXED)"],
            ),
            (
                false,
                "log_bin=ON gtid_mode=OFF",
                &["gtid_mode=ON (it is OFF)"],
            ),
            (
                false,
                "log_bin=ON gtid_mode=ON read_only=ON log_replica_updates=ON",
                &[],
            ),
            (true, "log_bin=ON read_only=ON", &[updates]),
            (true, "log_bin=ON slaves_running=1", &[updates]),
            (
                true,
                "log_bin=ON wsrep_on=ON",
                &[updates, "wsrep_gtid_mode=ON (it is OFF)"],
            ),
            (
                true,
                "log_bin=ON binlog_do_db=a,shop binlog_ignore_db=shop",
                &[],
            ),
            (true, "log_bin=ON binlog_do_db=shops", &[filter]),
            (true, "log_bin=ON binlog_ignore_db=shop", &[filter]),
        ] {
            let pairs = values.split(' ').filter_map(|pair| pair.split_once('='));
            let pairs = pairs.chain([("read_only", "OFF")]);
            let row = QueryRows::pivot(
                pairs.map(|(name, value)| vec![Some(name.into()), Some(value.into())]),
            );
            let settings = Settings {
                is_mariadb,
                values: row.clone(),
                log: row,
                ..Settings::default()
            };
            assert_eq!(settings.lacks(Some("shop")), expected, "{values}");
        }
    }
}
