//! The ping that keeps a write from being sent to a silent writer.
//!
//! A host that loses power or its network closes no socket. A write that is sent there before the
//! failover gets "outcome unknown". So a request first pings its connection if all of this holds:
//!
//! - it could not run again after a loss;
//! - its session has no transaction or state on the connection;
//! - its worker has had no answer from that writer for `ping_after_silence_ms`, and for several of
//!   that server's round trips.
//!
//! No answer follows a silent server's last one, so each later request pings. The ping is never
//! answered, so no byte of the request leaves the node. When the server is taken out of service,
//! the request counts as unsent, and runs once, on the next writer. Nothing is sent twice, so a
//! wrong time costs only a ping or an unknown outcome.
//!
//! - The ping goes alone. A missing answer would prove nothing about a write sent with it.
//! - A request pings a connection once. A loaded worker that checked the time again would ping for
//!   ever.
//! - The ping has the request's time limit. A short one would cost a slow server its pool.
//! - The time is kept for each server and worker. If each connection had its own, most writes of a
//!   busy node would ping.
//! - The wait is no work on the server, so it holds up no drain and counts for no write stall.

use quorumsql_config::ProtocolConfig;
use quorumsql_io::ticker::micros;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use super::account::SessionDialect;
use super::session_core::SessionCore;

/// The round trips for which a server must be silent. Pings thus add at most a tenth to a lone
/// client's time, however far away the server is.
const SILENT_ROUND_TRIPS: u64 = 10;
/// The most microseconds that those round trips count. The monitor's pings also measure overload.
const MAX_SILENCE: u64 = 1_000_000;

/// Records that `server` has answered at `time`, by [`micros`]. Callers pass the time at which they
/// have counted the statement, which saves a reading of the clock.
#[inline]
pub(crate) fn note_answer<D: Dialect>(server: &PooledConnection<D>, time: u64) {
    server.cells().last_read.set(time);
}

/// Whether `server` is the writer of a failover domain, and has been silent for too long.
#[inline]
pub(crate) fn is_silent_writer<D: Dialect>(
    side: &ProtocolConfig,
    server: &PooledConnection<D>,
) -> bool {
    let limit = side.variables.ping_after_silence_micros;
    let silence = || micros().saturating_sub(server.cells().last_read.get());
    let round_trips = || (SILENT_ROUND_TRIPS * server.row().latency_us()).min(MAX_SILENCE);
    limit > 0 && side.is_writer(server.hostgroup()) && silence() >= limit.max(round_trips())
}

impl<D: SessionDialect, P> SessionCore<D, P> {
    /// Whether a request must return to the pool although its ping is answered, because a
    /// switchover or a pause has begun meanwhile.
    pub(crate) fn must_move_after_ping(&self, server: &PooledConnection<D>) -> bool {
        let is_former_writer = !server.is_current() && server.row().is_demoted();
        // A pause lets a session in session mode go on.
        is_former_writer || !server.is_reserved() && self.is_paused()
    }
}
