//! The plan step: turns the pipeline's plan for a MySQL statement into a request or a local answer.

pub(super) mod admission;
pub(super) mod cache;
pub(super) mod drain;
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
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_policy::pipeline::{Action, Plan};
use quorumsql_servers::pins::mysql::StatementTraits;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::{Basis, CodeEffects};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, StatementFacts};

use super::answer::upload;
use super::input::packet::CommandPacket;
use super::observe::log::{count_kind, is_observed};
use super::request::{Request, ServerCommand};
use super::run::{Progress, Source};
use super::state::SessionState;
use super::{MysqlCore, MysqlSession};
use crate::frontend::drive::Next;
use crate::session::parts::{Admission, Attempts, Cache, DeferredBegin, Route};
use sender::Sender;

/// Statements with these effects reach a server only if [`may_be_sent`] allows it.
const RESTRICTED: Effects = Effects::READS_CLIENT.with(Effects::KILLS);

/// A COM_QUERY, COM_STMT_PREPARE or COM_STMT_EXECUTE that is not planned yet.
pub(crate) struct NewStatement {
    packet: CommandPacket,
    command: ServerCommand,
    /// The scan of a prepared statement.
    scanned: Option<Rc<KnownStatement>>,
    config: Rc<Snapshot>,
}

impl SessionState {
    /// Scans the text of a COM_STMT_PREPARE.
    pub(crate) fn scan(
        &self,
        core: &MysqlCore,
        config: &Snapshot,
        sql: &[u8],
    ) -> Rc<KnownStatement> {
        scan(&*core.ctx, Protocol::Mysql, &config.mysql, sql, |options| {
            self.texts().mode(sql, options)
        })
    }
}

impl MysqlSession {
    /// Starts to process a statement. `scanned` is the existing scan of a prepared statement.
    #[inline]
    pub(crate) fn on_statement(
        &mut self,
        packet: CommandPacket,
        command: ServerCommand,
        scanned: Option<Rc<KnownStatement>>,
        config: Rc<Snapshot>,
    ) -> Next {
        let statement = NewStatement {
            packet,
            command,
            scanned,
            config,
        };
        self.run(Progress::Request(Source::New(statement))).into()
    }

    /// Plans a statement. Breaks if the session has answered it without a server.
    #[inline(always)]
    pub(crate) fn plan(&mut self, statement: NewStatement) -> ControlFlow<Next, Request> {
        let NewStatement {
            mut packet,
            command,
            scanned,
            config,
        } = statement;
        self.core.stats().queries.add(1);
        let variables = config.variables(Protocol::Mysql);
        let is_timed = command.runs() && config.mysql.times_statements();
        let started = (is_timed
            && is_observed(
                &self.core,
                &self.entry,
                &self.state,
                variables,
                &packet,
                &command,
            ))
        .then(micros);
        let Plan {
            facts,
            mut action,
            rewritten,
            next_flag,
            log,
        } = Sender::plan(self, &config, &packet, &command, scanned);
        if let Some(sql) = rewritten {
            if self.state.adds_file(&packet.payload()[1..], &sql, &facts) {
                action = Action::Refuse(RouteError::Rule(upload::REWRITTEN.into()));
            }
            packet.set_text(&sql);
        }
        if command.runs() {
            self.state.flag = next_flag;
        }
        self.state.warnings.before(&facts);
        if self.log().is_on(variables) {
            self.state.log_plan(
                &self.core,
                &self.entry,
                variables,
                (&packet, &command),
                &facts,
                log,
            );
        }
        self.entry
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
                let is_counted = command.runs() && !action.is_blocked();
                // A session whose texts are all refused would never learn of a wrong guess.
                if action.is_blocked() && self.held.is_none() {
                    self.state.quoting.guess(&self.core, &self.state.statements);
                }
                let next = self.answer(action, &facts, &packet, &command);
                if is_counted {
                    self.state
                        .count_answered(&self.core, &self.entry, &config, &facts, started);
                }
                return Break(next);
            }
        };
        if command.runs() {
            // Only a statement that ends a lost transaction gets this far.
            self.state.transaction.end_lost();
            if facts.command.is_some() || facts.class == StatementClass::LockingRead {
                count_kind(self.core.stats(), &self.state, &facts, false);
            }
        }
        if DeferredBegin::is_wanted(&config.mysql, facts.class)
            && matches!(command, ServerCommand::Query)
            && self.state.transaction.defer(
                self.state.affinity.pins,
                &self.core,
                &config.mysql,
                (&packet.payload()[1..], &facts),
                &mut run,
            )
        {
            self.state
                .count_answered(&self.core, &self.entry, &config, &facts, started);
            return Break(self.reply().ok(packet.sequence, ""));
        }
        let mut request = Request {
            traits: StatementTraits::new(&facts, run.multiplex),
            on_held: run.destination.on_held,
            started,
            has_passed: false,
            proof: Default::default(),
            is_judged: false,
            basis: Basis::default(),
            may_pin: false,
            calls_write: false,
            code: CodeEffects::default(),
            unsupported: None,
            stand_in: None,
            pin: None,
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
        if let Some(policy) = run.cache
            && self.held.is_none()
        {
            request.cache = self
                .state
                .cache_for(&self.core, self.capabilities, &request, *policy)
                .unwrap_or_default();
        }
        if let Some(plan) = run.mirror {
            self.state
                .begin_mirror(&self.core, self.capabilities, &mut request, plan);
        }
        if run.read.may_write {
            request.assume_write();
        }
        self.state
            .transaction
            .lead(self.state.affinity.pins, self.held.as_ref(), &mut request);
        if request.attempts.needs_new_connection() && !self.state.affinity.pins.is_hard() {
            request.on_held = false;
        }
        Continue(request)
    }

    /// Runs a command that has no SQL text, on the held connection or in the user's default
    /// hostgroup. A change of schema goes to the new schema's hostgroup.
    #[cold]
    pub(crate) fn run_without_rules(
        &mut self,
        packet: CommandPacket,
        command: ServerCommand,
        facts: StatementFacts,
    ) -> Next {
        let config = self.core.ctx.config();
        let facts = KnownStatement::new(facts);
        let held = self.held.as_ref().map(|held| held.hostgroup());
        let hostgroup = match facts.command.as_deref() {
            Some(MysqlCommand::Use(schema))
                if (!self.state.affinity.pins.is_hard()
                    || self.state.affinity.pins.has_only_unseen_state())
                    && !self.core.default_hostgroup.is_fixed() =>
            {
                let origin = self.core.origin_in(schema);
                destination_for(&config.mysql, &origin, b"", &facts)
            }
            // A connection that is held only for a soft reason may be a reader's.
            _ if packet.payload()[0] == byte::REFRESH && !self.state.affinity.pins.is_hard() => {
                None
            }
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
            is_judged: false,
            basis: Basis::default(),
            may_pin: false,
            calls_write: false,
            code: CodeEffects::default(),
            unsupported: None,
            stand_in: None,
            pin: None,
            read: None,
            route: Route::to(hostgroup),
            attempts: Attempts::default(),
            cache: Cache::default(),
            admission: Admission::default(),
            mirrored: None,
        };
        self.state
            .transaction
            .lead(self.state.affinity.pins, self.held.as_ref(), &mut request);
        // Only statements are delayed.
        request.attempts.take_delay();
        self.resume(request)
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
