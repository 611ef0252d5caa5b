//! The send step: the last [`checks`] on a request that has its connection, and the write.
//!
//! [`execute`] writes the execution of one of the session's prepared [`statements`], and
//! [`nearest`] first rewrites a statement with `DISTANCE()`. [`begin`] has the BEGIN that is not
//! sent yet.

pub(super) mod begin;
pub(super) mod checks;
pub(super) mod execute;
pub(super) mod nearest;
pub(super) mod quoting;
pub(super) mod residue;
pub(super) mod statements;

use quorumsql_servers::backend::mysql::{Backend, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::scanner::ResponseScanner;

use super::MysqlCore;
use super::answer::process_ids;
use super::obstacle::{LossCause, Obstacle};
use super::request::{Request, ServerCommand};
use super::state::SessionState;
use crate::worker::session::SessionEntry;
use execute::send_execute;
use nearest::StandIn;
use residue::Mark;

/// What the relay must know about a request's write.
pub(crate) struct Sent {
    pub(crate) mark: Mark,
    /// The sequence id with which the server's answer begins.
    answer_sequence: u8,
}

/// Writes a request that has passed its [`checks`] to `server`, and starts its time limit.
#[inline]
pub(crate) fn write(
    core: &MysqlCore,
    entry: &SessionEntry,
    state: &SessionState,
    server: &mut PooledConnection<Mysql>,
    request: &mut Request,
) -> Result<Sent, Obstacle> {
    process_ids::note_use(entry, server, request);
    (request.cache).on_sent(core.scope(), &request.config.mysql, server);
    (entry.log).with(|trace| trace.sent_to(server.row().hostgroup(), server.row().address()));
    if let Some(mirrored) = &mut request.mirrored {
        mirrored.start_clock();
    }
    let mark = residue::mark(&core.owner, server, request);
    let answer_sequence = write_command(state, server, request);
    core.stats().forwarded.add(1);
    server.cells().queries.add(1);
    (server.cells().bytes_sent).add(request.packet.raw().len() as u64);
    if let Some(error) = server.link().take_send_error() {
        // The connection was dead, so the server has not received the whole command.
        return Err(Obstacle::Lost(LossCause::Server(error.to_string())));
    }
    if request.command.runs() {
        server.begin_write(request.traits.class);
    }
    entry.timer.arm(request.time_limit());
    request.read.iter_mut().for_each(PlainRead::note_sent);
    Ok(Sent {
        mark,
        answer_sequence,
    })
}

/// Writes the request's packets, and returns the sequence id with which the server's answer begins.
#[inline]
fn write_command(
    state: &SessionState,
    server: &mut PooledConnection<Mysql>,
    request: &mut Request,
) -> u8 {
    let ServerCommand::Execute { id, types_follow } = request.command else {
        request.packet.send_to(server);
        return request.packet.server_sequence;
    };
    let Some(statement) = state.statements.get(id) else {
        return request.packet.server_sequence;
    };
    let server_id = match request.nearest.stand_in() {
        Some(StandIn::Statement(server_id)) => Some(server_id),
        _ => server.state.prepared.execute(&statement.bound),
    };
    let answer_sequence = send_execute(
        server,
        server_id.unwrap_or_default(),
        &mut request.packet,
        statement,
        &state.long_data,
        types_follow,
    );
    let long_data = state.long_data.of(statement.bound.id);
    (server.cells().bytes_sent).add(long_data.map(|(_, data)| data.len() as u64).sum());
    answer_sequence
}

impl Sent {
    /// The scanner that adapts the answer of `server` to a client with these `capabilities`.
    #[inline]
    pub(crate) fn scanner(
        &self,
        server: &Backend,
        request: &Request,
        capabilities: Capabilities,
    ) -> ResponseScanner {
        let scanner = ResponseScanner::new(
            request.command.response(),
            server.state.capabilities,
            capabilities,
        )
        .with_file_requests()
        .with_cursor(request.command.asks_for_cursor(&request.packet))
        .with_sequence_shift(request.packet.sequence.wrapping_sub(self.answer_sequence));
        match request.command {
            ServerCommand::Prepare { id, .. } => scanner.with_statement(id),
            _ => scanner,
        }
    }
}
