//! Mirroring in MySQL: decides which statements can be copied, sends a copy, and reads its
//! response.

use std::rc::Rc;

use quorumsql_config::Server;
use quorumsql_io::driver;
use quorumsql_observe::mirror::{Capture, MirrorPlan, SummaryBuilder};
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::pipeline::mirror::{MAX_STATEMENT, assume_write};
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::backend::mysql::{Backend, Mysql, SameMachine};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::Dialect as _;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::scanner::{ResponseKind, ResponseScanner, ServerResponse};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, PacketWriter, WireError};
use quorumsql_wire::sql::MysqlCommand;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::send::execute::put_execute;
use crate::frontend::mysql::state::SessionState;
use crate::mirror::{self, Client};
use crate::session::parts::Mirror;
use crate::worker::WorkerContext;

/// The offsets of the statement id and of the cursor flags in COM_STMT_EXECUTE.
const STATEMENT_ID: std::ops::Range<usize> = 1..5;
const CURSOR_FLAGS: usize = 5;

/// A statement that is running, and will be copied.
pub(crate) struct Mirrored {
    capture: Capture,
    rows: RowFinder,
}

/// The copy of a statement.
pub(crate) struct MysqlCopy {
    settings: Settings,
    /// The payload of its COM_STMT_PREPARE, if it is a prepared statement.
    prepare: Option<Vec<u8>>,
    /// The payload of its COM_QUERY or COM_STMT_EXECUTE.
    command: Vec<u8>,
}

impl Mirrored {
    pub(crate) fn start_clock(&mut self) {
        self.capture.tally.start_clock();
    }

    /// Adds the next bytes of the response, as relayed to the client, to the summary.
    #[cold]
    pub(crate) fn on_bytes(&mut self, bytes: &[u8]) {
        self.rows.feed(bytes, &mut self.capture.tally);
    }
}

fn note_answer(tally: &mut SummaryBuilder, answer: &ServerResponse) {
    tally.rows = RowCounts {
        affected: answer.rows_affected,
        sent: answer.rows,
    };
    if let Some(error) = &answer.error {
        tally.note_error(&error.code, &error.message);
    }
}

impl mirror::Request for MysqlCopy {
    type Dialect = Mysql;

    fn bytes(&self) -> usize {
        self.command.len() + self.prepare.as_ref().map_or(0, Vec::len)
    }

    fn suits(&self, server: &Backend) -> bool {
        server.state.settings.can_become(&self.settings)
    }

    async fn run(&self, server: &mut Backend, tally: &mut SummaryBuilder) -> Result<(), String> {
        match self.send(server, tally).await {
            Ok(()) => Ok(()),
            Err(AlignError::Broken(error)) => Err(error.to_string()),
            Err(AlignError::Refused(payload)) => {
                let error = ErrPacket::decode(&payload).map_err(|error| error.to_string())?;
                tally.note_error(&error.code, &error.message);
                Ok(())
            }
        }
    }

    async fn stop(ctx: &Rc<WorkerContext>, client: &Client<Self>, at: &Server, on: &Backend) {
        let machine = SameMachine::of(at.clone(), on);
        if let Ok(mut killer) = machine
            .connect(ctx, &client.account.key, &client.account.login)
            .await
        {
            let sql = MysqlCommand::kill_connection_sql(on.state.thread_id.into());
            let _ended_or_gone = killer.run(&sql).await;
            killer.link.send_bytes(Mysql::quit_message());
        }
    }
}

impl MysqlCopy {
    async fn send(
        &self,
        server: &mut Backend,
        tally: &mut SummaryBuilder,
    ) -> Result<(), AlignError> {
        server.align(&self.settings, false).await?;
        let Some(prepare) = &self.prepare else {
            return Ok(read_answer(server, &self.command, tally).await?);
        };
        let answer = server.call(ResponseKind::Prepare, prepare).await?;
        let prepared = answer.map_err(AlignError::Refused)?.prepared;
        let id = prepared.map_or(0, |prepared| prepared.statement);
        let mut execute = self.command.clone();
        execute[STATEMENT_ID].copy_from_slice(&id.to_le_bytes());
        read_answer(server, &execute, tally).await?;
        server.close_statements([id]);
        Ok(())
    }

    fn of(state: &SessionState, request: &Request, plan: &MirrorPlan) -> Self {
        let mut copy = Self {
            settings: Settings {
                autocommit: true,
                ..state.settings.clone()
            },
            prepare: None,
            command: Vec::new(),
        };
        let payload = request.packet.payload();
        if let ServerCommand::Execute { id, types_follow } = request.command
            && let Some(statement) = state.statements.get(id)
        {
            let text = &statement.bound.text;
            copy.settings.schema = text.schema.to_string();
            copy.prepare = Some([&[byte::STMT_PREPARE], plan.sql_or(&text.sql)].concat());
            put_execute(payload, 0, statement, types_follow, &mut copy.command);
            copy.command[CURSOR_FLAGS] = 0;
        } else {
            copy.command = [&[byte::QUERY], plan.sql_or(&payload[1..])].concat();
        }
        copy
    }
}

/// Sends a command, and reads an answer of any size without keeping it.
async fn read_answer(
    server: &mut Backend,
    command: &[u8],
    tally: &mut SummaryBuilder,
) -> Result<(), BrokenBackend> {
    let capabilities = server.state.capabilities;
    let mut scanner = ResponseScanner::new(ResponseKind::Results, capabilities, capabilities);
    let mut rows = RowFinder::new(capabilities);
    let mut bytes = Vec::new();
    PacketWriter::new(&mut bytes, 0).payload(command);
    tally.start_clock();
    server.send(&bytes);
    server.link.send_bytes(&[]).await?;
    bytes.clear();
    loop {
        let chunk = server.link.recv().await?;
        if chunk.is_empty() {
            return Err(BrokenBackend::Closed);
        }
        bytes.extend_from_slice(&chunk);
        drop(chunk);
        let scanned = scanner.scan(&mut bytes)?;
        rows.feed(&bytes[..scanned.forward], tally);
        bytes.truncate(scanned.end);
        bytes.drain(..scanned.forward);
        if scanner.is_done() {
            break;
        }
        driver::yield_now().await;
    }
    if !bytes.is_empty() {
        return Err(WireError::Malformed("bytes after the end of an answer").into());
    }
    server.state.due -= 1;
    server.state.on_answer(scanner.answer());
    note_answer(tally, scanner.answer());
    Ok(())
}

/// Separates the rows of a response from its other packets. The scanner must have validated the
/// bytes already.
struct RowFinder {
    has_eof_behind_columns: bool,
    place: Place,
    /// The header and the first three payload bytes of the next packet, while they are incomplete.
    start: Vec<u8>,
    /// Bytes of the present packet that are still to come.
    left: usize,
    /// The current packet has the maximum length, so the next packet continues its payload.
    continues: bool,
}

#[derive(Clone, Copy)]
enum Place {
    BeforeResult,
    /// The number of packets that remain before the rows.
    BeforeRows(usize),
    Rows,
}

impl RowFinder {
    const FULL_PACKET: usize = 0xff_ffff;

    fn new(capabilities: Capabilities) -> Self {
        Self {
            has_eof_behind_columns: !capabilities.contains(Capabilities::DEPRECATE_EOF),
            place: Place::BeforeResult,
            start: Vec::new(),
            left: 0,
            continues: false,
        }
    }

    fn feed(&mut self, mut bytes: &[u8], tally: &mut SummaryBuilder) {
        while tally.compares()
            && let [first, rest @ ..] = bytes
        {
            if self.left > 0 {
                let (part, rest) = bytes.split_at(self.left.min(bytes.len()));
                tally.add_bytes(part);
                (self.left, bytes) = (self.left - part.len(), rest);
                continue;
            }
            self.start.push(*first);
            bytes = rest;
            if let Some(Header { length, .. }) = Header::read(&self.start)
                && self.start.len() == HEADER_LEN + length.min(3)
            {
                if !std::mem::replace(&mut self.continues, length == Self::FULL_PACKET) {
                    tally.begin_message(self.advance());
                }
                tally.add_bytes(&self.start[HEADER_LEN..]);
                self.left = length - length.min(3);
                self.start.clear();
            }
        }
    }

    /// Advances past the packet that begins with `start`. Returns whether the packet is a row.
    fn advance(&mut self) -> bool {
        let before = self.place;
        self.place = match (before, &self.start[HEADER_LEN..]) {
            (Place::BeforeResult, [] | [0x00 | 0xff, ..]) => Place::BeforeResult,
            (Place::BeforeResult, &[0xfc, low, high]) => {
                self.before_rows(usize::from(u16::from_le_bytes([low, high])))
            }
            (Place::BeforeResult, [columns, ..]) => self.before_rows(usize::from(*columns)),
            (Place::BeforeRows(0 | 1), _) => Place::Rows,
            (Place::BeforeRows(left), _) => Place::BeforeRows(left - 1),
            (Place::Rows, [0xfe | 0xff, ..]) if !self.continues => Place::BeforeResult,
            (Place::Rows, _) => Place::Rows,
        };
        matches!((before, self.place), (Place::Rows, Place::Rows))
    }

    /// The place after a result's column count. One packet for each column precedes the rows, and
    /// for some clients an EOF packet.
    fn before_rows(&self, columns: usize) -> Place {
        if self.has_eof_behind_columns {
            Place::BeforeRows(columns + 1)
        } else {
            Place::BeforeRows(columns)
        }
    }
}

/// Starts to capture a request that the rules mirror.
#[cold]
pub(crate) fn begin_mirror(
    state: &SessionState,
    core: &MysqlCore,
    capabilities: Capabilities,
    request: &mut Request,
    plan: Rc<MirrorPlan>,
) {
    let payload = request.packet.payload();
    let (has_long_data, has_cursor) = match request.command {
        ServerCommand::Query => (false, false),
        ServerCommand::Execute { id, .. } => (
            state.long_data.of(id).next().is_some(),
            payload.get(CURSOR_FLAGS) != Some(&0),
        ),
        _ => return,
    };
    // Session state rules out a copy. Without the session's temporary table, the copy would use
    // the permanent table of that name, and stored code may have set any variable.
    let cannot = state.affinity.has_untracked_state()
        || state.affinity.pins.has_unseen_state()
        || core.parking.is_used()
        || state.affinity.pins.has(Pin::NextTransaction)
        || payload[0] == byte::STMT_BULK_EXECUTE
        || has_long_data
        || payload.len() > MAX_STATEMENT;
    let capture = Mirror::<MysqlCopy>::capture(core.scope(), plan, &request.facts, cannot);
    request.mirrored = capture.map(|mut capture| {
        if has_cursor {
            capture.tally.forgo_comparison();
        }
        Box::new(Mirrored {
            capture: *capture,
            rows: RowFinder::new(capabilities),
        })
    });
}

/// Queues the copy of a request whose client has its answer.
#[cold]
pub(crate) fn end_mirror(
    state: &SessionState,
    core: &MysqlCore,
    mirror: &Mirror<MysqlCopy>,
    request: &mut Request,
    server: Server,
    answer: &ServerResponse,
) {
    let Some(Mirrored { mut capture, .. }) = request.mirrored.take().map(|boxed| *boxed) else {
        return;
    };
    note_answer(&mut capture.tally, answer);
    if request.writes_implicitly() {
        let plan = Rc::make_mut(&mut capture.plan);
        assume_write(&request.config.mysql, plan, server.hostgroup);
    }
    let copy = MysqlCopy::of(state, request, &capture.plan);
    let leaves_state = request.may_leave_state() || request.verdict.basis.is_provisional();
    mirror.submit(
        core.scope(),
        &core.account,
        (capture, server),
        copy,
        leaves_state,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(capabilities: Capabilities, packets: &[&[u8]], piece: usize) -> Option<u64> {
        let mut bytes = Vec::new();
        let mut writer = PacketWriter::new(&mut bytes, 1);
        for payload in packets {
            writer.payload(payload);
        }
        let mut rows = RowFinder::new(capabilities);
        let mut tally = SummaryBuilder::new(true);
        for part in bytes.chunks(piece) {
            rows.feed(part, &mut tally);
        }
        tally.finish().checksum
    }

    #[test]
    fn only_rows_count_however_the_answer_is_framed_and_cut() {
        let long = vec![0xfe; RowFinder::FULL_PACKET + 2];
        let eof: &[u8] = b"\xfe\0\0\x02\0";
        let ok: &[u8] = b"\0\0\0\x02\0\0\0";
        for row in [&b"\x01a"[..], b"\0", &long] {
            let mut rows = SummaryBuilder::new(true);
            for bytes in [row, b"\x05other"] {
                rows.begin_message(true);
                rows.add_bytes(bytes);
            }
            let expected = rows.finish().checksum;
            let old = [b"\x01", &b"def"[..], eof, row, b"\x05other", eof];
            let new = [
                ok,
                b"\x02",
                b"d",
                b"e",
                row,
                eof,
                b"\x01",
                b"f",
                b"\x05other",
                eof,
            ];
            for piece in [row.len().div_ceil(4), 1 << 16] {
                assert_eq!(checksum(Capabilities(0), &old, piece), expected);
                assert_eq!(checksum(Capabilities::DEPRECATE_EOF, &new, piece), expected);
            }
        }
    }
}
