//! Decides whether work may finish on a row that has left its hostgroup.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, RuntimeState, ServerAddress, ServerStatus};

use super::row::ServerRow;

/// What a runtime state still has of the servers. After the loss of a zone, every domain has rows
/// that have left, so none of them may search the state.
#[derive(Default)]
pub(super) struct Remains<'a> {
    /// The writer hostgroup of each reader hostgroup.
    writers: HashMap<(Protocol, HostgroupId), HostgroupId>,
    online: HashSet<(Protocol, &'a ServerAddress)>,
    unreachable: HashSet<(Protocol, &'a ServerAddress)>,
}

impl<'a> Remains<'a> {
    pub(super) fn of(state: &'a RuntimeState) -> Self {
        let mut remains = Self::default();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let pairs = state.config.side(protocol).pairs.iter();
            (remains.writers).extend(pairs.map(|pair| ((protocol, pair.reader), pair.writer)));
            for server in state.placement.servers(protocol) {
                let set = match server.status {
                    ServerStatus::Online => &mut remains.online,
                    ServerStatus::Unreachable => &mut remains.unreachable,
                    _ => continue,
                };
                set.insert((protocol, &server.address));
            }
        }
        remains
    }

    /// The writer hostgroup, if `row` is of a reader hostgroup.
    pub(super) fn writer_of(&self, row: &ServerRow) -> Option<HostgroupId> {
        self.writers.get(&(row.protocol, row.hostgroup())).copied()
    }

    /// OFFLINE_SOFT if running work may finish, else OFFLINE_HARD. On a demoted writer, work may
    /// finish if the server has a `drain` time and is reachable. On any other server, it may finish
    /// if the server is still ONLINE in another hostgroup.
    pub(super) fn status_after_removal(
        &self,
        row: &ServerRow,
        drain: Option<Duration>,
    ) -> ServerStatus {
        let server = (row.protocol, row.address());
        let may_finish = match drain {
            Some(drain) => !drain.is_zero() && !self.unreachable.contains(&server),
            None => self.online.contains(&server),
        };
        if may_finish {
            ServerStatus::OfflineSoft
        } else {
            ServerStatus::OfflineHard
        }
    }
}
