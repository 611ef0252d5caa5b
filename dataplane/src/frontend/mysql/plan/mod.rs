//! The plan of a statement, and all that is decided before it asks for a connection.
//!
//! [`Planner`] asks the pipeline with the facts of [`sender`], and makes a request or a [`local`]
//! answer. The request then passes a [`drain`], the catalog of stored code ([`sharing`]), the
//! [`cache`], the workload limits ([`admission`]) and the [`fence`].

pub(super) mod admission;
pub(super) mod cache;
pub(super) mod drain;
pub(super) mod fence;
pub(super) mod local;
pub(super) mod mapping;
pub(super) mod sender;
pub(super) mod sharing;
pub(super) mod show;

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::route::RouteError;
use quorumsql_policy::pipeline::rules::destination_for;
use quorumsql_policy::pipeline::{Action, Plan, Run};
use quorumsql_servers::pins::mysql::StatementTraits;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, StatementFacts};

use super::acquire::connection::HeldServer;
use super::answer::upload;
use super::client::ClientSide;
use super::input::packet::CommandPacket;
use super::login::MysqlIdentity;
use super::observe::log::{count_answered, count_kind, is_observed, log_plan};
use super::observe::mirror::begin_mirror;
use super::reply::Reply;
use super::request::{Request, ServerCommand};
use super::send::nearest::NearestForm;
use super::state::SessionState;
use super::{MysqlCore, MysqlWorker};
use crate::session::parts::{Admission, Attempts, Cache, DeferredBegin, Route};
use local::LocalOutcome;
use sender::Sender;
use sharing::Verdict;

/// Statements with these effects reach a server only if [`may_be_sent`] allows it.
const RESTRICTED: Effects = Effects::READS_CLIENT.with(Effects::KILLS);

/// A COM_QUERY, COM_STMT_PREPARE or COM_STMT_EXECUTE that is not planned yet.
pub(crate) struct NewStatement {
    pub(crate) packet: CommandPacket,
    pub(crate) command: ServerCommand,
    /// The scan of a prepared statement.
    pub(crate) scanned: Option<Rc<KnownStatement>>,
    pub(crate) config: Rc<Snapshot>,
}

/// The parts of a session that a plan reads, and that a local answer changes.
pub(crate) struct Planner<'a> {
    pub(crate) client: &'a mut ClientSide,
    pub(crate) core: &'a MysqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) held: &'a mut HeldServer,
    pub(crate) identity: &'a MysqlIdentity,
    pub(crate) worker: &'a MysqlWorker,
}

impl Planner<'_> {
    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.client, self.core, self.state)
    }

    /// Plans a statement. Breaks if the statement needs no server.
    #[inline(always)]
    pub(crate) fn plan(&mut self, statement: NewStatement) -> ControlFlow<LocalOutcome, Request> {
        let NewStatement {
            mut packet,
            command,
            scanned,
            config,
        } = statement;
        self.core.stats().queries.add(1);
        let variables = config.variables(Protocol::Mysql);
        let is_timed = command.runs() && config.mysql.times_statements();
        let is_counted = is_timed
            && is_observed(
                self.core,
                &self.client.entry,
                self.state,
                variables,
                &packet,
                &command,
            );
        let started = is_counted.then(micros);
        let Plan {
            facts,
            mut action,
            rewritten,
            next_flag,
            log,
        } = Sender::plan(self, &config, &packet, &command, scanned);
        if let Some(sql) = rewritten {
            if upload::adds_file(self.state.texts(), &packet.payload()[1..], &sql, &facts) {
                action = Action::Refuse(RouteError::Rule(upload::REWRITTEN.into()));
            }
            packet.set_text(&sql);
        }
        if command.runs() {
            self.state.flag = next_flag;
        }
        self.state.warnings.before(&facts);
        if self.core.log(&self.client.entry).is_on(variables) {
            log_plan(
                self.state,
                self.core,
                &self.client.entry,
                variables,
                (&packet, &command),
                &facts,
                log,
            );
        }
        self.client
            .entry
            .activity
            .replace((self.core.ctx.ticker().now(), Some(Rc::clone(&facts))));
        let mut run = match action {
            Action::Run(run)
                if !facts.effects.intersects(RESTRICTED)
                    || may_be_sent(&facts, &command, &config) =>
            {
                run
            }
            action => {
                let is_answered = command.runs() && !action.is_blocked();
                // A session whose texts are all refused would never learn of a wrong guess.
                if action.is_blocked() && self.held.is_empty() {
                    self.state.quoting.guess(self.core, &self.state.statements);
                }
                let outcome = self.answer(action, &facts, &packet, &command);
                if is_answered {
                    count_answered(
                        self.state,
                        self.core,
                        &self.client.entry,
                        &config,
                        &facts,
                        started,
                    );
                }
                return Break(outcome);
            }
        };
        if command.runs() {
            // Only a statement that ends a lost transaction gets this far.
            self.state.transaction.end_lost();
            if facts.command.is_some() || facts.class == StatementClass::LockingRead {
                count_kind(self.core.stats(), self.state, &facts, false);
            }
        }
        if DeferredBegin::is_wanted(&config.mysql, facts.class)
            && matches!(command, ServerCommand::Query)
            && self.state.transaction.defer(
                self.state.affinity.pins,
                self.core,
                &config.mysql,
                (&packet.payload()[1..], &facts),
                &mut run,
            )
        {
            count_answered(
                self.state,
                self.core,
                &self.client.entry,
                &config,
                &facts,
                started,
            );
            return Break(LocalOutcome::Done(self.reply().ok(packet.sequence, "")));
        }
        let mut request = Request {
            traits: StatementTraits::new(&facts, run.multiplex),
            on_held: run.destination.on_held,
            started,
            has_passed: false,
            proof: Default::default(),
            verdict: Verdict::default(),
            nearest: NearestForm::default(),
            read: run.plain_read(&facts, variables),
            route: Route::planned(&run),
            attempts: Attempts::planned(&mut run, variables, command.runs()),
            cache: Cache::default(),
            admission: Admission::planned(&mut run),
            mirrored: None,
            command,
            packet,
            facts,
            config,
        };
        self.adapt(&mut request, run);
        Continue(request)
    }

    /// Gives a new request what depends on the session as well as on the plan: its use of the
    /// cache, its mirror, and a deferred BEGIN.
    #[inline(always)]
    fn adapt(&self, request: &mut Request, run: Run) {
        if let Some(policy) = run.cache
            && self.held.is_empty()
        {
            request.cache = cache::of_request(
                self.state,
                self.core,
                self.client.capabilities,
                request,
                *policy,
            )
            .unwrap_or_default();
        }
        if let Some(plan) = run.mirror {
            begin_mirror(
                self.state,
                self.core,
                self.client.capabilities,
                request,
                plan,
            );
        }
        if run.read.may_write {
            request.assume_write();
        }
        self.state
            .transaction
            .lead(self.state.affinity.pins, self.held.get(), request);
        if request.attempts.needs_new_connection() && !self.state.affinity.pins.is_hard() {
            request.on_held = false;
        }
    }

    /// The request for a command that has no SQL text. It runs on the held connection or in the
    /// user's default hostgroup. A change of schema goes to the new schema's hostgroup.
    #[cold]
    pub(crate) fn plan_without_rules(
        &self,
        packet: CommandPacket,
        command: ServerCommand,
        facts: Rc<KnownStatement>,
        config: Rc<Snapshot>,
    ) -> Request {
        let pins = self.state.affinity.pins;
        let may_leave = !pins.is_hard() || pins.has_only_unseen_state();
        let held = self.held.hostgroup();
        let hostgroup = match facts.command.as_deref() {
            Some(MysqlCommand::Use(schema))
                if may_leave && !self.core.default_hostgroup.is_fixed() =>
            {
                let origin = self.core.origin_in(schema);
                destination_for(&config.mysql, &origin, b"", &facts)
            }
            // A connection that is held only for a soft reason may be a reader's.
            _ if packet.payload()[0] == byte::REFRESH && !pins.is_hard() => None,
            _ => held,
        };
        let hostgroup = hostgroup.unwrap_or_else(|| self.core.default_hostgroup.get());
        let traits = StatementTraits::new(&facts, None);
        let on_held = held == Some(hostgroup);
        let mut request = Request {
            command,
            packet,
            facts,
            traits,
            config,
            on_held,
            started: None,
            has_passed: false,
            proof: Default::default(),
            verdict: Verdict::default(),
            nearest: NearestForm::default(),
            read: None,
            route: Route::to(hostgroup),
            attempts: Attempts::default(),
            cache: Cache::default(),
            admission: Admission::default(),
            mirrored: None,
        };
        self.state
            .transaction
            .lead(self.state.affinity.pins, self.held.get(), &mut request);
        // Only statements are delayed.
        request.attempts.take_delay();
        request
    }
}

/// Whether a statement with a [`RESTRICTED`] effect may go to a server. A KILL may only be
/// prepared, and only in a form that the session executes itself. `LOAD DATA LOCAL` must be
/// enabled.
#[cold]
fn may_be_sent(facts: &StatementFacts, command: &ServerCommand, config: &Snapshot) -> bool {
    if facts.effects.contains(Effects::KILLS) {
        let kill = facts.command.as_deref();
        return !command.runs() && matches!(kill, Some(MysqlCommand::Kill { rest: None, .. }));
    }
    config.variables(Protocol::Mysql).protocol.local_infile
}
