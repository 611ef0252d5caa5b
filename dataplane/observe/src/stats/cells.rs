//! The counters (cells) of one worker. Only the worker writes them, so an increment needs no atomic
//! read-modify-write. Other threads read them when statistics are requested.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorumsql_types::{Counter, HostgroupId, Protocol};

use super::ConnectionWaits;
use super::client_errors::ClientErrors;
use super::commands::CommandCells;
use super::errors::ServerErrors;

/// Declares each session counter once, as a field of both [`ProtocolCells`] and [`SessionStats`].
macro_rules! session_counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// One worker's session counters for one protocol.
        #[derive(Debug, Default)]
        pub struct ProtocolCells {
            $($(#[$doc])* pub $name: Counter,)*
        }

        /// Counters of one protocol, summed over the workers.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct SessionStats {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl SessionStats {
            pub(super) fn add(&mut self, cells: &ProtocolCells) {
                $(self.$name += cells.$name.get();)*
            }
        }
    };
}

session_counters! {
    /// Client connections that were accepted.
    created,
    /// Client connections that exist now.
    connected,
    /// Client connections that ended by an error or without a successful login.
    aborted,
    /// TLS handshakes with clients that succeeded.
    tls_handshakes,
    /// TLS handshakes with clients that failed.
    tls_failed,
    /// Statements received from clients.
    queries,
    /// Statements that went to a server.
    forwarded,
    /// Statements for which the routing guard changed the destination or refused.
    guarded,
    /// Reads that went to the writer because no reader had their session's last write.
    session_reads_on_writer,
    /// Strong reads that went to the writer because no reader caught up in time.
    strong_reads_on_writer,
    /// Reads that a reader refused and that ran again on the writer.
    refused_reads,
    /// Lookups in the query cache.
    cache_gets,
    /// Lookups that were answered from the cache.
    cache_hits,
    /// Lookups that were answered by waiting for an identical running statement.
    cache_shared,
    /// Lookups that missed, so that the statement went to a server.
    cache_misses,
    /// Results that were stored in the cache.
    cache_sets,
    /// Results that were too large for the cache.
    cache_too_large,
    /// Bytes of the results that were stored.
    cache_bytes_in,
    /// Bytes of the results that the cache has answered with.
    cache_bytes_out,
    /// Statements that are not on the whitelist, but that the firewall let through.
    firewall_detected,
    /// Statements that the firewall refused.
    firewall_blocked,
    /// Mirrored copies that run now.
    mirror_running,
    /// Mirrored copies that are queued now.
    mirror_queued,
    /// Copies that a server has answered.
    mirror_answered,
    /// Copies that got no answer.
    mirror_failed,
    /// Copies for which the queue had no room.
    mirror_dropped,
    /// Statements that could not be copied.
    mirror_skipped,
    /// Copies whose answer differed from the original's.
    mirror_mismatches,
    /// Bytes from clients.
    bytes_recv,
    /// Bytes to clients.
    bytes_sent,
    /// Statements that got no server connection.
    acquire_failed,
    /// Server connections that were idle when a session asked for one.
    acquired_at_once,
    /// Server connections that a session opened or waited for.
    acquired_later,
    /// Pings that were sent before a write, because the writer had been silent.
    pinged,
    /// Waits for a server connection that ended by `connect_timeout_server_max`.
    acquire_timeouts,
    /// Server connections that sessions have given back clean.
    released,
    /// Server connections that sessions have closed instead of releasing them.
    discarded,
    /// Sessions that were ended for `max_transaction_time`.
    long_transactions,
    /// Statements that were interrupted because their server went out of service.
    cut_off,
    /// Attempts to open a server connection that the throttle delayed.
    throttled,
    /// Statements that took longer than `long_query_time`.
    slow,
    /// Reads that were sent behind another client's unanswered read.
    pipelined,
    /// PostgreSQL: reads that ran with the plan of an earlier execution.
    plans_reused,
    /// PostgreSQL: plans that were made for reuse.
    plans_made,
    /// PostgreSQL: times that a server was asked whether a plan may be kept.
    plans_explained,
    /// PostgreSQL: reads whose kept plan has failed, so that the client's own text ran.
    plans_failed,
    /// Polls that have found the stored code unchanged.
    catalog_polls,
    /// Reads of changed or unknown stored code.
    catalog_reads,
    /// Polls and reads that have brought no answer.
    catalog_failures,
    /// Microseconds that all three have taken.
    catalog_micros,
    /// Statements that were exported as spans.
    spanned,
    /// Sampled statements that got no span because of the rate limit.
    over_span_rate,
    /// Microseconds spent waiting for servers, while `stats_time_backend_query` is on.
    server_micros,
    /// Nanoseconds spent in the query rules, while `stats_time_query_processor` is on.
    rule_nanos,
    /// Statements that were refused because the session is tied to another hostgroup.
    locked,
    /// Times that a session was pinned, once for each reason.
    pins,
    /// Logins with a wrong password or an unknown user.
    denied_password,
    /// Logins refused by the global `max_connections`.
    denied_limit,
    /// Logins refused by the user's `max_connections`.
    denied_user_limit,
    /// Logins from an address that `client_host_error_counts` blocks.
    denied_host,
    /// MySQL: errors that the proxy itself sent to logged-in clients.
    own_errors,
    /// MySQL: COM_STMT_PREPARE of clients.
    prepares,
    /// MySQL: COM_STMT_EXECUTE of clients.
    executes,
    /// MySQL: COM_STMT_CLOSE of clients.
    closes,
    /// MySQL: COM_INIT_DB of clients.
    init_dbs,
    /// MySQL: SETs of `autocommit` by clients.
    autocommits,
    /// MySQL: SETs of `autocommit` that needed no server.
    autocommits_answered,
    /// MySQL: COMMITs that needed no server.
    commits_answered,
    /// MySQL: ROLLBACKs that needed no server.
    rollbacks_answered,
    /// MySQL: SET NAMES of clients.
    set_names,
    /// MySQL: SETs that pin their session to its connection.
    untracked_sets,
    /// MySQL: locking reads with `autocommit` off.
    locking_reads,
    /// MySQL: commands of clients that are malformed or unknown.
    unexpected_packets,
    /// MySQL: COM_STMT_PREPARE to servers.
    server_prepares,
    /// MySQL: COM_STMT_EXECUTE to servers.
    server_executes,
    /// MySQL: COM_STMT_CLOSE to servers.
    server_closes,
    /// MySQL: COM_INIT_DB to servers.
    server_init_dbs,
    /// MySQL: SET NAMES that this node has sent to servers.
    server_set_names,
    /// MySQL: server connections that a session has reset.
    resets,
    /// MySQL: attempts to kill a statement on a server.
    killed_queries,
    /// MySQL: attempts to kill a connection on a server.
    killed_connections,
}

/// One worker's counters for one server in one hostgroup.
#[derive(Debug, Default)]
pub struct RowCells {
    /// Connections that sessions hold now.
    pub used: Counter,
    /// Idle connections.
    pub free: Counter,
    /// Connections that were opened.
    pub ok: Counter,
    /// Failed attempts to open a connection.
    pub err: Counter,
    /// The part of `err` in which the server has refused the login.
    pub refused: Counter,
    /// The peak of `used`.
    pub max_used: Counter,
    /// The peak of `used` since the last reading of [`super::Peaks`], which lowers it from another
    /// thread. A race with the worker can misplace one peak, but no count depends on it.
    pub recent_max_used: Counter,
    /// Writes that wait for their answers now.
    pub writes_waiting: Counter,
    /// Writes that were answered, other than with "storage is full".
    pub writes_answered: Counter,
    /// Writes that failed because storage is full.
    pub writes_full: Counter,
    /// Statements sent.
    pub queries: Counter,
    /// Bytes sent.
    pub bytes_sent: Counter,
    /// Bytes received.
    pub bytes_recv: Counter,
    /// When the worker last read from the server, by [`quorumsql_io::ticker::micros`].
    pub last_read: Counter,
    /// For a writer among the readers: the reads that it has taken beyond its share, because no replica
    /// was current enough.
    pub extra_reads: Counter,
}

/// All counters of one worker.
#[derive(Debug, Default)]
pub struct WorkerCells {
    protocols: [ProtocolCells; 2],
    /// Executions by command class, for each protocol.
    pub commands: [CommandCells; 2],
    /// Server errors, for each protocol. The worker takes the lock only to record an error.
    pub errors: [Mutex<ServerErrors>; 2],
    /// Errors that clients have received, for each protocol. The same holds for the lock.
    pub client_errors: [Mutex<ClientErrors>; 2],
    /// Waits for a connection, for each protocol. The worker takes the lock only around a wait.
    pub waits: [Mutex<BTreeMap<HostgroupId, ConnectionWaits>>; 2],
    /// Session tasks that ended by a panic.
    pub panics: Counter,
}

impl WorkerCells {
    /// Counters of one protocol.
    #[must_use]
    pub fn protocol(&self, protocol: Protocol) -> &ProtocolCells {
        &self.protocols[protocol.index()]
    }
}
