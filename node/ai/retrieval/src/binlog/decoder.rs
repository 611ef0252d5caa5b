//! Decodes binary log events into the keys of changed rows, without I/O.
//!
//! Keys and the position advance together, at the end of a transaction. So a stream may break
//! anywhere, and the next stream begins with the interrupted transaction.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use mysql_common::binlog::consts::{BinlogVersion, EventType};
use mysql_common::binlog::events::{
    FormatDescriptionEvent, GtidEvent, QueryEvent, RowsEventData, TableMapEvent,
    TransactionPayloadEvent,
};
use mysql_common::binlog::{BinlogCtx, BinlogStruct};
use mysql_common::io::ParseBuf;

use super::PassReason;
use super::gtids::{Gtid, Gtids};
use super::layout::Layout;
use super::rows::{cascades, each_row, row_keys};
use super::statement::Statement;

/// The most keys of one transaction, and of all prepared XA transactions together.
const MAX_KEYS: usize = 100_000;
/// The most bytes of the keys that [`MAX_KEYS`] counts.
const MAX_KEY_BYTES: usize = 16 << 20;
/// The most prepared XA transactions that are remembered.
const MAX_PREPARED: usize = 1024;
/// The largest event inside a compressed transaction, and all of them together.
const MAX_INNER_BYTES: u64 = 8 << 20;
const MAX_PAYLOAD_BYTES: u64 = 256 << 20;
/// The most table maps of a statement. A server joins at most 61 tables, and their triggers add
/// more.
const MAX_MAPS: usize = 1024;

const HEADER_BYTES: usize = 19;
const CHECKSUM_BYTES: usize = 4;
/// The flag of an event that a replica may skip if it does not know the event's type.
const IGNORABLE: u16 = 0x80;

/// The header lengths of all event types, which have not changed since GTIDs were introduced.
static FORMAT: LazyLock<FormatDescriptionEvent<'static>> =
    LazyLock::new(|| FormatDescriptionEvent::new(BinlogVersion::Version4));

/// Types of events that only MariaDB has.
mod mariadb {
    pub(super) const ANNOTATE_ROWS: u8 = 160;
    pub(super) const CHECKPOINT: u8 = 161;
    pub(super) const GTID: u8 = 162;
    pub(super) const GTID_LIST: u8 = 163;
    pub(super) const START_ENCRYPTION: u8 = 164;
    pub(super) const COMPRESSED_QUERY: u8 = 165;
    pub(super) const FIRST_COMPRESSED_ROWS: u8 = 166;
    pub(super) const LAST_COMPRESSED_ROWS: u8 = 171;
    /// The flag of a GTID whose transaction is one statement, without COMMIT.
    pub(super) const STANDALONE: u8 = 1;
}
/// MySQL's second kind of heartbeat.
const HEARTBEAT_V2: u8 = 41;

/// How soon a scan of the whole table must begin, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Urgency {
    /// Later events cannot be trusted.
    Now,
    /// Rows have probably changed.
    Soon,
    /// Rows have probably not changed.
    Late,
}

/// The transaction that is being read.
#[derive(Default)]
struct Transaction {
    gtid: Option<Gtid>,
    /// Whether a separate event ends the transaction. Otherwise the transaction is a single
    /// statement.
    has_begun: bool,
    keys: BTreeSet<String>,
    key_bytes: usize,
    /// The table maps of the source's table and its parents, by table id.
    maps: HashMap<u64, TableMapEvent<'static>>,
    xa_id: Option<String>,
    /// Whether an event of this transaction has requested a scan, so that `keys` may be incomplete.
    is_unclear: bool,
}

/// One event, without its header and checksum.
#[derive(Clone, Copy)]
struct Event<'a> {
    kind: u8,
    server_id: u32,
    flags: u16,
    body: &'a [u8],
    is_cut: bool,
}

pub(super) struct Decoder {
    layout: Layout,
    has_checksums: bool,
    open: Transaction,
    /// The keys of prepared XA transactions, whose rows are logged long before they become visible.
    prepared: HashMap<String, BTreeSet<String>>,
    /// The transactions that have ended.
    pub(super) gtids: Gtids,
    /// The keys that those transactions have changed, until the follower takes them.
    pub(super) keys: BTreeSet<String>,
    /// The most urgent reason so far for a scan of the whole table.
    pub(super) pass: Option<(Urgency, PassReason)>,
}

impl Decoder {
    pub(super) fn new(layout: Layout, gtids: Gtids) -> Self {
        Self {
            layout,
            has_checksums: false,
            open: Transaction::default(),
            prepared: HashMap::new(),
            gtids,
            keys: BTreeSet::new(),
            pass: None,
        }
    }

    /// Takes the next event of the log.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        // The library panics on some malformed events.
        let read = catch_unwind(AssertUnwindSafe(|| {
            let event = Event::of(bytes, self.has_checksums)?;
            if event.kind == EventType::FORMAT_DESCRIPTION_EVENT as u8 {
                // This event ends with the checksum algorithm and four bytes for a checksum, even
                // if checksums are off.
                self.has_checksums = bytes.iter().rev().nth(CHECKSUM_BYTES) == Some(&1);
            }
            self.read(event)
        }));
        if let Err(error) = read.unwrap_or_else(|_| Err(malformed("its bytes"))) {
            self.request_pass(Urgency::Soon, PassReason::Undecodable(error.to_string()));
        }
    }

    pub(super) fn request_pass(&mut self, urgency: Urgency, reason: PassReason) {
        self.open.is_unclear |= self.open.gtid.is_some();
        if self.pass.as_ref().is_none_or(|(known, _)| urgency < *known) {
            self.pass = Some((urgency, reason));
        }
    }

    fn read(&mut self, event: Event<'_>) -> io::Result<()> {
        use EventType as Type;
        let Ok(kind) = Type::try_from(event.kind) else {
            return self.read_other(event);
        };
        match kind {
            Type::GTID_EVENT | Type::GTID_TAGGED_LOG_EVENT => {
                let gtid: GtidEvent = event.parse()?;
                let tag = gtid.tag().map_or("", |tag| tag.as_str()).to_owned();
                let origin = (u128::from_be_bytes(gtid.sid()), tag);
                self.begin(Gtid::Mysql(origin, gtid.gno()), false);
            }
            Type::QUERY_EVENT => self.read_query(event)?,
            Type::XID_EVENT => self.end(),
            Type::XA_PREPARE_LOG_EVENT => self.prepare(event.body.first() == Some(&1)),
            Type::TABLE_MAP_EVENT => self.read_map(event)?,
            Type::WRITE_ROWS_EVENT
            | Type::UPDATE_ROWS_EVENT
            | Type::DELETE_ROWS_EVENT
            | Type::WRITE_ROWS_EVENT_V1
            | Type::UPDATE_ROWS_EVENT_V1
            | Type::DELETE_ROWS_EVENT_V1
            | Type::PARTIAL_UPDATE_ROWS_EVENT => self.read_rows(kind, event)?,
            Type::TRANSACTION_PAYLOAD_EVENT if event.is_cut => {
                self.request_pass(Urgency::Soon, PassReason::Oversized);
                self.end();
            }
            Type::TRANSACTION_PAYLOAD_EVENT => self.read_payload(event)?,
            Type::EXECUTE_LOAD_QUERY_EVENT => {
                self.request_pass(Urgency::Soon, PassReason::Statement)
            }
            Type::INCIDENT_EVENT | Type::ANONYMOUS_GTID_EVENT => {
                let gap = "it has an incident, or a transaction without GTID";
                self.request_pass(Urgency::Now, PassReason::Gap(gap.into()));
            }
            // The other events describe the log, or belong to a statement that follows them.
            _ => {}
        }
        Ok(())
    }

    fn read_other(&mut self, event: Event<'_>) -> io::Result<()> {
        match event.kind {
            mariadb::GTID => {
                let gtid = Gtid::Mariadb {
                    domain: u32::from_le_bytes(field(event.body, 8)?),
                    server: event.server_id,
                    sequence: u64::from_le_bytes(field(event.body, 0)?),
                };
                let [flags] = field(event.body, 12)?;
                self.begin(gtid, flags & mariadb::STANDALONE == 0);
            }
            mariadb::COMPRESSED_QUERY => {
                self.request_pass(Urgency::Soon, compressed());
                self.end_if_standalone();
            }
            mariadb::FIRST_COMPRESSED_ROWS..=mariadb::LAST_COMPRESSED_ROWS => {
                if self.open.maps.contains_key(&table_id(event)?) {
                    self.request_pass(Urgency::Soon, compressed());
                } else if self.layout.has_unknown_parents {
                    self.request_pass(Urgency::Late, PassReason::Cascade);
                }
            }
            mariadb::ANNOTATE_ROWS
            | mariadb::CHECKPOINT
            | mariadb::GTID_LIST
            | mariadb::START_ENCRYPTION
            | HEARTBEAT_V2 => {}
            _ if event.flags & IGNORABLE != 0 => {}
            kind => return Err(io::Error::other(format!("its type {kind} is unknown"))),
        }
        Ok(())
    }

    fn begin(&mut self, gtid: Gtid, has_begun: bool) {
        // The previous transaction may have ended with an event that could not be decoded.
        self.end();
        (self.open.gtid, self.open.has_begun) = (Some(gtid), has_begun);
    }

    fn end(&mut self) {
        let ended = std::mem::take(&mut self.open);
        self.keys.extend(ended.keys);
        if let Some(gtid) = ended.gtid {
            self.gtids.add(gtid);
        }
    }

    fn end_if_standalone(&mut self) {
        if !self.open.has_begun {
            self.end();
        }
    }

    /// Handles XA PREPARE. If the transaction's keys cannot be kept here, its XA COMMIT requests a
    /// scan.
    fn prepare(&mut self, is_commit: bool) {
        let keys = self.prepared.values().chain([&self.open.keys]).flatten();
        let (count, bytes) = keys.fold((0, 0), |sum, key| (sum.0 + 1, sum.1 + key.len()));
        let fits =
            self.prepared.len() < MAX_PREPARED && count <= MAX_KEYS && bytes <= MAX_KEY_BYTES;
        let is_kept = fits && !is_commit && !self.open.is_unclear;
        if let Some(id) = self.open.xa_id.take().filter(|_| is_kept) {
            self.prepared
                .insert(id, std::mem::take(&mut self.open.keys));
        }
        self.end();
    }

    fn read_query(&mut self, event: Event<'_>) -> io::Result<()> {
        let query: QueryEvent<'_> = event.parse()?;
        match Statement::of(&query.query(), &query.schema(), &self.layout) {
            Statement::Begin => self.open.has_begun = true,
            Statement::End => self.end(),
            Statement::XaEnd(id) => self.open.xa_id = Some(id),
            Statement::XaCommit(id) => match self.prepared.remove(&id) {
                Some(keys) => self.open.keys.extend(keys),
                None => self.request_pass(Urgency::Soon, PassReason::Xa),
            },
            Statement::XaRollback(id) => drop(self.prepared.remove(&id)),
            Statement::Ddl => self.request_pass(Urgency::Now, PassReason::Ddl),
            Statement::Change => self.request_pass(Urgency::Soon, PassReason::Statement),
            _ if event.is_cut => self.request_pass(Urgency::Soon, PassReason::Oversized),
            Statement::OtherChange => self.request_pass(Urgency::Late, PassReason::Statement),
            Statement::Harmless => {}
        }
        self.end_if_standalone();
        Ok(())
    }

    /// Reads a table map. For other tables only the name is read, because their columns may have
    /// types that the library cannot parse.
    fn read_map(&mut self, event: Event<'_>) -> io::Result<()> {
        let name = |at: usize| {
            let [length] = field(event.body, at)?;
            let end = at + 1 + usize::from(length);
            let text = event
                .body
                .get(at + 1..end)
                .ok_or_else(|| malformed("a name"))?;
            // A NUL follows the name.
            io::Result::Ok((String::from_utf8_lossy(text), end + 1))
        };
        let (schema, next) = name(8)?;
        let (table, _) = name(next)?;
        let id = table_id(event)?;
        self.open.maps.remove(&id);
        let mut parents = self.layout.parents.iter();
        if self.layout.name.is(&schema, &table) || parents.any(|one| one.name.is(&schema, &table)) {
            if self.open.maps.len() == MAX_MAPS {
                return Err(malformed("the number of its tables"));
            }
            let map: TableMapEvent<'_> = event.parse()?;
            self.open.maps.insert(id, map.into_owned());
        }
        Ok(())
    }

    fn read_rows(&mut self, kind: EventType, event: Event<'_>) -> io::Result<()> {
        let is_insert = matches!(
            kind,
            EventType::WRITE_ROWS_EVENT | EventType::WRITE_ROWS_EVENT_V1
        );
        if self.layout.has_unknown_parents && !is_insert {
            self.request_pass(Urgency::Late, PassReason::Cascade);
        }
        let Some(map) = self.open.maps.get(&table_id(event)?) else {
            return Ok(());
        };
        let schema = map.database_name();
        let table = map.table_name();
        let is_own = self.layout.name.is(&schema, &table);
        if is_insert && !is_own {
            return Ok(());
        }
        if event.is_cut {
            self.request_pass(Urgency::Soon, PassReason::Oversized);
            return Ok(());
        }
        let parents = self.layout.parents.iter();
        let parents: Vec<_> = parents.filter(|one| one.name.is(&schema, &table)).collect();
        let mut keys = Vec::new();
        let mut may_cascade = false;
        each_row(&event.rows(kind)?, map, |before, after| {
            if is_own {
                keys.extend(row_keys(&self.layout, before, after)?);
            }
            may_cascade |= parents.iter().any(|parent| cascades(parent, before, after));
            Ok(())
        })?;
        if may_cascade {
            self.request_pass(Urgency::Soon, PassReason::Cascade);
        }
        self.add_keys(keys);
        Ok(())
    }

    pub(super) fn add_keys(&mut self, keys: Vec<String>) {
        for key in keys {
            let open = &mut self.open;
            let length = key.len();
            if open.keys.len() == MAX_KEYS || open.key_bytes > MAX_KEY_BYTES {
                return self.request_pass(Urgency::Now, PassReason::TooManyKeys);
            }
            if open.keys.insert(key) {
                open.key_bytes += length;
            }
        }
    }

    /// MySQL's `binlog_transaction_compression`: a transaction's events, without checksums.
    fn read_payload(&mut self, event: Event<'_>) -> io::Result<()> {
        let payload: TransactionPayloadEvent<'_> = event.parse()?;
        let mut events = payload.decompressed()?;
        let mut bytes = Vec::new();
        let mut total = 0;
        while events.has_data_left()? {
            bytes.resize(HEADER_BYTES, 0);
            events.read_exact(&mut bytes)?;
            let length = u64::from(u32::from_le_bytes(field(&bytes, 9)?));
            let rest = length.saturating_sub(HEADER_BYTES as u64);
            total += HEADER_BYTES as u64 + rest;
            if total > MAX_PAYLOAD_BYTES {
                self.request_pass(Urgency::Soon, PassReason::Oversized);
                self.end();
                break;
            }
            let mut body = (&mut events).take(rest);
            (&mut body).take(MAX_INNER_BYTES).read_to_end(&mut bytes)?;
            io::copy(&mut body, &mut io::sink())?;
            let inner = Event::of(&bytes, false)?;
            if inner.kind == event.kind {
                return Err(malformed("a compressed transaction"));
            }
            self.read(inner)?;
        }
        Ok(())
    }
}

impl<'a> Event<'a> {
    fn of(bytes: &'a [u8], has_checksum: bool) -> io::Result<Self> {
        let [kind] = field(bytes, 4)?;
        let is_cut = bytes.len() < u32::from_le_bytes(field(bytes, 9)?) as usize;
        let checksum = if has_checksum && !is_cut {
            CHECKSUM_BYTES
        } else {
            0
        };
        let body = bytes.get(HEADER_BYTES..bytes.len() - checksum);
        Ok(Self {
            kind,
            server_id: u32::from_le_bytes(field(bytes, 5)?),
            flags: u16::from_le_bytes(field(bytes, 17)?),
            body: body.ok_or_else(|| malformed("its length"))?,
            is_cut,
        })
    }

    fn rows(self, kind: EventType) -> io::Result<RowsEventData<'a>> {
        use RowsEventData as Rows;
        Ok(match kind {
            EventType::WRITE_ROWS_EVENT => Rows::WriteRowsEvent(self.parse()?),
            EventType::UPDATE_ROWS_EVENT => Rows::UpdateRowsEvent(self.parse()?),
            EventType::DELETE_ROWS_EVENT => Rows::DeleteRowsEvent(self.parse()?),
            EventType::WRITE_ROWS_EVENT_V1 => Rows::WriteRowsEventV1(self.parse()?),
            EventType::UPDATE_ROWS_EVENT_V1 => Rows::UpdateRowsEventV1(self.parse()?),
            EventType::DELETE_ROWS_EVENT_V1 => Rows::DeleteRowsEventV1(self.parse()?),
            _ => Rows::PartialUpdateRowsEvent(self.parse()?),
        })
    }

    fn parse<T: BinlogStruct<'a>>(self) -> io::Result<T> {
        let size = HEADER_BYTES + self.body.len();
        ParseBuf(self.body).parse(BinlogCtx::new(size, &FORMAT, self.kind))
    }
}

fn table_id(event: Event<'_>) -> io::Result<u64> {
    // The id has six bytes; the two bytes after it are flags.
    Ok(u64::from_le_bytes(field(event.body, 0)?) << 16 >> 16)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk);
    field.copied().ok_or_else(|| malformed("its length"))
}

fn malformed(what: &str) -> io::Error {
    io::Error::other(format!("{what} cannot be right"))
}

fn compressed() -> PassReason {
    PassReason::Undecodable("log_bin_compress is on".into())
}
