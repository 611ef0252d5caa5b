//! A unit of work, one Query or one batch: where it goes, and what it needs before it is sent.

use std::rc::Rc;

use quorumsql_io::ticker::micros;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::{frontend, sqlstate};
use quorumsql_wire::sql::{Effects, Encoding, StatementClass};

use super::deadline::Deadline;
use super::messages::MessageStep;
use super::repeat::RepeatOn;
use super::{AttachedServer, Exchange, PgsqlSession, Phase};
use crate::config::{HostgroupId, Protocol};
use crate::pipeline::route::{
    Affinity, Destination, HeldConnection, Route, RouteError, RouteInput,
};
use crate::pipeline::scan::KnownStatement;
use crate::pool::Avoid;
use crate::pool::snapshot::Snapshot;
use crate::rules::{RuleInput, RuleOutcome};
use crate::session::pgsql::functions::{CallTrace, question};
use crate::session::pgsql::pending::OnSuccess;
use crate::session::pgsql::settings::encode;

/// What is known of a unit before it is sent.
#[derive(Clone, Debug, Default)]
pub(super) struct Unit {
    pub(super) hostgroup: HostgroupId,
    pub(super) class: StatementClass,
    pub(super) effects: Effects,
    /// Its first statement begins a transaction.
    pub(super) begins: bool,
    /// It decides what the units behind it do, so that the session cannot go on without it.
    pub(super) sets_context: bool,
    /// One of its statements ends a transaction.
    pub(super) ends: bool,
    /// A rule says that the statement that was sent last does not pin (`multiplex=2`) or that the session is to be pinned (`multiplex=0`).
    pub(super) multiplex: Option<u8>,
    /// Id of the statement whose rules were evaluated; 0 = none.
    pub(super) evaluated: u64,
    /// The text of a Query.
    pub(super) text: Option<Rc<KnownStatement>>,
    /// Functions that it calls of which the server has not said yet what they leave.
    pub(super) unknown_functions: Vec<Box<str>>,
    /// Something was bound in its batch.
    pub(super) has_bound: bool,
    /// When it may run again, and whether this is its second connection.
    pub(super) repeat_on: Option<RepeatOn>,
    pub(super) is_repeated: bool,
    /// The server that has failed it.
    pub(super) avoid: Option<Avoid>,
    /// It is a write to a fence, or its transaction has had one.
    pub(super) writes: bool,
    /// `timeout` of the rules of its first statement.
    pub(super) timeout: Option<u32>,
}

impl PgsqlSession {
    /// What the lexer says of a text.
    pub(super) fn scan(&self, sql: &[u8]) -> Rc<KnownStatement> {
        let config = self.ctx.config();
        self.ctx.statements(Protocol::Pgsql).scan(
            sql,
            &config.variables(Protocol::Pgsql).digest_options,
            |options| {
                // Only a session that keeps its connection can have turned `standard_conforming_strings` off.
                options.backslash_escapes = self.server.as_ref().is_some_and(|server| {
                    server.conn.state.reported("standard_conforming_strings") == Some("off")
                });
                self.state
                    .settings
                    .get("client_encoding")
                    .filter(|_| !sql.is_ascii())
                    .map_or(Encoding::Plain, Encoding::of_pgsql)
            },
        )
    }

    /// Rules and routing for a statement, which is counted, and what its rules say. Of a session that has a connection it stays there, unless
    /// it is refused.
    pub(super) fn route(
        &self,
        sql: &[u8],
        facts: &KnownStatement,
        class: StatementClass,
        effects: Effects,
    ) -> (Route, RuleOutcome) {
        let config = self.ctx.config();
        self.ctx.stats(Protocol::Pgsql).queries.add(1);
        let input = RuleInput {
            origin: &self.identity.origin,
            digest: facts.digest,
            digest_text: &facts.digest_text,
            sql,
        };
        let rules = self.ctx.evaluate(&config, Protocol::Pgsql, &input, facts);
        let held = self.server.as_ref().map(|server| HeldConnection {
            hostgroup: server.conn.hostgroup(),
            // Within a batch of which the server has a part already, there may be a BEGIN in it.
            affinity: if server.pins.is_empty() || server.conn.status != TransactionStatus::Idle {
                Affinity::Transaction
            } else {
                Affinity::SessionState
            },
        });
        let mut input = RouteInput {
            rules: &rules,
            default_hostgroup: self.default_hostgroup(&config),
            held,
            class,
            effects,
            writes: facts.writes && held.is_some(),
            set_is_tracked: false,
            read_opens_transaction: false,
            functions_may_write: false,
            pairs: &config.pgsql.pairs,
            guard: config.pgsql.variables.routing_guard,
        };
        input.functions_may_write =
            held.is_none() && self.functions_may_write(&config, input.wanted(), facts, effects);
        (
            self.ctx.route(&config, Protocol::Pgsql, &input, facts),
            rules,
        )
    }

    /// The hostgroup for statements to which no rule gives one.
    fn default_hostgroup(&self, config: &Snapshot) -> HostgroupId {
        self.identity
            .default_hostgroup
            .under(config, Protocol::Pgsql, &self.identity.origin.user)
    }

    /// A unit of which nothing is known. It goes to the writer.
    pub(super) fn unknown_unit(&self) -> Unit {
        let config = self.ctx.config();
        Unit {
            hostgroup: writer_of(&config, self.default_hostgroup(&config)),
            class: StatementClass::Other,
            ..Unit::default()
        }
    }

    /// Functions that only write, or tie the session to its connection, when they are called: whether a statement for `hostgroup` calls one that may.
    /// On a reader the session could not write any more.
    fn functions_may_write(
        &self,
        config: &Snapshot,
        hostgroup: HostgroupId,
        facts: &KnownStatement,
        effects: Effects,
    ) -> bool {
        let writer = writer_of(config, hostgroup);
        if writer == hostgroup || !effects.contains(Effects::CALLS_UNKNOWN) {
            return false;
        }
        let (functions, database) = (
            self.identity.worker.functions.borrow(),
            (writer, &*self.identity.origin.schema),
        );
        facts.calls.is_empty()
            || !facts
                .calls
                .iter()
                .all(|name| functions.was_harmless(database, name, self.functions_changed()))
    }

    /// What the calls of a text leave in a session on a server of `hostgroup`. Functions of which that is not known are added to `unknown`.
    #[inline(never)]
    pub(super) fn trace(
        &self,
        hostgroup: HostgroupId,
        facts: &KnownStatement,
        unknown: &mut Vec<Box<str>>,
    ) -> CallTrace {
        if !facts.effects.contains(Effects::CALLS_UNKNOWN) {
            return CallTrace::Nothing;
        }
        // What stands before a call in its text may define the function.
        let is_sure = facts.statements == 1
            || matches!(
                facts.class,
                StatementClass::Read | StatementClass::LockingRead | StatementClass::Write
            );
        let may_be_new = self
            .server
            .as_ref()
            .is_some_and(|server| server.transaction.has_new_functions);
        if facts.calls.is_empty() || !is_sure || may_be_new {
            return CallTrace::State;
        }
        let database = (
            writer_of(&self.ctx.config(), hostgroup),
            &*self.identity.origin.schema,
        );
        let (functions, now) = (self.identity.worker.functions.borrow(), micros());
        let mut worst = CallTrace::Nothing;
        for name in &facts.calls {
            let trace = functions.trace(database, name, self.functions_changed(), now);
            if trace.is_none() {
                unknown.push(name.clone());
            }
            worst = worst.max(trace.unwrap_or(CallTrace::State));
        }
        worst
    }

    /// Looks up the functions that the texts of a unit call: what surely leaves nothing in the session is no call to it.
    pub(super) fn judge_functions<'t>(
        &self,
        unit: &mut Unit,
        texts: impl IntoIterator<Item = &'t KnownStatement>,
    ) {
        if unit.multiplex == Some(2) || !unit.effects.contains(Effects::CALLS_UNKNOWN) {
            return;
        }
        let mut unknown = Vec::new();
        let traces = texts
            .into_iter()
            .map(|text| self.trace(unit.hostgroup, text, &mut unknown));
        if traces.max() == Some(CallTrace::Nothing) {
            unit.effects = unit.effects.without(Effects::CALLS_UNKNOWN);
        }
        unit.unknown_functions = unknown;
    }

    /// The server is in a batch of this client's.
    pub(super) fn is_in_batch(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.conn.due.awaits_sync())
    }

    /// Begins the unit of the message at the front, on a connection that has the session's settings. `Err` = the message waits for that, or does not
    /// begin one.
    pub(super) fn begin_unit(
        &mut self,
        header: Header,
        decide: impl FnOnce(&mut Self) -> Result<Unit, MessageStep>,
    ) -> Result<(), MessageStep> {
        let mut unit = match self.phase.take_waiting() {
            Some(unit) => *unit,
            None => decide(self)?,
        };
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
            server.pins.follow_rule(unit.multiplex);
            server.awaits_write = unit.writes;
            server.unit = unit;
            return Ok(());
        }
        if self.server.is_none() {
            self.take_idle_connection(&unit);
        }
        let is_ready = self
            .server
            .as_mut()
            .is_some_and(|server| server.conn.is_spared());
        if is_ready {
            if self.is_prepared(&unit) {
                self.begin(unit);
                return Ok(());
            }
            self.prepare(&mut unit);
        }
        self.phase = Phase::Waiting(Box::new(unit));
        Err(if is_ready {
            MessageStep::Hold
        } else {
            MessageStep::Dialogue
        })
    }

    /// Whether a unit needs no commands of ours before it. A failed transaction takes none, and runs none of the client's.
    fn is_prepared(&self, unit: &Unit) -> bool {
        self.server.as_ref().is_none_or(|server| {
            self.state.settings == server.conn.state.settings && unit.unknown_functions.is_empty()
                || server.conn.status == TransactionStatus::Failed
        })
    }

    /// Gives the connection the session's settings, and asks the server what the functions leave that the unit calls.
    #[cold]
    fn prepare(&mut self, unit: &mut Unit) {
        let Some(server) = &mut self.server else {
            return;
        };
        let (settings, functions) = (
            self.state.settings.clone(),
            std::mem::take(&mut unit.unknown_functions),
        );
        if settings != server.conn.state.settings {
            let mut steps = Vec::with_capacity(256);
            encode(&mut steps, &server.conn.state.steps_to(&settings));
            self.command(OnSuccess::Align(settings), |out| {
                out.extend_from_slice(&steps)
            });
        }
        for name in &functions {
            self.command(
                OnSuccess::Judge {
                    name: name.clone(),
                    asked: micros(),
                },
                |out| frontend::query(out, question(name).as_bytes()),
            );
        }
    }

    /// The unit is sent from now on.
    fn begin(&mut self, unit: Unit) {
        self.close_old_statements();
        self.begin_sequences(&unit);
        self.deadline = Deadline::New;
        self.ctx.stats(Protocol::Pgsql).forwarded.add(1);
        let functions_changed = self.functions_changed();
        let Some(server) = &mut self.server else {
            return;
        };
        if server.conn.status == TransactionStatus::Idle {
            server.transaction.functions_changed = functions_changed;
        }
        server.conn.cells().queries.add(1);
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

/// The hostgroup where what `hostgroup` has is written.
pub(super) fn writer_of(config: &Snapshot, hostgroup: HostgroupId) -> HostgroupId {
    config
        .pgsql
        .pairs
        .iter()
        .find(|pair| pair.reader == hostgroup)
        .map_or(hostgroup, |pair| pair.writer)
}

/// The hostgroup of a route to a server; else what the client reads of a statement that is not run.
pub(super) fn destination(
    route: &Route,
    facts: &KnownStatement,
) -> Result<HostgroupId, ErrorFields> {
    match route {
        Route::Server(Destination { hostgroup, .. }) => Ok(*hostgroup),
        Route::Refuse(refusal) => Err(error_of(refusal, facts)),
        Route::Answer(_) => {
            let text = "a rule answers this statement itself, which is not possible inside a transaction or batch of the extended protocol";
            Err(ErrorFields::error(sqlstate::FEATURE_NOT_SUPPORTED, text))
        }
    }
}

#[cold]
fn error_of(refusal: &RouteError, facts: &KnownStatement) -> ErrorFields {
    let code = match refusal {
        RouteError::Rule(_) => sqlstate::INSUFFICIENT_PRIVILEGE,
        RouteError::Guard { .. } => sqlstate::READ_ONLY_SQL_TRANSACTION,
        RouteError::Locked { .. } => sqlstate::INVALID_TRANSACTION_STATE,
        RouteError::ReadOnlyTransaction => {
            let verb = if facts.statements > 1 {
                "a statement that writes".into()
            } else {
                facts.verb()
            };
            let text = format!("cannot execute {verb} in a read-only transaction");
            let fields = ErrorFields::error(sqlstate::READ_ONLY_SQL_TRANSACTION, text);
            return fields.detail("the transaction has begun on a server that is for reading");
        }
    };
    ErrorFields::error(code, refusal.to_string())
}
