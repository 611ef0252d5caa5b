//! The state of a MySQL or MariaDB server. The replica status has a row for each channel. MySQL 8.0.22
//! renamed that statement and its columns, and 8.4 dropped the old names; MariaDB keeps them.

use super::{Columns, ReplicationSource};
use crate::Position;
use crate::proof::{FILTERS, Filter};

/// The SQL of the columns for a server's identity and for its [`Gtids`](super::gtids::Gtids), as a
/// literal for `concat!`.
#[macro_export]
macro_rules! mysql_status {
    ($first:ident, $($rest:ident),+) => {
        concat!($crate::mysql_status!($first) $(, ", ", $crate::mysql_status!($rest))+)
    };
    // Copies of a server may share the id, and containers a host name. The casts ignore
    // `character_set_results`.
    (machine) => {
        "CAST(@@hostname AS BINARY), @@port, CAST(@@datadir AS BINARY), @@global.server_id"
    };
    // The upper bits of `UUID_SHORT()` hold the server's start time. Unlike `Uptime`, they do not
    // depend on the moment of the question.
    (run) => {
        "UUID_SHORT() >> 24"
    };
    (gtid_executed) => {
        "@@global.gtid_executed gtid_set"
    };
    (gtid_current_pos) => {
        "@@global.gtid_current_pos gtid_list"
    };
    (gtid_slave_pos) => {
        "@@global.gtid_slave_pos replicated"
    };
    (gtid_binlog_pos) => {
        "@@global.gtid_binlog_pos last_logged"
    };
    (gtid_binlog_state) => {
        "@@global.gtid_binlog_state logged"
    };
}

/// Asks for the variables that [`State`] reads, and for the replication filters. SHOW leaves out
/// what a product lacks, and needs no privilege.
pub const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname', 'port', \
    'datadir', 'server_id', 'server_uuid', 'read_only', 'innodb_read_only', 'gtid_slave_pos', \
    'group_replication_group_name') OR Variable_name LIKE 'replicate%'";

/// Asks for the status values that [`State`] reads.
pub const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN \
    ('wsrep_cluster_state_uuid', 'wsrep_last_committed', 'Slaves_running')";

/// The statements for the binary log's position and filters, in the order in which to try them.
/// MySQL before 8.2 has only the last.
pub const fn log_statements(is_mariadb: bool) -> &'static [&'static str] {
    if is_mariadb {
        &["SHOW MASTER STATUS"]
    } else {
        &["SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"]
    }
}

/// The statements for the replica status, in the order in which to try them.
pub const fn statements(is_mariadb: bool) -> &'static [&'static str] {
    if is_mariadb {
        &["SHOW ALL SLAVES STATUS"]
    } else {
        &["SHOW REPLICA STATUS", "SHOW SLAVE STATUS"]
    }
}

/// Some of the values of [`VARIABLES`] and [`STATUS`], or columns with their names.
#[derive(Clone, Copy, Debug)]
pub struct State<Row>(pub Row);

impl<'a, Row: Columns<'a>> State<Row> {
    /// The values of the `machine` columns of [`mysql_status`], in their order.
    pub fn machine(self) -> [&'a str; 4] {
        ["hostname", "port", "datadir", "server_id"]
            .map(|name| self.0.get(name).unwrap_or_default())
    }

    /// The id under which the server logs its own transactions.
    pub fn server_id(self) -> Option<u32> {
        self.0.number("server_id")
    }

    /// MySQL's `server_uuid`.
    pub fn uuid(self) -> Option<&'a str> {
        self.0.text("server_uuid")
    }

    /// Whether `read_only` is known to be off.
    pub fn is_writable(self) -> bool {
        self.0.flag("read_only") == Some(false)
    }

    /// Whether `innodb_read_only` is on, as on Aurora's readers, which share the writer's storage.
    pub fn is_storage_read_only(self) -> bool {
        self.0.flag("innodb_read_only") == Some(true)
    }

    /// MariaDB's number of channels that apply, which needs no privilege to see.
    pub fn running_channels(self) -> Option<u32> {
        self.0.number("Slaves_running")
    }

    /// The name of the server's replication group.
    pub fn group(self) -> Option<&'a str> {
        self.0.text("group_replication_group_name")
    }

    /// The UUID of a Galera node's cluster, which is all zeros until the node has joined one.
    pub fn galera_cluster(self) -> Option<&'a str> {
        self.0.text("wsrep_cluster_state_uuid")
    }

    /// A Galera node's last commit. A node that has not joined yet reports -1, signed or unsigned.
    pub fn last_committed(self) -> Option<u64> {
        (self.0.number("wsrep_last_committed")).filter(|number| *number != u64::MAX)
    }
}

/// A row of the replica status.
#[derive(Clone, Copy, Debug)]
pub struct Channel<Row>(pub Row);

impl<'a, Row: Columns<'a>> Channel<Row> {
    fn either(self, new: &str, old: &str) -> &'a str {
        (self.0.text(new).or_else(|| self.0.text(old))).unwrap_or_default()
    }

    /// The name of an additional channel; empty for the default channel.
    pub fn name(self) -> &'a str {
        self.either("Channel_Name", "Connection_name")
    }

    /// The source, and the state of both threads.
    pub fn source(self) -> ReplicationSource {
        ReplicationSource {
            host: self.either("Source_Host", "Master_Host").into(),
            port: self
                .either("Source_Port", "Master_Port")
                .parse()
                .unwrap_or(0),
            server_id: self.source_id().unwrap_or(0),
            receiving: self.is_receiving(),
            applying: self.is_applying(),
            error: self.0.number("Last_IO_Errno").unwrap_or(0),
        }
    }

    /// The source's `server_id`, which is 0 until the replica has connected.
    pub fn source_id(self) -> Option<u64> {
        self.either("Source_Server_Id", "Master_Server_Id")
            .parse()
            .ok()
    }

    /// Whether the IO thread is connected.
    pub fn is_receiving(self) -> bool {
        self.io_state() == "Yes"
    }

    /// Whether the IO thread is connected or tries to connect.
    pub fn io_runs(self) -> bool {
        self.io_state() != "No"
    }

    fn io_state(self) -> &'a str {
        self.either("Replica_IO_Running", "Slave_IO_Running")
    }

    /// Whether the SQL thread runs.
    pub fn is_applying(self) -> bool {
        self.either("Replica_SQL_Running", "Slave_SQL_Running") == "Yes"
    }

    /// The lag in seconds; `None` for NULL. A negative lag from differing clocks counts as 0.
    pub fn lag(self) -> Option<u64> {
        let lag = self.either("Seconds_Behind_Source", "Seconds_Behind_Master");
        Some(lag.parse::<i64>().ok()?.try_into().unwrap_or(0))
    }

    /// The transactions that the server has applied, from all channels.
    pub fn applied(self) -> Option<Position> {
        let gtids = |name| self.0.get(name).map(String::from);
        (gtids("Gtid_Slave_Pos").map(Position::GtidList))
            .or_else(|| gtids("Executed_Gtid_Set").map(Position::GtidSet))
    }

    /// The ids and UUIDs of the source, and of the servers whose transactions it has passed on.
    pub fn origins(self) -> impl Iterator<Item = &'a str> {
        let lists = [
            "Master_Server_Id",
            "Master_UUID",
            "Source_UUID",
            "Retrieved_Gtid_Set",
        ];
        let lists = lists.map(|name| self.0.get(name)).into_iter().flatten();
        lists
            .flat_map(|list| list.split(','))
            .filter_map(|set| set.trim().split(':').next())
    }
}

/// The first replication filter that any of the `channels` has.
pub fn filter<'a, Row: Columns<'a>>(
    channels: impl Iterator<Item = Channel<Row>> + Clone,
) -> Filter {
    Filter::find(&FILTERS, |name| {
        (channels.clone()).any(|channel| channel.0.text(name).is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_vocabularies_give_the_same_source() {
        let expected = ReplicationSource {
            host: "db1".into(),
            port: 3306,
            server_id: 7,
            receiving: false,
            applying: true,
            error: 2003,
        };
        for (source, replica) in [("Source", "Replica"), ("Master", "Slave")] {
            let names = [
                format!("{source}_Host"),
                format!("{source}_Port"),
                format!("{source}_Server_Id"),
                format!("{replica}_IO_Running"),
                format!("{replica}_SQL_Running"),
                format!("Seconds_Behind_{source}"),
                "Last_IO_Errno".into(),
            ];
            let values = ["db1", "3306", "7", "Connecting", "Yes", "-1", "2003"];
            let row: Vec<_> = names.iter().map(String::as_str).zip(values).collect();
            let channel = Channel(&row[..]);
            assert_eq!(channel.source(), expected);
            assert!(channel.io_runs());
            assert_eq!((channel.name(), channel.lag()), ("", Some(0)));
        }
    }
}
