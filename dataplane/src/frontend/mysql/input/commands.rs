//! Dispatches a client's commands: answers one locally, or says what it needs.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use quorumsql_config::{MAX_PACKET, Protocol};
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::has_no_response;
use quorumsql_wire::mysql::{Command, binlog};
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, StatementFacts};

use super::cancel::Kill;
use super::packet::CommandPacket;
use crate::frontend::drive::Next;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::login::MysqlIdentity;
use crate::frontend::mysql::reply::Reply;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, MysqlWorker};
use crate::worker::WorkerContext;

/// The parts of a session that the dispatch of a command uses.
pub(crate) struct Dispatcher<'a> {
    pub(crate) client: &'a mut ClientSide,
    pub(crate) core: &'a MysqlCore,
    pub(crate) state: &'a mut SessionState,
    pub(crate) held: &'a mut HeldServer,
    pub(crate) identity: &'a MysqlIdentity,
    pub(crate) worker: &'a MysqlWorker,
}

/// What a command needs.
pub(crate) enum Dispatched {
    /// Nothing more: the command is answered, or has no answer.
    Done(Next),
    /// The plan for a statement, which has this scan if it is a prepared one.
    Statement(ServerCommand, Option<Rc<KnownStatement>>),
    /// A server, for a command that has no text for the rules but acts like this statement.
    WithoutText(ServerCommand, Rc<KnownStatement>),
    /// The command may have ended the last reason to keep this connection.
    MayRelease(PooledConnection<Mysql>),
    Kill(Kill),
    ResetSession,
    ChangeUser,
    Replicate,
    /// The client has sent too much long data.
    TooLarge,
    Quit,
}

impl Dispatched {
    pub(super) fn without_text(command: ServerCommand, facts: StatementFacts) -> Self {
        Self::WithoutText(command, KnownStatement::new(facts))
    }
}

impl Dispatcher<'_> {
    #[inline]
    pub(crate) fn dispatch(&mut self, packet: &mut CommandPacket, config: &Snapshot) -> Dispatched {
        let sequence = packet.sequence;
        let Ok(command) = Command::decode(packet.payload()) else {
            return self.refuse_malformed(packet);
        };
        let is_private = || self.client.entry.is_private.get();
        match command {
            Command::Query(_) => Dispatched::Statement(ServerCommand::Query, None),
            Command::Execute { statement, .. } | Command::BulkExecute { statement, .. } => {
                self.execute(packet, self.state.statements.resolve(statement), config)
            }
            Command::Prepare(_) => self.prepare(packet, config),
            Command::CloseStatement(id) => self.close_statement(id),
            Command::SendLongData {
                statement,
                parameter,
                data,
            } => self.add_long_data(statement, parameter, data, config),
            Command::ResetStatement(id) => self.reset_statement(packet, id),
            Command::Fetch { statement, .. } => self.fetch(packet, statement),
            Command::FieldList { table, .. } => {
                let name = [b"COM_FIELD_LIST ", table].concat();
                match self.pass_firewall(config, &name) {
                    Ok(()) => Dispatched::without_text(ServerCommand::FieldList, neutral_facts()),
                    Err(error) => self.refuse(sequence, error),
                }
            }
            Command::Quit => {
                self.client.audit(self.core, AuditEvent::Quit);
                Dispatched::Quit
            }
            // A client that holds a lock pings to keep it, and to learn of its loss.
            Command::Ping
                if self.state.affinity.pins.is_hard() || self.core.has_doubtful_password() =>
            {
                Dispatched::without_text(ServerCommand::Ping, neutral_facts())
            }
            Command::Ping => Dispatched::Done(self.reply().ok(sequence, "")),
            Command::InitDb(name) => {
                self.init_db(sequence, String::from_utf8_lossy(name).into_owned())
            }
            Command::SetOption(_) | Command::ChangeUser(_) | Command::Refresh(_)
                if is_private() =>
            {
                Dispatched::Done(self.reply().refuse_command(packet))
            }
            Command::Refresh(flags) => self.refresh(sequence, flags, config),
            Command::SetOption(option) if option <= 1 => {
                self.state.settings.multi_statements = option == 0;
                Dispatched::Done(self.reply().eof(sequence))
            }
            // A server gives the same error for an unknown option.
            Command::SetOption(_) => {
                self.refuse(sequence, NodeError::UnknownCommand.with("Unknown command"))
            }
            Command::Statistics => {
                let text = statistics(&self.core.ctx);
                Dispatched::Done(self.reply().payload(sequence, text.as_bytes()))
            }
            Command::ResetConnection => Dispatched::ResetSession,
            Command::ChangeUser(_) => Dispatched::ChangeUser,
            Command::ProcessKill(id) => match self.pass_firewall(config, b"COM_PROCESS_KILL") {
                Ok(()) => Dispatched::Kill(Kill::new(id, false, sequence, None)),
                Err(error) => self.refuse(sequence, error),
            },
            Command::Other(binlog::DUMP | binlog::DUMP_GTID | binlog::REGISTER_REPLICA)
                if !is_private() =>
            {
                Dispatched::Replicate
            }
            Command::Other(_) => Dispatched::Done(self.reply().refuse_command(packet)),
        }
    }

    pub(super) fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.client, self.core, self.state)
    }

    #[cold]
    pub(super) fn refuse(&mut self, sequence: u8, error: impl Into<ErrorMessage>) -> Dispatched {
        Dispatched::Done(self.reply().error(sequence, error))
    }

    #[cold]
    fn refuse_malformed(&mut self, packet: &CommandPacket) -> Dispatched {
        self.core.stats().unexpected_packets.add(1);
        let command = packet.payload().first().copied();
        if command.is_some_and(has_no_response) {
            return Dispatched::Done(Next::Wait);
        }
        self.refuse(packet.sequence, NodeError::Malformed)
    }

    /// Checks a command without SQL text against the firewall, by the command's `name`.
    fn pass_firewall(&self, config: &Snapshot, name: &[u8]) -> Result<(), ErrorMessage> {
        let passed = self.core.pass_firewall(config, name);
        passed.map_err(|refusal| NodeError::Forbidden.with(refusal.to_string()))
    }

    /// Handles COM_REFRESH. Like FLUSH, it commits an open transaction.
    #[cold]
    fn refresh(&mut self, sequence: u8, flags: u8, config: &Snapshot) -> Dispatched {
        /// RESET REPLICA and RESET MASTER. They destroy data, and no query rule could stop them.
        const RESETS: u8 = 64 | 128;
        if flags & RESETS != 0 {
            let text = "quorumsql does not support COM_REFRESH with REFRESH_MASTER or REFRESH_SLAVE: use the RESET statement";
            return self.refuse(sequence, NodeError::NotSupported.with(text));
        }
        if let Err(error) = self.pass_firewall(config, b"COM_REFRESH") {
            return self.refuse(sequence, error);
        }
        // An OK would tell the client that the lost transaction is committed.
        if self.state.transaction.is_lost() {
            let error = self.state.transaction.report_loss(&StatementFacts::new());
            return self.refuse(sequence, error);
        }
        Dispatched::without_text(ServerCommand::Query, StatementFacts::new())
    }

    /// Handles COM_INIT_DB. Only a server knows whether the schema exists and may be used. The
    /// server keeps the previous statement's warnings and reports their count in its response.
    fn init_db(&mut self, sequence: u8, schema: String) -> Dispatched {
        self.core.stats().init_dbs.add(1);
        // Report a lost transaction here. A server's response would say that no transaction is
        // open, and MariaDB's drivers would then skip their COMMIT.
        if self.state.transaction.is_lost() {
            let error = self.state.transaction.report_loss(&StatementFacts::new());
            let _told = self.reply().error(sequence, error);
            return Dispatched::Done(Next::End);
        }
        if self.identity.is_locked_out(&self.core.origin, &schema) {
            return Dispatched::Done(self.reply().refuse_schema(sequence, &schema));
        }
        Dispatched::without_text(ServerCommand::Query, use_facts(schema))
    }
}

/// The facts of a command that neither reads nor changes data.
fn neutral_facts() -> StatementFacts {
    StatementFacts {
        class: StatementClass::Neutral,
        ..StatementFacts::new()
    }
}

/// The size limit for a command. Drivers size their batches by the server's `max_allowed_packet`,
/// so the default is raised to the server's value. A value that an operator has set stays.
pub(crate) fn max_packet(ctx: &WorkerContext, config: &Snapshot) -> usize {
    match config.variables(Protocol::Mysql).max_allowed_packet {
        MAX_PACKET => MAX_PACKET.max(ctx.dialer.max_packet.load(Ordering::Relaxed)) as usize,
        chosen => chosen as usize,
    }
}

/// The answer to COM_STATISTICS, from this worker's counters.
#[cold]
fn statistics(ctx: &WorkerContext) -> String {
    let uptime = ctx.ticker().now() / 10;
    let stats = ctx.stats(Protocol::Mysql);
    format!(
        "Uptime: {uptime} Threads: {}  Questions: {}  Slow queries: 0",
        stats.connected.get(),
        stats.queries.get()
    )
}

/// The facts of COM_INIT_DB, taken as a USE statement.
pub(crate) fn use_facts(schema: String) -> StatementFacts {
    StatementFacts {
        class: StatementClass::Use,
        effects: Effects::SHOW_WARNINGS,
        begins_or_sets: true,
        command: Some(Box::new(MysqlCommand::Use(schema))),
        ..StatementFacts::new()
    }
}
