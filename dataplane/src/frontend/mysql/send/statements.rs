//! A client's prepared statements.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_config::intern::Interner;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::prepared::{BoundStatement, StatementText};
use quorumsql_wire::mysql::params::ParameterKind;
use quorumsql_wire::sql::Offset;

use crate::worker::WorkerContext;

/// The most prepared statements of one session. A server's default limit for all sessions is 16382.
pub(crate) const MAX_STATEMENTS: usize = 16_382;
/// The most memory of one session's statements, unless the largest packet is larger.
const MAX_MEMORY: usize = 64 << 20;

/// A statement that a client has prepared.
#[derive(Debug)]
pub(crate) struct ClientStatement {
    /// The statement as servers need it, with the parameter kinds of the last execution.
    pub(crate) bound: BoundStatement,
    /// Digest, class and effects, found when it was prepared.
    pub(crate) scanned: Rc<KnownStatement>,
    /// Number of parameters.
    pub(crate) parameters: u16,
    /// Number of columns of its result.
    pub(crate) columns: u16,
    /// Types of the last execution, two bytes a parameter; empty = none yet.
    pub(crate) types: Vec<u8>,
    /// The offset of a SELECT, which is looked for in the text only once.
    pub(crate) offset: OnceCell<Option<Offset>>,
}

impl ClientStatement {
    /// A statement that was just prepared.
    pub(crate) fn new(
        id: u32,
        text: Arc<StatementText>,
        scanned: Rc<KnownStatement>,
        parameters: u16,
    ) -> Self {
        let bound = BoundStatement {
            id,
            text,
            kinds: Vec::new(),
            open: Arc::default(),
        };
        Self {
            bound,
            scanned,
            parameters,
            columns: 0,
            types: Vec::new(),
            offset: OnceCell::new(),
        }
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.bound.text.sql.len() + self.scanned.original_len()
    }

    /// The bytes of memory that the statement can take, with the types of an execution.
    fn memory(&self) -> usize {
        let text = &self.bound.text;
        let types = usize::from(self.parameters) * (2 + size_of::<ParameterKind>());
        size_of::<Self>() + text.memory() + self.scanned.bytes(text.sql.len()) + types
    }
}

/// A session's prepared statements, by the ids that the client knows.
#[derive(Debug, Default)]
pub(crate) struct Statements {
    /// Sorted by id.
    by_id: Vec<(u32, Box<ClientStatement>)>,
    last_id: u32,
    /// The sum of [`ClientStatement::memory`].
    memory: usize,
}

impl Statements {
    /// An empty set that continues the ids, so that an id which the client still has names no new
    /// statement.
    pub(crate) fn forgotten(&self) -> Self {
        Self {
            last_id: self.last_id,
            ..Self::default()
        }
    }

    /// Takes the statements off their worker. The returned function attaches them to another
    /// worker.
    pub(crate) fn detach(
        self,
    ) -> impl FnOnce(&WorkerContext, &mut Interner<StatementText>) -> Self + Send {
        let detach = |(_, statement): (u32, Box<ClientStatement>)| {
            let ClientStatement {
                bound,
                scanned,
                parameters,
                columns,
                types,
                offset: _,
            } = *statement;
            (bound, scanned.detach(), parameters, columns, types)
        };
        let detached: Vec<_> = self.by_id.into_iter().map(detach).collect();
        let last_id = self.last_id;
        move |ctx, texts| {
            let mut statements = Self {
                last_id,
                ..Self::default()
            };
            for (mut bound, scanned, parameters, columns, types) in detached {
                let text = &bound.text;
                let text = StatementText::new(&text.sql, &text.schema, &text.variables);
                bound.text = texts.intern_sized(text, StatementText::memory);
                statements.insert(ClientStatement {
                    scanned: ctx.attach_scan(Protocol::Mysql, scanned, &bound.text.sql),
                    bound,
                    parameters,
                    columns,
                    types,
                    offset: OnceCell::new(),
                });
            }
            statements
        }
    }

    /// An id for a new statement of `text` bytes; `None` = there are too many.
    pub(crate) fn next_id(&mut self, text: usize, max_packet: usize) -> Option<u32> {
        let has_room = self.by_id.len() < MAX_STATEMENTS
            && self.memory.saturating_add(text) <= MAX_MEMORY.max(max_packet);
        loop {
            self.last_id = (self.last_id.wrapping_add(1) % u32::MAX).max(1);
            if self.find(self.last_id).is_err() {
                return has_room.then_some(self.last_id);
            }
        }
    }

    /// Resolves the id -1, with which MariaDB's drivers execute a statement before they know its
    /// id. It means the last prepare, and names nothing if that prepare has failed.
    pub(crate) fn resolve(&self, id: u32) -> u32 {
        if id == u32::MAX { self.last_id } else { id }
    }

    fn find(&self, id: u32) -> Result<usize, usize> {
        self.by_id.binary_search_by_key(&id, |(id, _)| *id)
    }

    /// Keeps a statement whose id came from [`Self::next_id`].
    pub(crate) fn insert(&mut self, statement: ClientStatement) {
        self.memory += statement.memory();
        let id = statement.bound.id;
        if let Err(at) = self.find(id) {
            self.by_id.insert(at, (id, Box::new(statement)));
        }
    }

    /// All statements, in the order of their ids.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &ClientStatement> {
        self.by_id.iter().map(|(_, statement)| &**statement)
    }

    /// The statement with this id.
    pub(crate) fn get(&self, id: u32) -> Option<&ClientStatement> {
        self.by_id
            .get(self.find(id).ok()?)
            .map(|(_, statement)| &**statement)
    }

    /// Like [`Self::get`], for a change.
    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut ClientStatement> {
        let at = self.find(id).ok()?;
        Some(&mut self.by_id[at].1)
    }

    /// Gives a statement its text under other variables. Returns `false`, and changes nothing, if
    /// those take more memory than the session has left.
    pub(crate) fn replace_text(
        &mut self,
        id: u32,
        text: Arc<StatementText>,
        max_packet: usize,
    ) -> bool {
        let Ok(at) = self.find(id) else {
            return false;
        };
        let (_, statement) = &mut self.by_id[at];
        let memory = self.memory + text.memory() - statement.bound.text.memory();
        // A session that has prepared up to the limit can still change a few settings.
        if memory > self.memory && memory > MAX_MEMORY.max(max_packet) + MAX_MEMORY / 4 {
            return false;
        }
        self.memory = memory;
        statement.bound.text = text;
        statement.offset.take();
        true
    }

    /// Forgets a statement, for COM_STMT_CLOSE.
    pub(crate) fn close(&mut self, id: u32) {
        if let Ok(at) = self.find(id) {
            let (_, statement) = self.by_id.remove(at);
            self.memory = self.memory.saturating_sub(statement.memory());
        }
    }
}

/// The parameters that a session's client sends in pieces (COM_STMT_SEND_LONG_DATA). A server gets
/// them only with the execution.
#[derive(Debug, Default)]
pub(crate) struct LongData {
    /// By the client's id of the statement, and the parameter's number.
    parameters: BTreeMap<(u32, u16), LongValue>,
    /// The bytes that count against the limit, including [`PLACE`] for each parameter.
    size: usize,
}

/// The data of one parameter, in pieces that go to a server without a copy. The new pages of a
/// buffer of megabytes would cost more than receiving and sending its bytes.
#[derive(Debug, Default)]
pub(crate) struct LongValue {
    /// Each piece but the last has [`PIECE`] bytes.
    pieces: Vec<Arc<Vec<u8>>>,
    /// Several pieces together, made only if the node itself reads the value.
    joined: OnceCell<Vec<u8>>,
}

/// The most bytes of long data in one packet to a server. A packet above the server's
/// `max_allowed_packet` would end the connection.
const PIECE: usize = 512 << 10;
/// The overhead of keeping one parameter, in bytes.
const PLACE: usize = 192;
/// A parameter may be longer than a packet by so many bytes. The server then refuses it, which does
/// not end the session.
const EXCESS: usize = 4 << 20;
/// A session's long data may fill this many of the largest packets. Drivers send long data because
/// the values do not fit into one packet, and a server limits only each parameter.
const MAX_PACKETS: usize = 16;
/// The most bytes of a session's long data, whatever the largest packet is.
const MAX_LONG_DATA: usize = 1 << 30;

impl LongData {
    /// Appends a piece. Returns `false` if the parameter or the session would have too much. The
    /// cost depends only on the piece's length.
    pub(crate) fn add(
        &mut self,
        statement: u32,
        parameter: u16,
        data: &[u8],
        max_packet: usize,
    ) -> bool {
        let kept = self
            .parameters
            .entry((statement, parameter))
            .or_insert_with(|| {
                self.size += PLACE;
                LongValue::default()
            });
        self.size += data.len();
        // The slack covers the overhead of 65,535 parameters.
        let slack = PLACE << 16;
        let of_session = max_packet.saturating_mul(MAX_PACKETS).min(MAX_LONG_DATA);
        let fits =
            kept.len() + data.len() <= max_packet + EXCESS && self.size <= of_session + slack;
        if fits {
            kept.append(data);
        }
        fits
    }

    /// The data received for a statement, by parameter.
    pub(crate) fn of(&self, statement: u32) -> impl Iterator<Item = (u16, &LongValue)> {
        self.parameters
            .range((statement, 0)..=(statement, u16::MAX))
            .map(|((_, parameter), data)| (*parameter, data))
    }

    /// The data received for one parameter.
    pub(crate) fn get(&self, statement: u32, index: usize) -> Option<&LongValue> {
        self.parameters
            .get(&(statement, u16::try_from(index).ok()?))
    }

    /// Drops a statement's data after its execution, reset or close.
    pub(crate) fn forget(&mut self, statement: u32) {
        self.parameters.retain(|(other, _), data| {
            let is_kept = *other != statement;
            self.size -= if is_kept { 0 } else { PLACE + data.len() };
            is_kept
        });
    }
}

impl LongValue {
    /// Afterwards the value has at least one piece, which may be empty.
    fn append(&mut self, mut data: &[u8]) {
        self.joined.take();
        loop {
            if let Some(last) = self.pieces.last_mut().filter(|last| last.len() < PIECE) {
                let (part, rest) = data.split_at(data.len().min(PIECE - last.len()));
                Arc::make_mut(last).extend_from_slice(part);
                data = rest;
            }
            if data.is_empty() && !self.pieces.is_empty() {
                return;
            }
            // Only a value that has filled a piece gets room in advance.
            let room = if self.pieces.is_empty() { 0 } else { PIECE };
            self.pieces.push(Arc::new(Vec::with_capacity(room)));
        }
    }

    pub(crate) fn len(&self) -> usize {
        let last = self.pieces.last().map_or(0, |last| last.len());
        self.pieces.len().saturating_sub(1) * PIECE + last
    }

    /// The payloads of the value's packets to a server.
    pub(crate) fn pieces(&self) -> &[Arc<Vec<u8>>] {
        &self.pieces
    }

    /// The first piece.
    pub(crate) fn start(&self) -> &[u8] {
        self.pieces.first().map_or(&[], |first| first)
    }

    /// All bytes. The first call copies a value of several pieces.
    pub(crate) fn whole(&self) -> &[u8] {
        if self.pieces.len() <= 1 {
            return self.start();
        }
        let pieces = self.pieces.iter().map(|piece| piece.as_slice());
        self.joined.get_or_init(|| Vec::from_iter(pieces).concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statement(id: u32) -> ClientStatement {
        ClientStatement::new(id, StatementText::of(b"x"), Rc::default(), 0)
    }

    fn whole(long: &LongData, statement: u32, index: usize) -> Option<&[u8]> {
        long.get(statement, index).map(LongValue::whole)
    }

    #[test]
    fn a_long_value_is_cut_into_whole_pieces() {
        let bytes = Vec::from_iter((0..3 * PIECE + 5).map(|at| (at % 251) as u8));
        let mut value = LongValue::default();
        for (end, pieces) in [
            (0, 1),
            (7, 1),
            (PIECE, 1),
            (PIECE, 1),
            (2 * PIECE + 1, 3),
            (bytes.len(), 4),
        ] {
            value.append(&bytes[value.len()..end]);
            assert_eq!((value.len(), value.pieces().len()), (end, pieces));
            assert!(value.whole() == &bytes[..end]);
        }
    }

    #[test]
    fn ids_start_at_one_and_skip_live_ones() {
        let mut statements = Statements::default();
        for expected in 1..=3 {
            let id = statements.next_id(1, 0).unwrap();
            assert_eq!(id, expected);
            statements.insert(statement(id));
        }
        statements.last_id = u32::MAX;
        assert_eq!(statements.next_id(1, 0), Some(4));
        statements.close(2);
        assert!(statements.get(2).is_none() && statements.get(3).is_some());
        assert_eq!(
            statements.next_id(MAX_MEMORY, 0),
            None,
            "texts are bounded together"
        );
        assert_eq!(statements.next_id(MAX_MEMORY, 2 * MAX_MEMORY), Some(6));
        let mut statements = statements.forgotten();
        assert!(statements.get_mut(4).is_none());
        assert_eq!(statements.next_id(1, 0), Some(7));
    }

    #[test]
    fn parameters_and_variables_count_as_memory() {
        let mut statements = Statements::default();
        while let Some(id) = statements.next_id(1, 0) {
            let mut wide = statement(id);
            wide.parameters = u16::MAX;
            statements.insert(wide);
        }
        assert!(statements.iter().len() < 400);

        let variables = Arc::new([("time_zone", "x".repeat(1 << 20))].into());
        let text = Arc::new(StatementText::new(b"x", "s", &variables));
        let is_replaced = |id: &u32| statements.replace_text(*id, Arc::clone(&text), 0);
        assert_eq!((1..100).take_while(is_replaced).count(), 15);
        (1..400).for_each(|id| statements.close(id));
        assert_eq!(statements.memory, 0);
    }

    #[test]
    fn long_data_are_put_together_and_bounded_together() {
        let mut long = LongData::default();
        let limit = 100;
        assert!(
            long.add(1, 0, b"abc", limit)
                && long.add(1, 0, b"d", limit)
                && long.add(2, 1, b"x", limit)
        );
        assert_eq!(
            (whole(&long, 1, 0), whole(&long, 1, 1), long.of(1).count()),
            (Some(&b"abcd"[..]), None, 1)
        );
        long.forget(1);
        assert_eq!(
            (long.size, long.of(1).count(), whole(&long, 2, 1)),
            (PLACE + 1, 0, Some(&b"x"[..]))
        );
        let excess = vec![0; EXCESS];
        assert!((0..3).all(|parameter| long.add(3, parameter, &excess, limit)));
        assert!(long.add(3, 3, &[0; 300], limit));
        assert!(!long.add(3, 0, &[0; 101], limit), "a parameter is bounded");
        assert!(
            !long.add(4, 0, &[0; 1000], limit),
            "statements count together"
        );
    }

    /// An implementation that sums or searches all parameters for each piece would hang here.
    #[test]
    fn many_parameters_cost_no_more_than_their_bytes() {
        let mut long = LongData::default();
        for _ in 0..4 {
            for parameter in 0..u16::MAX {
                assert!(long.add(1, parameter, b"x", usize::MAX / 8));
            }
        }
        assert!((0..usize::from(u16::MAX)).all(|index| whole(&long, 1, index) == Some(b"xxxx")));
    }
}
