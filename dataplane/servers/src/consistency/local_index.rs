//! Reads that wait for a lagging replica, because they use an index that the writer lacks.

use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ReplicationPair, Variables};
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;

use super::{Demand, ReaderChoice, Readers};
use crate::pool::AcquireError;

/// Even a replica without lag needs a moment to apply a write, and to say so.
const BRIEF_WAIT: Duration = Duration::from_secs(1);
/// The shortest and the longest time between two looks at the replicas' positions.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// What becomes of a read if no reader has the writes that it must see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IfBehind {
    /// The read moves to the writer.
    #[default]
    UseWriter,
    /// The read fails after a brief wait.
    Fail,
    /// The read waits as long as for a connection.
    Wait,
}

impl IfBehind {
    /// `None` if the read moves instead.
    pub(super) fn wait_limit(self, variables: &Variables) -> Option<Duration> {
        match self {
            Self::UseWriter => None,
            Self::Fail => Some(BRIEF_WAIT),
            Self::Wait => Some(variables.connect_timeout_server_max.max(BRIEF_WAIT)),
        }
    }
}

impl Readers {
    /// Waits until a server of `pair.reader` has applied `since`, even if all are known to lag.
    pub(super) async fn await_catch_up(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        since: u64,
        limit: Duration,
    ) -> Result<(), AcquireError> {
        let is_ready =
            || self.check_readers(protocol, pair.reader, since) == ReaderChoice::Ready(since);
        if since == 0 || is_ready() {
            return Ok(());
        }
        let domains = &self.domains;
        let began = micros();
        domains.demand(protocol, pair.writer, Demand::Now);
        while !is_ready() {
            let waited = Duration::from_micros(micros().saturating_sub(began));
            if waited >= limit {
                return Err(lacks_writes(pair.reader, waited));
            }
            domains.signal(protocol, pair.writer, |signals| {
                signals.note_miss(since, false)
            });
            driver::sleep(waited.clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
        Ok(())
    }
}

pub(super) fn lacks_writes(hostgroup: HostgroupId, waited: Duration) -> AcquireError {
    let cause = "read consistency: no replica is known to have the writes that this search must \
                 see, and its workload route keeps it with MyVector's index";
    AcquireError::Timeout {
        hostgroup,
        waited,
        cause: cause.into(),
        limit: None,
    }
}
