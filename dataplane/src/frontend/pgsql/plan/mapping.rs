//! Moves a PostgreSQL session, its deferred BEGIN and its waiting request to a new configuration.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::Action;
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, StatementText};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::FIRST_USER_OID;

use super::Planning;
use crate::frontend::pgsql::attached::{AttachedServer, is_between_transactions};
use crate::frontend::pgsql::login::identity::Told;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::session::{End, PgsqlCore};
use crate::frontend::pgsql::state::SessionState;
use crate::session::parts::{CannotFollow, Followed};
use crate::worker::session::SessionGuard;

impl From<CannotFollow> for ErrorFields {
    fn from(why: CannotFollow) -> Self {
        Self::fatal(NodeError::MustReconnect.with(format!("terminating connection: {why}")))
    }
}

impl From<CannotFollow> for End {
    fn from(why: CannotFollow) -> Self {
        Self::Fatal(why.into())
    }
}

/// Adopts the mapping of `config` between two transactions.
#[cold]
pub(crate) fn follow_mapping(
    core: &mut PgsqlCore,
    entry: &SessionGuard,
    server: &mut Option<Box<AttachedServer>>,
    state: &SessionState,
    told: &mut Told,
    config: &Snapshot,
) -> Result<(), CannotFollow> {
    debug_assert!(is_between_transactions(server.as_deref()));
    let held = server.as_ref().map(|server| server.conn.hostgroup());
    let followed = core.follow_mapping(entry, config, held);
    if followed == Err(CannotFollow::Pinned)
        && let Some(free) = server.take_if(|server| server.is_idle() && !server.pins.is_hard())
    {
        core.release(free.conn.into_pooled());
        return follow_mapping(core, entry, server, state, told, config);
    }
    if followed? == Followed::Moved {
        if state.statements.values().any(has_user_type) {
            return Err(CannotFollow::UserType);
        }
        // The new place may have another version or other defaults.
        told.doubt();
    }
    Ok(())
}

impl Planning<'_> {
    /// Plans a deferred BEGIN again. `PAUSE` does not wait for its transaction.
    pub(crate) fn reroute_begin(&mut self) -> Result<(), CannotFollow> {
        let Some(mut begin) = self.transaction.take_begin() else {
            return Ok(());
        };
        let text = StatementText {
            sql: begin.sql().as_bytes().into(),
            scanned: Rc::clone(begin.facts()),
            ..StatementText::default()
        };
        let Action::Run(run) = self.planner().preview(&text) else {
            return Err(CannotFollow::Begin);
        };
        begin.reroute(&run);
        self.transaction.defer(begin);
        Ok(())
    }
}

/// Whether the waiting request must be planned again.
#[inline]
pub(crate) fn has_outdated_plan(
    core: &PgsqlCore,
    phase: &Phase,
    server: Option<&AttachedServer>,
) -> bool {
    phase.waiting().is_some_and(|request| {
        (request.config.as_ref()).is_some_and(|planned| core.is_outdated(planned))
            && request.terminated.is_none()
            && is_between_transactions(server)
    })
}

/// Whether a parameter's type may have another OID in another database.
fn has_user_type(statement: &PreparedStatement) -> bool {
    statement.parsed.as_ref().is_some_and(|parsed| {
        let (oids, _) = parsed.types.as_chunks();
        (oids.iter()).any(|oid| u32::from_be_bytes(*oid) >= FIRST_USER_OID)
    })
}
