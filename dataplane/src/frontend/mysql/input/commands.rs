//! Dispatches a client's commands: answers them locally, or starts a request for a server.

use std::ops::ControlFlow::{Break, Continue};
use std::rc::Rc;
use std::sync::atomic::Ordering;

use quorumsql_config::{MAX_PACKET, Protocol};
use quorumsql_errors::NodeError;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::has_no_response;
use quorumsql_wire::mysql::{Command, WireError, binlog};
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, StatementFacts};

use super::packet::CommandPacket;
use crate::frontend::drive::{BACKLOG, Next};
use crate::frontend::mysql::plan::mapping::runs_in_ending_session;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::{MysqlSession, Task};
use crate::worker::WorkerContext;

impl MysqlSession {
    /// Begins the client's next command. Returns `None` if no complete command has arrived, or if
    /// the client is not reading its answers.
    pub(crate) fn next_command(&mut self) -> Option<Next> {
        let may_read = self.input.bytes.is_some() && self.link.unsent() <= BACKLOG;
        if !may_read && self.input.scanned.is_none() {
            return None;
        }
        if self.input.refused.is_some() {
            return self.refuse_packet();
        }
        let config = self.core.ctx.config();
        let mut obstacle = None;
        if self.core.default_hostgroup.is_behind(&config) {
            match self.follow_mapping(&config) {
                Continue(found) => obstacle = found,
                Break(next) => return Some(next),
            }
        }
        let limit = max_packet(&self.core.ctx, &config);
        match self.input.next(limit, self.core.ctx.chunks()) {
            Ok(None) => None,
            Ok(Some(packet)) => Some(match &obstacle {
                None if self.state.lacks_scan(&packet, &config) => {
                    self.start_dialogue(Task::Scan(packet))
                }
                None => self.begin_command(packet, config),
                Some(why) => self.end_at_command(why, packet, config),
            }),
            Err(WireError::TooLong { .. }) => self.refuse_packet(),
            Err(_) => Some(self.end()),
        }
    }

    /// Refuses a packet that is too large and, like a server, ends the session. Returns `None` while
    /// the client is still sending: it would see a broken connection, and not the error.
    #[cold]
    fn refuse_packet(&mut self) -> Option<Next> {
        let sequence = self.input.skip_refused()?;
        let _ = self.reply().error(sequence, NodeError::PacketTooLarge);
        Some(self.end())
    }

    pub(crate) fn begin_command(&mut self, packet: CommandPacket, config: Rc<Snapshot>) -> Next {
        self.entry.forget_kill_query();
        if self.core.hold.is_active() {
            if !runs_in_ending_session(&packet) && self.core.hold.has_lost_state() {
                let _told = self
                    .reply()
                    .error(packet.sequence, NodeError::TriggerStateLost);
                return self.end();
            }
            self.follow_verdict();
        }
        if self.held.as_ref().is_some_and(PooledConnection::is_cut) && self.lose_held() == Next::End
        {
            return Next::End;
        }
        let sequence = packet.sequence;
        let Ok(command) = Command::decode(packet.payload()) else {
            self.core.stats().unexpected_packets.add(1);
            if packet
                .payload()
                .first()
                .copied()
                .is_some_and(has_no_response)
            {
                return Next::Wait;
            }
            return self.reply().error(sequence, NodeError::Malformed);
        };
        match command {
            Command::Query(_) => self.on_statement(packet, ServerCommand::Query, None, config),
            Command::Execute { statement, .. } | Command::BulkExecute { statement, .. } => {
                self.execute(packet, self.state.statements.resolve(statement), config)
            }
            Command::Prepare(_) => self.prepare(packet, config),
            Command::CloseStatement(id) => self.close_statement(id),
            Command::SendLongData {
                statement,
                parameter,
                data,
            } => {
                let limit = max_packet(&self.core.ctx, &config);
                let statement = self.state.statements.resolve(statement);
                let is_known = self.state.statements.get(statement).is_some();
                if is_known && !self.state.long_data.add(statement, parameter, data, limit) {
                    self.refuse_packet().unwrap_or(Next::Wait)
                } else {
                    Next::Wait
                }
            }
            Command::ResetStatement(id) => self.reset_statement(packet, id),
            Command::Fetch { statement, .. } => self.fetch(packet, statement),
            Command::FieldList { table, .. } => {
                if let Err(refusal) = self
                    .core
                    .pass_firewall(&config, &[b"COM_FIELD_LIST ", table].concat())
                {
                    return self
                        .reply()
                        .error(sequence, NodeError::Forbidden.with(refusal.to_string()));
                }
                let facts = StatementFacts {
                    class: StatementClass::Neutral,
                    ..StatementFacts::new()
                };
                self.run_without_rules(packet, ServerCommand::FieldList, facts)
            }
            Command::Quit => {
                self.log().audit(&self.link, AuditEvent::Quit);
                self.end()
            }
            // A client that holds a lock pings to keep it, and to learn of its loss.
            Command::Ping
                if self.state.affinity.pins.is_hard() || self.core.has_doubtful_password() =>
            {
                let facts = StatementFacts {
                    class: StatementClass::Neutral,
                    ..StatementFacts::new()
                };
                self.run_without_rules(packet, ServerCommand::Ping, facts)
            }
            Command::Ping => self.reply().ok(sequence, ""),
            Command::InitDb(name) => {
                let name = String::from_utf8_lossy(name).into_owned();
                self.init_db(packet, name)
            }
            Command::SetOption(_) | Command::ChangeUser(_) | Command::Refresh(_)
                if self.entry.is_private.get() =>
            {
                self.reply().refuse_command(&packet)
            }
            Command::Refresh(flags) => self.refresh(packet, flags, &config),
            Command::SetOption(option) if option <= 1 => {
                self.state.settings.multi_statements = option == 0;
                self.reply().eof(sequence)
            }
            Command::Statistics => {
                let text = statistics(&self.core.ctx);
                self.reply().payload(sequence, text.as_bytes())
            }
            Command::ResetConnection => self.start_dialogue(Task::ResetSession(sequence)),
            Command::ChangeUser(_) => self.start_dialogue(Task::ChangeUser(packet)),
            Command::ProcessKill(id) => match self.core.pass_firewall(&config, b"COM_PROCESS_KILL")
            {
                Ok(()) => self.start_dialogue(Task::Kill {
                    id,
                    query_only: false,
                    sequence,
                    rest: None,
                }),
                Err(refusal) => self
                    .reply()
                    .error(sequence, NodeError::Forbidden.with(refusal.to_string())),
            },
            Command::Other(binlog::DUMP | binlog::DUMP_GTID | binlog::REGISTER_REPLICA)
                if !self.entry.is_private.get() =>
            {
                self.start_dialogue(Task::Replicate(packet))
            }
            // A server gives the same error for an unknown option.
            Command::SetOption(_) => self.reply().error(
                packet.sequence,
                NodeError::UnknownCommand.with("Unknown command"),
            ),
            Command::Other(_) => self.reply().refuse_command(&packet),
        }
    }

    /// Handles COM_REFRESH. Like FLUSH, it commits an open transaction.
    #[cold]
    fn refresh(&mut self, packet: CommandPacket, flags: u8, config: &Snapshot) -> Next {
        /// RESET REPLICA and RESET MASTER. They destroy data, and no query rule could stop them.
        const RESETS: u8 = 64 | 128;
        let sequence = packet.sequence;
        if flags & RESETS != 0 {
            let text = "quorumsql does not support COM_REFRESH with REFRESH_MASTER or REFRESH_SLAVE: use the RESET statement";
            return self
                .reply()
                .error(sequence, NodeError::NotSupported.with(text));
        }
        if let Err(refusal) = self.core.pass_firewall(config, b"COM_REFRESH") {
            return self
                .reply()
                .error(sequence, NodeError::Forbidden.with(refusal.to_string()));
        }
        // An OK would tell the client that the lost transaction is committed.
        if self.state.transaction.is_lost() {
            let error = self.state.transaction.report_loss(&StatementFacts::new());
            return self.reply().error(sequence, error);
        }
        self.run_without_rules(packet, ServerCommand::Query, StatementFacts::new())
    }

    /// Handles COM_INIT_DB. Only a server knows whether the schema exists and may be used. The
    /// server keeps the previous statement's warnings and reports their count in its response.
    fn init_db(&mut self, packet: CommandPacket, schema: String) -> Next {
        self.core.stats().init_dbs.add(1);
        // Report a lost transaction here. A server's response would say that no transaction is
        // open, and MariaDB's drivers would then skip their COMMIT.
        if self.state.transaction.is_lost() {
            let error = self.state.transaction.report_loss(&StatementFacts::new());
            let _told = self.reply().error(packet.sequence, error);
            return Next::End;
        }
        if self.identity.is_locked_out(&self.core.origin, &schema) {
            return self.reply().refuse_schema(packet.sequence, &schema);
        }
        self.run_without_rules(packet, ServerCommand::Query, use_facts(schema))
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
