//! Keeps sessions that are pinned only for lack of a privilege from filling the pool.
//!
//! MySQL lists no locks or temporary tables to an ordinary account, so such a session cannot give way.
//! Releasing its locks to find out would end them just while their owner does the protected work.

use quorumsql_servers::advice::mysql_grant;
use quorumsql_servers::backend::mysql::{Mysql, Product};
use quorumsql_servers::pins::held::{HOLDS, MissingPrivilege};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::{Dialect as _, PooledConnection};
use quorumsql_servers::sharing::CodeEffects;
use quorumsql_wire::sql::StatementFacts;

use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::state::SessionState;

/// The pins that come with code which the node cannot see through.
const SUSPICIONS: PinSet = PinSet::of(&[
    Pin::Reported,
    Pin::Routine,
    Pin::StoredCode,
    Pin::Unchecked,
    Pin::UserVariable,
]);

impl SessionState {
    /// Pins the session after a `statement` whose `code` causes `pin` without a question.
    #[cold]
    pub(crate) fn pin_by_code(&mut self, pin: Pin, code: &CodeEffects, statement: &StatementFacts) {
        // No grant shows a block, or a routine that the same text defines.
        let is_stored = !statement.has_ddl && statement.calls.iter().all(|name| !name.is_empty());
        if code.is_unreadable() && is_stored {
            self.affinity.held_state().missing_privilege = Some(MissingPrivilege::Routines);
        }
        self.affinity.note_hidden_state(pin);
    }

    /// The privilege whose lack is the only reason to keep the connection.
    #[inline]
    fn missing_privilege(&self) -> Option<MissingPrivilege> {
        let pins = self.affinity.pins;
        let privilege = self.affinity.held.as_ref()?.missing_privilege?;
        (!pins.without(SUSPICIONS).without(HOLDS).is_hard()).then_some(privilege)
    }
}

impl MysqlSession {
    /// Whether the held connection may still have to stop counting against the pool.
    #[inline]
    pub(crate) fn may_exempt(&self) -> bool {
        let counts = |held: &PooledConnection<Mysql>| !held.is_exempt() && !held.is_reserved();
        self.state.missing_privilege().is_some() && self.held.as_ref().is_some_and(counts)
    }

    /// Exempts the held connection from the pool's limit if a client waits. The server is asked for its
    /// room on a second connection, because a query would replace the session's counts and warnings.
    #[cold]
    pub(crate) fn exempt_if_wanted(&mut self) {
        let (Some(held), Some(privilege)) = (&mut self.held, self.state.missing_privilege()) else {
            return;
        };
        let Some(question) = held.exempt(|held| grant_of(privilege, held)) else {
            return;
        };
        let request = format!("asking {} for its free connections", held.address());
        let account = &self.core.account;
        drop(
            account.beside(&self.core.ctx, held, false, request, async move |server| {
                if let Some((max_connections, connected)) = server.connection_use().await? {
                    question.answer(max_connections, connected);
                }
                server.link.send_bytes(Mysql::quit_message());
                Ok(())
            }),
        );
    }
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
