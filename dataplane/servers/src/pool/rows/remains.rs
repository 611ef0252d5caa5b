//! Decides whether work may finish on a row that has left its hostgroup.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{RuntimeState, ServerStatus};

use super::row::ServerRow;

/// OFFLINE_SOFT if running work may finish, else OFFLINE_HARD. On a demoted writer, work may finish
/// if the server has a `drain` time and is reachable. On any other server, it may finish if the server
/// is still ONLINE in another hostgroup. `siblings` are the server's rows in all hostgroups.
pub(super) fn status_after_removal(
    state: &RuntimeState,
    row: &ServerRow,
    siblings: &[Arc<ServerRow>],
    drain: Option<Duration>,
) -> ServerStatus {
    let placement = &state.placement;
    let protocol = row.protocol;
    let address = row.address();
    let is_somewhere = |status: ServerStatus| {
        let placed = |row: &Arc<ServerRow>| placement.server(protocol, row.hostgroup(), address);
        (siblings.iter().filter_map(placed)).any(|server| server.status == status)
    };
    let of_reader = || {
        let pair = state.config.side(protocol).pairs.of_reader(row.hostgroup());
        placement.drain(protocol, pair?.writer, address)
    };
    let may_finish = match drain.or_else(of_reader) {
        Some(drain) => !drain.is_zero() && !is_somewhere(ServerStatus::Unreachable),
        None => is_somewhere(ServerStatus::Online),
    };
    if may_finish {
        ServerStatus::OfflineSoft
    } else {
        ServerStatus::OfflineHard
    }
}
