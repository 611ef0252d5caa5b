//! Moves a PostgreSQL session, its deferred BEGIN and its waiting request to a new configuration.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::Action;
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, StatementText};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::FIRST_USER_OID;

use crate::frontend::pgsql::{AttachedServer, End, PgsqlSession, Phase};
use crate::session::parts::{CannotFollow, Followed};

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

impl PgsqlSession {
    /// Whether no server has a transaction or a batch of the session.
    pub(crate) fn is_between_transactions(&self) -> bool {
        let is_idle = |server: &AttachedServer| server.conn.status == TransactionStatus::Idle;
        self.server.as_deref().is_none_or(is_idle) && !self.is_in_batch()
    }

    /// Adopts the mapping of `config`, unless a transaction must finish first.
    #[cold]
    pub(crate) fn follow_mapping(&mut self, config: &Snapshot) -> Result<(), CannotFollow> {
        if !self.is_between_transactions() {
            return Ok(());
        }
        let held = self.server.as_ref().map(|server| server.conn.hostgroup());
        let followed = self.core.follow_mapping(&self.entry, config, held);
        if followed == Err(CannotFollow::Pinned)
            && let Some(server) = self.server.take_if(|it| it.is_idle() && !it.pins.is_hard())
        {
            self.core.release(server.conn);
            return self.follow_mapping(config);
        }
        if followed? == Followed::Moved {
            if self.state.statements.values().any(has_user_type) {
                return Err(CannotFollow::UserType);
            }
            // The new place may have another version or other defaults.
            self.identity.is_welcome_guessed = true;
        }
        self.reroute_begin(config)
    }

    /// Plans a deferred BEGIN again. `PAUSE` does not wait for its transaction.
    fn reroute_begin(&mut self, config: &Snapshot) -> Result<(), CannotFollow> {
        let Some(mut begin) = self.begin.take() else {
            return Ok(());
        };
        let text = StatementText {
            sql: begin.sql().as_bytes().into(),
            scanned: Rc::clone(begin.facts()),
            ..StatementText::default()
        };
        let Action::Run(run) = self.planner(config).preview(&text) else {
            return Err(CannotFollow::Begin);
        };
        begin.reroute(&run);
        self.begin = Some(begin);
        Ok(())
    }

    /// Follows the mapping while the session is pinned and idle. A client that only listens would
    /// otherwise stay at the old place for ever.
    pub(crate) fn review_mapping(&mut self) -> Result<(), CannotFollow> {
        let is_idle = self.server.as_deref().is_some_and(AttachedServer::is_idle);
        if is_idle && matches!(self.phase, Phase::Serving) {
            self.follow_mapping(&self.core.ctx.config())?;
        }
        Ok(())
    }

    /// Whether the waiting request must be planned again.
    #[inline]
    pub(crate) fn has_outdated_plan(&self) -> bool {
        self.phase.waiting().is_some_and(|request| {
            (request.config.as_ref()).is_some_and(|planned| self.core.is_outdated(planned))
                && request.terminated.is_none()
                && self.is_between_transactions()
        })
    }

    /// Drops the waiting request, with any connection that it has got. Its message is still in the
    /// input.
    #[cold]
    pub(crate) fn drop_plan(&mut self) {
        self.phase = Phase::Serving;
        self.state.flags.next = self.state.flags.current;
        self.keep_or_release();
    }
}

/// Whether a parameter's type may have another OID in another database.
fn has_user_type(statement: &PreparedStatement) -> bool {
    statement.parsed.as_ref().is_some_and(|parsed| {
        let (oids, _) = parsed.types.as_chunks();
        (oids.iter()).any(|oid| u32::from_be_bytes(*oid) >= FIRST_USER_OID)
    })
}
