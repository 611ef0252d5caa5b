//! The plan step: where a request runs, and whether it may.
//!
//! [`Planner`] only reads the session. [`Planning`] turns a [`query`] or a [`batch`] into a request,
//! or answers it without a server ([`local`]). The request then passes [`drain`], [`sharing`],
//! [`cache`] and [`admission`].

pub(crate) mod admission;
mod batch;
mod batch_route;
pub(crate) mod begin;
pub(crate) mod cache;
pub(crate) mod drain;
pub(crate) mod local;
pub(crate) mod mapping;
pub(crate) mod names;
mod query;
pub(crate) mod quoting;
pub(crate) mod sender;
pub(crate) mod sharing;

use std::ops::ControlFlow::{self, Continue};

use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::route::RouteError;
use quorumsql_policy::pipeline::{Action, Run};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::{StatementClass, StatementFacts};

use self::local::{LocalAnswer, LocalBatch, reserved_name_error};
use self::sender::Planner;
use super::attached::AttachedServer;
use super::client::ClientSide;
use super::input::messages::MessageStep;
use super::login::identity::PgsqlIdentity;
use super::request::{Request, Source};
use super::session::PgsqlCore;
use super::state::SessionState;
use super::transaction::LocalTransaction;
use crate::session::parts::{Admission, Route};
use crate::worker::session::SessionGuard;

/// The parts of a session that a plan may change. The connection, if there is one, is only read.
pub(crate) struct Planning<'a> {
    pub(crate) client: &'a mut ClientSide,
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) transaction: &'a mut LocalTransaction,
    pub(crate) config: &'a Snapshot,
    pub(crate) entry: &'a SessionGuard,
    pub(crate) identity: &'a PgsqlIdentity,
    pub(crate) server: Option<&'a AttachedServer>,
}

/// Why planning yields no request for a server.
pub(crate) enum PlanStop {
    /// The message is answered or refused, or more input must arrive first.
    Over(MessageStep),
    /// The proxy answers the message's batch itself.
    Local(Box<LocalBatch>),
}

impl Planning<'_> {
    #[inline]
    pub(crate) fn planner(&self) -> Planner<'_> {
        Planner {
            config: self.config,
            client: self.client,
            entry: self.entry,
            core: self.core,
            identity: self.identity,
            state: self.state,
            transaction: self.transaction,
            server: self.server,
        }
    }

    /// Plans the request that `source` begins. Breaks if the request does not go to a server.
    #[inline(always)]
    pub(crate) fn plan(
        &mut self,
        header: Header,
        source: Source<'_>,
    ) -> ControlFlow<PlanStop, Request> {
        let upcoming = &mut self.core.account.login.upcoming;
        if !upcoming.is_empty() {
            std::mem::take(upcoming);
        }
        // Changed in place: unwrapping the request and wrapping it again would copy it twice.
        let mut planned = match source {
            Source::Query(sql) => self.plan_query(sql, header),
            Source::Batch(input) => self.plan_batch(input),
            Source::FunctionCall(number) => self.plan_function_call(number),
        };
        if let Continue(request) = &mut planned {
            self.transaction.lead(request);
        }
        planned
    }
}

impl PgsqlCore {
    /// A request without a text: a FunctionCall, or a statement that only the server knows. Such a
    /// request goes to the writer.
    pub(crate) fn unknown_request(&self, config: &Snapshot) -> Request {
        let hostgroup = config.pgsql.writer_of(self.default_hostgroup.get());
        let class = self.default_hostgroup.workload_class().unwrap_or_default();
        let facts = StatementFacts {
            class: StatementClass::Other,
            ..StatementFacts::new()
        };
        let rows = config.pgsql.workload.as_ref();
        Request {
            route: Route::to(hostgroup),
            class: facts.class,
            admission: Admission::with_ticket(
                rows.and_then(|rows| Ticket::new(rows, class, &facts)),
            ),
            ..Request::default()
        }
    }
}

/// Returns the plan for running a statement on a server, or the client's error. The caller has
/// already handled the local answers that it can give.
#[inline]
pub(crate) fn run_or_error(
    action: Action<LocalAnswer>,
    facts: &KnownStatement,
) -> Result<Run, ErrorFields> {
    match action {
        Action::Run(run) => Ok(run),
        Action::Refuse(refusal) => Err(error_of(&refusal, facts)),
        Action::Local(LocalAnswer::ReservedName) => Err(reserved_name_error()),
        Action::Answer(_) | Action::Local(LocalAnswer::Result(_)) => {
            let text = "a rule answers this statement itself, which is not possible inside a transaction or batch of the extended protocol";
            Err(ErrorFields::error(NodeError::NotSupported.with(text)))
        }
    }
}

#[cold]
fn error_of(refusal: &RouteError, facts: &KnownStatement) -> ErrorFields {
    if !matches!(refusal, RouteError::ReadOnlyTransaction) {
        return ErrorFields::error(refusal.error());
    }
    // PostgreSQL's own text names the statement.
    let verb = if facts.statements > 1 {
        "a statement that writes".into()
    } else {
        facts.verb()
    };
    let text = format!("cannot execute {verb} in a read-only transaction");
    ErrorFields::error(NodeError::ReadOnlyTransaction.with(text))
        .detail("the transaction has begun on a server that is for reading")
}
