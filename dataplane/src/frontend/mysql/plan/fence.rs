//! Notes whether a request may write, and keeps it from a hostgroup for which the node is fenced.

use quorumsql_config::Protocol;
use quorumsql_servers::fence;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Writes};
use quorumsql_wire::sql::{MysqlCommand, MysqlSet};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;

/// Records whether the request may write. Returns the error text if the node is fenced and must
/// not send the request to its hostgroup.
pub(crate) fn fenced(
    affinity: &mut ConnectionAffinity,
    core: &MysqlCore,
    request: &Request,
) -> Option<String> {
    if !affinity.pins.in_transaction() {
        affinity.writes = Writes::No;
    }
    let changes_server = matches!(
        request.facts.command.as_deref(),
        Some(MysqlCommand::Set(MysqlSet::Global))
    ) || (request.facts.sets.as_ref()).is_some_and(|sets| sets.changes_server);
    let may_write = request.command.runs()
        && (changes_server
            || fence::may_write(
                request.traits.class,
                request.traits.effects,
                affinity.writes != Writes::No,
            ));
    if may_write {
        let writes = if changes_server || request.may_change_data() {
            Writes::Possible
        } else {
            Writes::Nominal
        };
        affinity.writes = affinity.writes.max(writes);
    }
    core.ctx
        .fenced(Protocol::Mysql, request.route.hostgroup(), may_write)
}
