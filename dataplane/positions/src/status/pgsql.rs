//! The state of a PostgreSQL server. Each column has its own cost and privilege, and hosted services
//! forbid some, so a reader selects the columns that it needs, and [`State`] reads what is there.

use super::{Columns, ReplicationSource};
use crate::parse_lsn;

/// The SQL of the columns that [`State`] reads, as a literal for `concat!`. `from` provides
/// `in_recovery`, on which the other columns depend, and `join_receiver` provides `receiver`.
/// The names have a schema, because some readers run with an application's `search_path`.
#[macro_export]
macro_rules! pgsql_status {
    ($first:ident, $($rest:ident),+) => {
        concat!($crate::pgsql_status!($first) $(, ", ", $crate::pgsql_status!($rest))+)
    };
    (from) => {
        " FROM pg_catalog.pg_is_in_recovery() AS in_recovery"
    };
    (join_receiver) => {
        " LEFT JOIN pg_catalog.pg_stat_wal_receiver AS r ON true"
    };
    // Without `pg_monitor`, every column but `pid` is NULL.
    (receiver) => {
        "r.pid, r.status, r.received_tli, r.sender_host, r.sender_port"
    };
    (wal_file) => {
        "CASE WHEN NOT in_recovery \
        THEN pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()) END AS wal_file"
    };
    // A standby without a receiver shows its timeline only here.
    (control_timeline) => {
        "CASE WHEN in_recovery THEN greatest((pg_catalog.pg_control_checkpoint()).timeline_id, \
        (pg_catalog.pg_control_recovery()).min_recovery_end_timeline) END AS control_timeline"
    };
    (lsn) => {
        "CASE WHEN in_recovery THEN pg_catalog.pg_last_wal_receive_lsn() \
        ELSE pg_catalog.pg_current_wal_lsn() END AS lsn"
    };
    // Unlike `lsn`, leaves out the WAL that a primary could lose in a crash.
    (flushed_lsn) => {
        "CASE WHEN in_recovery THEN pg_catalog.pg_last_wal_receive_lsn() \
        ELSE pg_catalog.pg_current_wal_flush_lsn() END AS lsn"
    };
    (replayed) => {
        "CASE WHEN in_recovery THEN pg_catalog.pg_last_wal_replay_lsn() END AS replayed"
    };
    (paused) => {
        "CASE WHEN in_recovery THEN pg_catalog.pg_is_wal_replay_paused() END AS paused"
    };
    (system_identifier) => {
        "(pg_catalog.pg_control_system()).system_identifier"
    };
    // Standbys and restored backups share the system identifier, so only the start time tells
    // machines apart. A cutover stores this form.
    (started) => {
        "extract(epoch FROM pg_catalog.pg_postmaster_start_time()) AS started"
    };
    // The start time for messages.
    (started_utc) => {
        "pg_catalog.pg_postmaster_start_time() AT TIME ZONE 'UTC' AS started"
    };
    // The start time in a form that no setting of a client's session changes.
    (machine) => {
        "pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex') \
        AS machine"
    };
}

/// Asks only for the system identifier, which an account may be denied.
pub const SYSTEM: &str = concat!("SELECT ", pgsql_status!(system_identifier));

/// Asks which machine the server is, and for its role.
pub const IDENTITY: &str = concat!(
    "SELECT in_recovery, ",
    pgsql_status!(machine),
    pgsql_status!(from)
);

/// Asks a primary for the position that covers its commits. Reads the insert position, because a
/// commit with `synchronous_commit = off` may not be flushed yet. The statement's snapshot is taken
/// before that position is read.
pub const COMMITTED: &str = "SELECT pg_current_wal_insert_lsn() AS lsn, \
    pg_walfile_name(pg_current_wal_lsn()) AS wal_file, txid_current_snapshot() AS snapshot, \
    current_setting('wal_block_size') AS page_size";

/// Asks a standby for the position that its reads see. Calls the function behind the view
/// `pg_stat_wal_receiver`, which needs no join: without a receiver it gives a row of NULLs.
pub const REPLAYED: &str = "SELECT pg_is_in_recovery() AS in_recovery, \
    pg_last_wal_replay_lsn() AS replayed, pid, received_tli FROM pg_stat_get_wal_receiver()";

/// A row with some of the columns of [`pgsql_status`].
#[derive(Clone, Copy, Debug)]
pub struct State<Row>(pub Row);

impl<'a, Row: Columns<'a>> State<Row> {
    /// Whether the server is a standby.
    pub fn in_recovery(self) -> Option<bool> {
        self.0.flag("in_recovery")
    }

    /// Whether the server is known to be a standby.
    pub fn is_standby(self) -> bool {
        self.in_recovery() == Some(true)
    }

    /// A text that tells this run of the server from all other machines.
    pub fn machine(self) -> &'a str {
        self.0.get("machine").unwrap_or_default()
    }

    /// The identifier that a primary shares with its standbys and backups.
    pub fn system_identifier(self) -> Option<&'a str> {
        self.0.text("system_identifier")
    }

    /// The start time, in the form that was selected.
    pub fn started(self) -> Option<&'a str> {
        self.0.text("started")
    }

    /// The timeline of a primary's current WAL file, or the newest one that a standby shows.
    pub fn timeline(self) -> Option<u32> {
        let timeline = match self.0.text("wal_file") {
            // A file's name begins with its timeline (`XLogFileName` in `xlog_internal.h`).
            Some(name) => u32::from_str_radix(name.get(..8)?, 16).ok(),
            None => (["received_tli", "control_timeline"].into_iter())
                .filter_map(|name| self.0.number(name))
                .max(),
        };
        timeline.filter(|timeline| *timeline != 0)
    }

    /// A primary's current LSN, or a standby's received LSN. The latter is NULL until the standby
    /// first asks for a stream (`RequestXLogStreaming`), which it does when it has replayed all other
    /// WAL.
    pub fn lsn(self) -> Option<u64> {
        parse_lsn(self.0.text("lsn")?)
    }

    /// A standby's replayed LSN. A promoted server keeps its last one, which does not count.
    pub fn replayed(self) -> Option<u64> {
        parse_lsn(self.0.text("replayed").filter(|_| self.is_standby())?)
    }

    /// The end of the WAL that the server's data reflects.
    pub fn applied(self) -> Option<u64> {
        if self.is_standby() {
            self.replayed()
        } else {
            self.lsn()
        }
    }

    /// The end of the WAL that the server has. A standby may have replayed more than it has
    /// received, from its archive.
    pub fn wal_end(self) -> Option<u64> {
        self.lsn().into_iter().chain(self.replayed()).max()
    }

    /// Whether a WAL receiver runs, which needs no privilege to see.
    pub fn has_receiver(self) -> bool {
        self.0.text("pid").is_some()
    }

    /// The WAL receiver's source; `None` without a receiver, or without the privilege to see it.
    pub fn source(self) -> Option<ReplicationSource> {
        Some(ReplicationSource {
            receiving: self.0.text("status")? == "streaming",
            host: self.0.text("sender_host").unwrap_or_default().into(),
            port: self.0.number("sender_port").unwrap_or(0),
            applying: self.0.flag("paused") != Some(true),
            ..ReplicationSource::default()
        })
    }

    /// Whether the WAL receiver is seen to stream.
    pub fn is_streaming(self) -> bool {
        self.source().is_some_and(|source| source.receiving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_decides_where_timeline_and_position_come_from() {
        let primary = [
            ("in_recovery", "f"),
            ("wal_file", "0000001A0000000000000003"),
            ("replayed", "0/5"),
        ];
        let primary = State(&primary[..]);
        assert_eq!((primary.timeline(), primary.replayed()), (Some(26), None));

        let hidden = [("in_recovery", "t"), ("pid", "9"), ("replayed", "0/5")];
        let hidden = State(&hidden[..]);
        assert!(hidden.has_receiver() && !hidden.is_streaming());
        assert_eq!((hidden.timeline(), hidden.replayed()), (None, Some(5)));

        let restored = [
            ("in_recovery", "t"),
            ("received_tli", "2"),
            ("control_timeline", "3"),
            ("lsn", "0/4"),
            ("replayed", "0/5"),
        ];
        let restored = State(&restored[..]);
        assert_eq!(
            (restored.timeline(), restored.wal_end()),
            (Some(3), Some(5))
        );
    }
}
