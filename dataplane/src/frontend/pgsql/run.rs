//! A unit of work, one Query or one batch, on its way to a server: a connection, the session's
//! settings on it, and then the unit.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions};
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::logs;
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::settings::means_literals;
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_servers::pins::pgsql::Pin;
use quorumsql_servers::pool::Avoid;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::View;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::cache::CachedUnit;
use super::deadline::Deadline;
use super::messages::MessageStep;
use super::repeat::RepeatOn;
use super::terminated::Terminated;
use super::{AttachedServer, Exchange, PgsqlSession, Phase};

/// What is known of a unit before it is sent.
#[derive(Debug, Default)]
pub(super) struct Unit {
    pub(super) hostgroup: HostgroupId,
    pub(super) read: ReadRoute,
    /// The workload class of its latest statement.
    pub(super) workload: Class,
    /// Its place under the workload limits, if any may concern it.
    pub(super) ticket: Option<Box<Ticket>>,
    /// Its way through the query cache.
    pub(super) cache: Option<Box<CachedUnit>>,
    /// The digest of its first statement.
    pub(super) digest: u64,
    /// It calls `set_config` and writes nothing.
    pub(super) only_sets: bool,
    pub(super) class: StatementClass,
    pub(super) effects: Effects,
    /// Its first statement begins a transaction.
    pub(super) begins: bool,
    /// It decides what the units behind it do, so that the session cannot go on without it.
    pub(super) sets_context: bool,
    /// One of its statements ends a transaction.
    pub(super) ends: bool,
    /// A rule says that the statement that was sent last does not pin (`multiplex=2`) or that the session is to be pinned (`multiplex=0`).
    pub(super) multiplex: Option<Multiplex>,
    /// The copy that the rules want of that statement.
    pub(super) mirror: Option<Rc<MirrorPlan>>,
    /// Id of the statement whose rules were evaluated; 0 = none.
    pub(super) evaluated: u64,
    /// The text of a Query.
    pub(super) text: Option<Rc<KnownStatement>>,
    /// Its texts that call functions or change settings.
    pub(super) texts: Vec<Rc<KnownStatement>>,
    /// The catalog that it waits for, or has waited for.
    pub(super) catalog: Option<Rc<View>>,
    /// Its catalog cannot be read during a pause.
    pub(super) awaits_resume: bool,
    pub(super) is_judged: bool,
    /// By which stored code pins the session.
    pub(super) pin: Option<Pin>,
    /// What the catalog says of its database.
    pub(super) is_verified: bool,
    pub(super) freezes_settings: bool,
    pub(super) may_read_numbers: bool,
    /// It runs again only if this has ended it by a server's shutdown.
    pub(super) terminated: Option<Box<Terminated>>,
    /// It is a Query that ends a batch outside of a transaction block, and begins none.
    pub(super) ends_pipeline: bool,
    /// Something was bound in its batch.
    pub(super) has_bound: bool,
    /// Its batch binds nothing.
    pub(super) only_prepares: bool,
    /// When it may run again, and how often it has.
    pub(super) repeat_on: Option<RepeatOn>,
    pub(super) repeats: u32,
    /// The server that has failed it.
    pub(super) avoid: Option<Avoid>,
    /// It is a write to a fence, or its transaction has had one.
    pub(super) writes: bool,
    /// `timeout` of the rules of its latest statement.
    pub(super) timeout: Option<u32>,
    /// The time limit of the last Execute, until the next statement is sent.
    pub(super) last_limit: Option<Duration>,
    /// The other columns of the rules of its first statement.
    pub(super) actions: Option<Box<RuleActions>>,
    /// Milliseconds that it has yet to wait.
    pub(super) delay: u32,
    /// What the server gets in place of the client's Query.
    pub(super) rewritten: Option<Rc<Vec<u8>>>,
    /// The configuration under which its latest statement was planned. `None` while no answer is
    /// due, so that an idle session keeps no old configuration alive.
    pub(super) config: Option<Rc<Snapshot>>,
}

impl Unit {
    /// Its answer is collected for the query cache.
    pub(super) fn is_recorded(&self) -> bool {
        self.cache
            .as_ref()
            .is_some_and(|cached| cached.read.is_recording())
    }

    /// One of its statements has this text.
    #[inline]
    pub(super) fn note_text(&mut self, text: &Rc<KnownStatement>) {
        if text.effects.contains(Effects::CALLS_UNKNOWN) || !text.changes.is_empty() {
            self.texts.push(Rc::clone(text));
        }
    }
}

impl PgsqlSession {
    /// The configuration of the unit that waits or is in flight; without one, the newest.
    pub(super) fn config(&self) -> Rc<Snapshot> {
        let in_flight = || self.server.as_ref().map(|server| &server.unit);
        self.config_of(self.phase.waiting().or_else(in_flight))
    }

    /// The configuration of `unit`; without one, the newest.
    pub(super) fn config_of(&self, unit: Option<&Unit>) -> Rc<Snapshot> {
        unit.and_then(|unit| unit.config.clone())
            .unwrap_or_else(|| self.ctx.config())
    }

    /// Lets go of the last unit's configuration and of its slot if everything is answered.
    pub(super) fn release_config(&mut self) {
        if let Some(server) = &mut self.server
            && server.conn.due.is_empty()
        {
            (server.unit.config, server.unit.cache) = (None, None);
            server.end_admission();
        }
    }

    /// A unit of which nothing is known. It goes to the writer.
    pub(super) fn unknown_unit(&self, config: &Snapshot) -> Unit {
        Unit {
            hostgroup: config.pgsql.writer_of(self.default_hostgroup(config)),
            class: StatementClass::Other,
            ticket: self.unknown_ticket(config),
            ..Unit::default()
        }
    }

    /// The server is in a batch of this client's.
    pub(super) fn is_in_batch(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.conn.due.awaits_sync())
    }

    /// Begins the unit of the message at the front, on a connection that has the session's
    /// settings. `Break` = the message waits for that, or does not begin one.
    pub(super) fn run(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        decide: impl FnOnce(&mut Self) -> ControlFlow<MessageStep, Unit>,
    ) -> ControlFlow<MessageStep> {
        let mut unit = match self.phase.take_waiting() {
            Some(unit) => *unit,
            None => {
                let unit = decide(self)?;
                self.follow_begin(unit)
            }
        };
        unit.config = Some(Rc::clone(config));
        if unit.terminated.is_some()
            || unit.delay > 0
            || !unit.is_judged && !self.judge(config, &mut unit)
        {
            self.phase = Phase::Waiting(Box::new(unit));
            return Break(MessageStep::Dialogue);
        }
        if unit.cache.is_some() {
            unit = self.run_cached(config, unit, header)?;
        }
        if unit.ticket.is_some() {
            unit = self.admit(config, unit, header)?;
        }
        self.pass_fence(&mut unit, header)?;
        if let Some(server) = self
            .server
            .as_mut()
            .filter(|server| server.conn.due.awaits_sync())
        {
            // A Query or FunctionCall ends the batch before it, and belongs to its transaction (node-postgres goes on so behind a cursor).
            unit.class = unit.class.join(server.unit.class);
            unit.effects |= server.unit.effects;
            unit.ends |= server.unit.ends;
            unit.ends_pipeline = server.conn.status == TransactionStatus::Idle
                && !unit.begins
                && !server.unit.begins;
            server.pins.follow_rule(unit.multiplex);
            server.awaits_write = unit.writes;
            server.unit = unit;
            return Continue(());
        }
        if self.server.is_none() && !unit.read.must_wait && !unit.needs_new_connection() {
            self.take_idle_connection(config, &unit);
        }
        let is_usable = self
            .server
            .as_mut()
            .is_some_and(|server| server.conn.is_spared());
        if is_usable {
            if !self.is_ready(&unit) {
                self.align();
            } else if self.begin.is_some() {
                self.send_begin(config, &unit);
            } else if !self.begin_without_foreign_numbers(&unit) {
                self.send_to_server(config, unit);
                return Continue(());
            }
        }
        self.phase = Phase::Waiting(Box::new(unit));
        Break(if is_usable {
            MessageStep::Hold
        } else {
            MessageStep::Dialogue
        })
    }

    /// Whether a unit needs no commands of ours before it. A failed transaction takes none, and runs none of the client's.
    fn is_ready(&self, unit: &Unit) -> bool {
        self.server.as_ref().is_none_or(|server| {
            // A query of ours would come too early for SET TRANSACTION.
            let sets_transaction = || {
                server.conn.status == TransactionStatus::InTransaction
                    && unit.class == StatementClass::Set
                    && unit.effects == Effects::TRANSACTION_SETTING
            };
            self.state.settings == server.conn.state.settings
                && self.state.made_names.is_within(&server.conn.state.names)
                || server.conn.status == TransactionStatus::Failed
                || sets_transaction()
        })
    }

    /// Gives the connection the session's settings, and the names of those that it has had.
    #[cold]
    fn align(&mut self) {
        self.guard.log.enter(logs::Phase::Connect);
        let Some(server) = &mut self.server else {
            return;
        };
        let (settings, state) = (self.state.settings.clone(), &mut server.conn.state);
        let unknown = self
            .state
            .made_names
            .iter()
            .filter(|name| !state.names.has(name));
        let mut steps: Vec<_> = unknown.map(|name| (name, None)).collect();
        steps.extend(state.steps_to(&settings));
        let mut request = Vec::with_capacity(256);
        state.encode_steps(&mut request, &steps);
        state.has_other_literals |= steps.iter().any(|(name, _)| means_literals(name));
        self.state
            .made_names
            .iter()
            .for_each(|name| state.names.add(name));
        self.send_internal_command(OnSuccess::Align(settings), |out| {
            out.extend_from_slice(&request)
        });
    }

    /// Hands the unit to its server: its messages are forwarded from now on.
    pub(super) fn send_to_server(&mut self, config: &Snapshot, mut unit: Unit) {
        if self.identity.is_welcome_guessed {
            self.correct_welcome();
        }
        self.begin_stored_code(&unit);
        self.close_old_statements();
        self.begin_sequences(config, &unit);
        self.deadline = Deadline::New;
        self.ctx.stats(Protocol::Pgsql).forwarded.add(1);

        let Some(server) = &mut self.server else {
            return;
        };
        if let Some(cached) = &mut unit.cache {
            cached
                .read
                .on_sent(&self.ctx.readers, &config.pgsql, server.conn.row());
        }
        server.conn.cells().queries.add(1);
        server.conn.traffic().queries.add(1);
        server.pins.follow_rule(unit.multiplex);
        server.awaits_write = unit.writes;
        server.unit = unit;
        server.begin_exchange();
        if server.unit.may_notify() {
            server.note_notifier(&self.ctx.shared().notifiers, self.guard.id());
        }
    }
}

impl AttachedServer {
    /// Whether the server takes data of the client.
    pub(super) fn is_copying(&self) -> bool {
        matches!(self.exchange, Exchange::Copying { .. })
    }

    /// Whether the session keeps the connection, whatever its next statement is.
    pub(super) fn is_kept(&self) -> bool {
        !self.pins.is_empty() || self.conn.status != TransactionStatus::Idle
    }

    /// Whether a connection that is opened in its place may do what this one does not: what another client has set there may be why.
    pub(super) fn is_replaceable(&self) -> bool {
        !self.is_kept() && self.conn.state.settings != self.conn.state.opened
    }
}
