//! A command on its way to a server: a connection, the session's settings on it, and then the command.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions};
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::logs;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::CachedRead;
use quorumsql_policy::workload::{Entry, Ticket};
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::prepared::{BoundStatement, StatementText};
use quorumsql_servers::backend::mysql::{Backend, Mysql, Traces};
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_servers::pins::mysql::StatementTraits;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{self, Dialect as _, PooledConnection};
use quorumsql_wire::mysql::error_code;
use quorumsql_wire::mysql::scanner::{ResponseKind, ResponseScanner};
use quorumsql_wire::sql::{Effects, MysqlCommand, MysqlSet, SettingChanges};

use super::execute::{prepare_again, send_execute};
use super::lost::{LOST, LossCause};
use super::mirror::Mirrored;
use super::packet::Request;
use super::relay::RunningCommand;
use super::{MysqlSession, Phase, Task};
use crate::frontend::drive::Next;
use crate::frontend::waits;
use crate::session::mysql::state::SessionState;
use crate::worker::session::{Interruption, NoConnection, Signal};

/// What the client hears whose statement asks for counts that no connection of its has any more.
const COUNTS_LOST: &str = "FOUND_ROWS(), ROW_COUNT() and @@last_gtid need the server connection of the statement that they ask about; \
     put both into one transaction or one text";

/// A client's command for a server, and what is known of it.
pub(super) struct PendingCommand {
    pub(super) command: ServerCommand,
    pub(super) request: Request,
    /// What its text says.
    pub(super) facts: Rc<KnownStatement>,
    pub(super) traits: StatementTraits,
    /// Where it runs.
    pub(super) hostgroup: HostgroupId,
    /// On the connection that the session holds.
    pub(super) on_held: bool,
    /// The configuration under which it was routed.
    pub(super) config: Rc<Snapshot>,
    /// When it began, of [`quorumsql_io::ticker::micros`], if it is counted.
    pub(super) started: Option<u64>,
    /// `timeout` of its rules.
    pub(super) timeout: Option<u32>,
    /// The other columns of its rules.
    pub(super) actions: Option<Box<RuleActions>>,
    /// Why stored code pins the session behind it.
    pub(super) pin: Option<&'static str>,
    /// How often it has been started again.
    pub(super) repeats: u32,
    /// The server that has failed it.
    pub(super) avoid: Option<pool::Avoid>,
    pub(super) read: ReadRoute,
    pub(super) workload: Class,
    /// Its place under the workload limits, if any may concern it.
    pub(super) ticket: Option<Box<Ticket>>,
    /// What is kept of its answer, if it is to be copied.
    pub(super) mirrored: Option<Box<Mirrored>>,
    /// Its way through the query cache.
    pub(super) cache: Option<Box<CachedRead>>,
}

impl PendingCommand {
    /// Its answer is collected for the query cache.
    pub(super) fn is_recorded(&self) -> bool {
        self.cache.as_deref().is_some_and(CachedRead::is_recording)
    }

    /// How long it may run on its server.
    pub(super) fn time_limit(&self) -> Duration {
        self.config
            .mysql
            .query_timeout(self.timeout, self.hostgroup)
    }

    /// Settings that it changes, all of which the session can remember.
    pub(super) fn changes(&self) -> Option<&SettingChanges> {
        match self
            .facts
            .command
            .as_deref()
            .filter(|_| self.command.runs())
        {
            Some(MysqlCommand::Set(MysqlSet::Settings(changes))) => Some(changes),
            _ => None,
        }
    }

    /// Whether all that a SET changes is in `ignore_session_variables`.
    fn hostgroup_ignores(&self, changes: &SettingChanges) -> bool {
        let Some(setup) = &self.config.mysql.hostgroups.of(self.hostgroup).setup else {
            return false;
        };
        changes.autocommit.is_none()
            && !changes.sql_mode
            && changes.computed.is_empty()
            && self.facts.statements == 1
            && changes
                .variables
                .iter()
                .all(|(name, _)| setup.ignores(name))
    }

    /// The schema that it changes to.
    pub(super) fn schema(&self) -> Option<&str> {
        match self
            .facts
            .command
            .as_deref()
            .filter(|_| self.command.runs())
        {
            Some(MysqlCommand::Use(schema)) => Some(schema),
            _ => None,
        }
    }

    /// What it runs out of sight may ask for the counts of the connection's last statement.
    fn may_read_counts_of_others(&self) -> bool {
        !self.on_held && self.pin.is_some()
            || self.has_lost(Effects::PREPARE_TEXT)
            || self.has_lost(Effects::EXECUTE_TEXT)
    }

    /// It runs on another connection than the statement before it, and reads this of that.
    fn has_lost(&self, effect: Effects) -> bool {
        self.command.runs() && !self.on_held && self.traits.effects.contains(effect)
    }
}

/// What it is to the protocol.
pub(super) enum ServerCommand {
    /// COM_QUERY, COM_INIT_DB, COM_REFRESH.
    Query,
    /// COM_FIELD_LIST.
    FieldList,
    /// COM_STMT_PREPARE, under this id of the client's.
    Prepare { id: u32, text: Arc<StatementText> },
    /// COM_STMT_EXECUTE or COM_STMT_BULK_EXECUTE; whether it carries the types of its parameters.
    Execute { id: u32, types_follow: bool },
    /// COM_STMT_FETCH.
    Fetch { id: u32 },
    /// COM_STMT_RESET of a statement with an open cursor.
    CloseCursor { id: u32 },
    /// COM_PING of a session that depends on its connection.
    Ping,
}

impl ServerCommand {
    /// It runs a statement.
    pub(super) const fn runs(&self) -> bool {
        matches!(self, Self::Query | Self::Execute { .. })
    }

    /// The prepared statement that it executes.
    pub(super) fn statement<'a>(&self, session: &'a SessionState) -> Option<&'a BoundStatement> {
        let Self::Execute { id, .. } = self else {
            return None;
        };
        session
            .statements
            .get(*id)
            .map(|statement| &statement.bound)
    }

    const fn response(&self) -> ResponseKind {
        match self {
            Self::Query | Self::Execute { .. } => ResponseKind::Results,
            Self::Prepare { .. } => ResponseKind::Prepare,
            Self::FieldList | Self::Fetch { .. } => ResponseKind::Rows,
            Self::CloseCursor { .. } | Self::Ping => ResponseKind::Simple,
        }
    }
}

impl MysqlSession {
    /// Runs a command on a server, if the workload limits let it.
    #[inline]
    pub(super) fn dispatch(&mut self, unit: PendingCommand) -> Next {
        if unit.ticket.is_some() {
            return self.admit(unit);
        }
        self.dispatch_admitted(unit)
    }

    /// Runs a command on a server: at once if a connection is at hand that lacks nothing, as usually.
    pub(super) fn dispatch_admitted(&mut self, unit: PendingCommand) -> Next {
        if let Some(changes) = unit
            .changes()
            .filter(|changes| unit.hostgroup_ignores(changes))
        {
            // The session keeps it for other hostgroups.
            self.state.apply(changes);
            self.end_unit(&unit, RowCounts::default());
            return self.send_ok(unit.request.sequence, "");
        }
        if !matches!(unit.command, ServerCommand::Prepare { .. }) {
            self.state.affinity.before(&unit.traits);
        }
        let server = if unit.on_held {
            self.held.take()
        } else if self.held.is_none() && !unit.read.must_wait && !unit.needs_new_connection() {
            let request = pool::ConnectionRequest {
                since: unit.read.since,
                ..self.pool_request(unit.hostgroup)
            };
            self.pool.acquire_now(&unit.config, &request)
        } else {
            None
        };
        let Some(mut server) = server else {
            return self.begin(Task::Run(unit, None));
        };
        let is_ready = |server: &Backend| self.is_ready(server, &unit);
        // One of the pool has just been looked at.
        let is_fit = if unit.on_held {
            server.is_quiet() && is_ready(&server)
        } else {
            is_ready(&server)
                || server.prefer(|other| is_ready(other) && Mysql::fits(other, &self.server_login))
        };
        if is_fit && !unit.may_need_index() {
            self.send_to_server(server, unit)
        } else {
            self.begin(Task::Run(unit, Some(server)))
        }
    }

    pub(super) fn pool_request(
        &self,
        hostgroup: HostgroupId,
    ) -> pool::ConnectionRequest<'_, Mysql> {
        pool::ConnectionRequest {
            holder: self.session.holder(),
            key: &self.key,
            login: &self.server_login,
            hostgroup,
            avoid: None,
            since: 0,
            log: None,
        }
    }

    /// Whether a connection lacks nothing for a command.
    fn is_ready(&self, server: &Backend, unit: &PendingCommand) -> bool {
        server.state.settings == self.state.settings
            && self.state.begin.is_none()
            && unit
                .command
                .statement(&self.state)
                .is_none_or(|statement| server.state.prepared.has(statement))
            && self.lost_insert_id(server, unit).is_none()
            && !unit.has_lost(Effects::NEXTVAL)
            && !unit.may_read_counts_of_others()
    }

    /// `LAST_INSERT_ID()`, if the command may need it and its connection may not have it.
    fn lost_insert_id(&self, server: &Backend, unit: &PendingCommand) -> Option<u64> {
        let (id, sent) = (self.state.last_insert_id, &unit.traits);
        let needs_it = sent.effects.contains(Effects::LAST_INSERT_ID)
            || sent.is_opaque()
            || sent.hides_insert_id();
        // Setting it would take the counts away.
        let needs_counts = unit.on_held && sent.effects.contains(Effects::FOUND_ROWS);
        (id != 0 && unit.command.runs() && !server.state.has_insert_id && needs_it && !needs_counts)
            .then_some(id)
    }

    /// Finds a connection for a command, brings it to the session's settings, and sends. Nothing of the command is sent before every step was
    /// confirmed.
    pub(super) async fn prepare_and_send(
        &mut self,
        mut unit: PendingCommand,
        mut at_hand: Option<PooledConnection<Mysql>>,
    ) -> Next {
        if !unit.on_held
            && let Some(held) = self.held.take()
        {
            // It was kept for a few statements only, and this one goes elsewhere.
            self.state.affinity.drop_soft();
            if Box::pin(self.give_back(held)).await == Next::End {
                let _ = self.fail(unit, |client, sequence| {
                    client.send_error(sequence, error_code::SERVER_LOST, LOST)
                });
                return Next::End;
            }
        }
        let is_setting = matches!(
            unit.facts.command.as_deref(),
            Some(MysqlCommand::Set(MysqlSet::Settings(_)) | MysqlCommand::Use(_))
        );
        let will_keep = unit.traits.multiplex == Some(Multiplex::Pin)
            || self.is_fast_forward()
            || self.state.begin.is_some();
        if is_setting && at_hand.is_none() && !will_keep {
            unit.hostgroup = self
                .ctx
                .stand_in(Protocol::Mysql, unit.hostgroup)
                .unwrap_or(unit.hostgroup);
        }
        if let Some(text) = self.fenced(&unit) {
            return self.refuse_fenced(unit, at_hand, text);
        }
        let mut unfit = None;
        let mut server = loop {
            let mut server = match at_hand.take() {
                Some(server) => server,
                None => match self.acquire(&mut unit, unfit.take()).await {
                    Ok(server) => server,
                    Err(reason) => return self.on_no_connection(unit, reason),
                },
            };
            self.session.log.enter(logs::Phase::Connect);
            if unit.read.writer == Some(server.hostgroup()) {
                unit.move_to_writer(server.hostgroup());
            } else if unit.read.fallback == Some(server.hostgroup()) {
                (unit.hostgroup, unit.read.fallback) = (server.hostgroup(), None);
            }
            // It may have given up its place while it waited.
            match self.enter(&mut unit) {
                Entry::Run => {}
                entry => {
                    server.release();
                    return self.on_entry(unit, entry);
                }
            }
            // Behind a wait at a full pool it has most often just served a client like this one.
            let is_plain = !unit.on_held && !unit.may_need_index();
            if is_plain && self.is_ready(&server, &unit) && server.is_quiet() {
                return self.send_to_server(server, unit);
            }
            // Close connections that cannot take the session's settings; the pool then opens a new
            // one.
            if unit.on_held || Box::pin(self.can_have(&mut server, &unit)).await {
                break server;
            }
            unfit = Some(server);
        };
        let aligned = Box::pin(self.align(&mut server, &unit)).await;
        if matches!(aligned, Ok(Ok(()))) {
            self.on_begun(&mut unit);
        }
        match aligned {
            Ok(Ok(())) if unit.may_need_index() => Box::pin(self.send_nearest(server, unit)).await,
            Ok(Ok(())) => self.send_to_server(server, unit),
            // A new schema or table may not have arrived on a reader yet.
            Ok(Err(AlignError::Refused(_))) if unit.read.may_rerun => {
                self.prepare_on_writer(server, unit)
            }
            Ok(Err(AlignError::Refused(payload))) => {
                self.fail_on(server, unit, |client, sequence| {
                    client.send_payload(sequence, &payload)
                })
            }
            Ok(Err(AlignError::Broken(error))) => {
                self.lose(server, unit, LossCause::Server(error.to_string()), None)
            }
            Err(loss) => self.lose(server, unit, loss, None),
        }
    }

    /// A connection of the pool, perhaps in place of an `unfit` one.
    async fn acquire(
        &mut self,
        unit: &mut PendingCommand,
        unfit: Option<PooledConnection<Mysql>>,
    ) -> Result<PooledConnection<Mysql>, NoConnection> {
        let request = pool::ConnectionRequest {
            holder: self.session.holder(),
            key: &self.key,
            login: &self.server_login,
            hostgroup: unit.hostgroup,
            avoid: unit.avoid,
            since: unit.read.since,
            log: Some(&self.session.log),
        };
        let (pool, config) = (&self.pool, &unit.config);
        let unfit = unfit.filter(|unfit| unfit.is_wanted() && unfit.hostgroup() == unit.hostgroup);
        let is_new = unit.needs_new_connection();
        let acquire = pin!(async {
            match unfit {
                None => {
                    self.ctx
                        .readers
                        .acquire_for(pool, config, request, unit.read, is_new)
                        .await
                }
                Some(unfit) => Box::pin(pool.acquire_instead(config, request, unfit)).await,
            }
        });
        let has_spare = || pool.has_spare(unit.hostgroup);
        let acquired = pin!(waits::for_connection(
            unit.ticket.as_deref_mut(),
            has_spare,
            acquire
        ));
        Ok(self.session.watch(&mut self.link, acquired).await??)
    }

    /// Whether a connection of the pool can be brought to the session's settings, perhaps after a change to another idle one, or a reset. What
    /// others have taken from sequences on it is none of the session's, and goes with a reset only.
    async fn can_have(&self, server: &mut PooledConnection<Mysql>, unit: &PendingCommand) -> bool {
        let mut goal = self.state.settings.clone();
        if let Some(schema) = unit.schema() {
            schema.clone_into(&mut goal.schema);
        }
        let can_become = |server: &Backend| server.state.settings.can_become(&goal);
        let is_fit = !unit.has_lost(Effects::NEXTVAL)
            && (can_become(server)
                || server
                    .prefer(|other| can_become(other) && Mysql::fits(other, &self.server_login)));
        is_fit || self.reset(server).await && can_become(server)
    }

    /// Everything that goes before a command on its connection.
    async fn align(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        unit: &PendingCommand,
    ) -> Result<Result<(), AlignError>, LossCause> {
        if !server.is_quiet() {
            return Ok(Err(BrokenBackend::Closed.into()));
        }
        let (insert_id, settings) = (self.lost_insert_id(server, unit), &self.state.settings);
        let statement = unit.command.statement(&self.state);
        let mut steps = pin!(async {
            server
                .align(
                    settings,
                    unit.changes().is_some() || unit.schema().is_some(),
                )
                .await?;
            if unit.may_read_counts_of_others() {
                server.select_row("SELECT 1 LIMIT 1").await?;
            }
            if let Some(id) = insert_id {
                // Unless an INSERT has made a newer one here. Its answer does not say whether it has made its id or was given it.
                let _set = server
                    .run(&format!(
                        "DO LAST_INSERT_ID(IF(LAST_INSERT_ID() = 0, {id}, LAST_INSERT_ID()))"
                    ))
                    .await?;
                server.state.leave(Traces::OfStatement);
                server.state.has_insert_id = true;
            }
            if let Some(statement) = statement.filter(|it| !server.state.prepared.has(it)) {
                prepare_again(server, settings, &statement.text).await?;
            }
            // Last, so that no refusal leaves a transaction open.
            if let Some(begin) = &self.state.begin {
                server.cells().queries.add(1);
                server.run(&begin.sql).await?.map_err(AlignError::Refused)?;
            }
            Ok(())
        });
        let (ticker, limit) = (self.ctx.ticker(), unit.time_limit());
        let mut is_stopped = false;
        let watched = loop {
            match ticker
                .guard(
                    limit,
                    pin!(self.session.watch(&mut self.link, steps.as_mut())),
                )
                .await
            {
                // It waits for the statement: here it would cost the transaction.
                Ok(Err(Interruption::Signal(Signal::KillQuery))) if unit.on_held => {
                    is_stopped = true
                }
                watched => break watched,
            }
        };
        if is_stopped {
            self.session.signal(Signal::KillQuery);
        }
        watched
            .map_err(|_| LossCause::TimedOut)?
            .map_err(LossCause::from)
    }

    /// Hands the command to its server.
    pub(super) fn send_to_server(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut unit: PendingCommand,
    ) -> Next {
        // The fence first: a lease is renewed only when the placement that closes a writer is in force.
        if let Some(text) = self.fenced(&unit) {
            return self.refuse_fenced(unit, Some(server), text);
        }
        if server.is_cut() {
            return self.lose(server, unit, LossCause::out_of_service(), None);
        }
        self.state.affinity.has_selected &= unit.on_held;
        let lacks_select =
            unit.facts.needs_select && unit.command.runs() && !self.state.affinity.has_selected;
        if unit.has_lost(Effects::FOUND_ROWS) || lacks_select {
            return self.fail_on(server, unit, |client, sequence| {
                client.send_error(sequence, error_code::NOT_SUPPORTED, COUNTS_LOST)
            });
        }
        if let Some(read) = &mut unit.cache {
            read.on_sent(&self.ctx.readers, &unit.config.mysql, server.row());
        }
        self.session
            .log
            .with(|trace| trace.sent_to(server.hostgroup(), server.row().address()));
        if let Some(mirrored) = &mut unit.mirrored {
            mirrored.start_clock();
        }
        let sequence = unit.request.sequence;
        let mut answer_sequence = unit.request.server_sequence;
        match &unit.command {
            ServerCommand::Execute { id, types_follow } => {
                if let Some(statement) = self.state.statements.get(*id) {
                    answer_sequence = send_execute(
                        &mut server,
                        &mut unit.request,
                        statement,
                        &self.state.long_data,
                        *types_follow,
                    );
                    server.cells().bytes_sent.add(
                        self.state
                            .long_data
                            .of(statement.bound.id)
                            .map(|(_, data)| data.len() as u64)
                            .sum(),
                    );
                }
            }
            _ => server.send(&unit.request.raw),
        }
        self.ctx.stats(Protocol::Mysql).forwarded.add(1);
        server.cells().queries.add(1);
        server.cells().bytes_sent.add(unit.request.raw.len() as u64);
        if let Some(error) = server.link().take_send_error() {
            // The connection had died: the command was not whole at the server.
            return self.lose(server, unit, LossCause::Server(error.to_string()), None);
        }
        let mut scanner = ResponseScanner::new(
            unit.command.response(),
            server.state.capabilities,
            self.capabilities,
        )
        .with_file_requests()
        .with_sequence_shift(sequence.wrapping_sub(answer_sequence));
        if let ServerCommand::Prepare { id, .. } = unit.command {
            scanner = scanner.with_statement(id);
        }
        if unit.command.runs() {
            server.begin_write(unit.traits.class);
        }
        self.session.timer.arm(unit.time_limit());
        self.phase = Phase::Running(Box::new(RunningCommand {
            server,
            unit,
            scanner,
            kept: None,
            commit: None,
            is_overdue: false,
        }));
        Next::Wait
    }
}
