//! Keeps sessions that are pinned only for lack of a privilege from filling the pool.
//!
//! MySQL lists no locks or temporary tables to an ordinary account, so such a session cannot give way.
//! Releasing its locks to find out would end them just while their owner does the protected work.

use quorumsql_servers::advice::mysql_grant;
use quorumsql_servers::backend::mysql::{Mysql, Product};
use quorumsql_servers::pins::held::{HOLDS, MissingPrivilege};
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::{Dialect as _, PooledConnection};

use super::connection::HeldServer;
use crate::frontend::mysql::MysqlCore;

/// The pins that come with code which the node cannot see through.
const SUSPICIONS: PinSet = PinSet::of(&[
    Pin::Reported,
    Pin::Routine,
    Pin::StoredCode,
    Pin::Unchecked,
    Pin::UserVariable,
]);

/// The privilege whose lack is the only reason to keep the connection.
#[inline]
fn missing_privilege(affinity: &ConnectionAffinity) -> Option<MissingPrivilege> {
    let pins = affinity.pins;
    let privilege = affinity.held.as_ref()?.missing_privilege?;
    (!pins.without(SUSPICIONS).without(HOLDS).is_hard()).then_some(privilege)
}

/// Whether the held connection may still have to stop counting against the pool.
#[inline]
pub(crate) fn may_exempt(held: &HeldServer, affinity: &ConnectionAffinity) -> bool {
    let counts = |held: &PooledConnection<Mysql>| !held.is_exempt() && !held.is_reserved();
    missing_privilege(affinity).is_some() && held.get().is_some_and(counts)
}

/// Exempts the held connection from the pool's limit if a client waits. The server is asked for its
/// room on a second connection, because a query would replace the session's counts and warnings.
#[cold]
pub(crate) fn exempt_if_wanted(
    held: &mut HeldServer,
    affinity: &ConnectionAffinity,
    core: &MysqlCore,
) {
    let (Some(held), Some(privilege)) = (held.get_mut(), missing_privilege(affinity)) else {
        return;
    };
    let Some(question) = held.exempt(|held| grant_of(privilege, held)) else {
        return;
    };
    let request = format!("asking {} for its free connections", held.address());
    let account = &core.account;
    drop(
        account.beside(&core.ctx, held, false, request, async move |server| {
            if let Some((max_connections, connected)) = server.connection_use().await? {
                question.answer(max_connections, connected);
            }
            server.link.send_bytes(Mysql::quit_message());
            Ok(())
        }),
    );
}

fn grant_of(privilege: MissingPrivilege, server: &PooledConnection<Mysql>) -> String {
    let privileges = match (privilege, server.state.product) {
        (MissingPrivilege::Routines, Product::Mariadb) => "SELECT ON mysql.proc",
        (MissingPrivilege::Routines, Product::Mysql) => "SHOW_ROUTINE ON *.*",
        (MissingPrivilege::Variables, _) => "SELECT ON performance_schema.user_variables_by_thread",
    };
    let account = server.state.account().unwrap_or_default();
    let (user, host) = account.rsplit_once('@').unwrap_or_default();
    mysql_grant(privileges, user, host)
}
