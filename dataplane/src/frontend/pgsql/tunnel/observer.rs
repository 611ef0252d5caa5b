//! `ffto_enabled`: counts the statements of a `fast_forward` session under their digests.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_wire::pgsql::backend::{decode_parameter_status, tag};
use quorumsql_wire::pgsql::frame::Frame;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::pgsql::startup::NAME_LENGTH;
use quorumsql_wire::sql::{Encoding, SessionChange};

use super::dialogue::Sent;
use crate::frontend::pgsql::plan::quoting::escaped_quote;
use crate::worker::WorkerContext;

/// The most prepared statements, and the most portals, that are remembered. At the limit, all are
/// forgotten.
const MAX_NAMES: usize = 1024;
/// The most messages that may await their answers. A session that sends more is no longer observed.
const MAX_PENDING: usize = 65_536;

type Names = HashMap<Box<[u8]>, Rc<KnownStatement>>;

pub(super) struct Observer {
    ctx: Rc<WorkerContext>,
    origin: Arc<Origin>,
    hostgroup: HostgroupId,
    /// `ffto_max_buffer_size`.
    pub(super) max_length: usize,
    /// The server has reported that `standard_conforming_strings` is off.
    has_backslash_escapes: bool,
    /// The `client_encoding` that the server has reported.
    encoding: Encoding,
    /// A statement may have changed these two, and the server has not reported that yet.
    has_unreported_set: bool,
    statements: Names,
    portals: Names,
    pending: VecDeque<Pending>,
    /// The rows of the oldest pending message.
    rows: RowCounts,
}

/// A message that the server has yet to answer.
struct Pending {
    /// The answer ends with ReadyForQuery. Otherwise the message is an Execute.
    ends_ready: bool,
    statement: Option<Rc<KnownStatement>>,
    started: u64,
}

impl Observer {
    /// `reports` are the parameters that the server has reported at the login.
    pub(super) fn new<'a>(
        ctx: Rc<WorkerContext>,
        origin: Arc<Origin>,
        hostgroup: HostgroupId,
        max_length: usize,
        reports: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Self {
        let mut observer = Self {
            ctx,
            origin,
            hostgroup,
            max_length,
            has_backslash_escapes: false,
            encoding: Encoding::Plain,
            has_unreported_set: false,
            statements: Names::new(),
            portals: Names::new(),
            pending: VecDeque::new(),
            rows: RowCounts::default(),
        };
        reports.for_each(|(name, value)| observer.note_parameter(name, value));
        observer
    }

    fn note_parameter(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b"standard_conforming_strings" => self.has_backslash_escapes = value == b"off",
            b"client_encoding" => {
                self.encoding = Encoding::of_pgsql(&String::from_utf8_lossy(value))
            }
            _ => {}
        }
    }

    pub(super) fn is_overrun(&self) -> bool {
        self.pending.len() > MAX_PENDING
    }

    pub(super) fn on_client(&mut self, sent: Sent<'_>) {
        let answered = (self.pending.len()).saturating_sub(sent.ignored_syncs as usize);
        self.pending.truncate(answered);
        let tag = sent.tag;
        let message =
            (sent.body).and_then(|body| FrontendMessage::decode(Frame { tag, body }).ok());
        let mut statement = None;
        match message {
            Some(FrontendMessage::Query(sql)) => statement = Some(self.scan(sql)),
            Some(FrontendMessage::Execute { portal, .. }) => {
                statement = self.portals.get(key(portal)).cloned();
            }
            Some(FrontendMessage::Parse(parse)) => {
                let scanned = self.scan(parse.sql).kept();
                note(&mut self.statements, parse.name, Some(scanned));
            }
            Some(FrontendMessage::Bind(bind)) => {
                let bound = self.statements.get(key(bind.statement)).cloned();
                note(&mut self.portals, bind.portal, bound);
            }
            Some(FrontendMessage::Close(Target::Statement, name)) => {
                note(&mut self.statements, name, None);
            }
            Some(FrontendMessage::Close(Target::Portal, name)) => {
                note(&mut self.portals, name, None);
            }
            // A Parse that was too long to inspect has most likely replaced the unnamed statement.
            None if tag == b'P' => note(&mut self.statements, b"", None),
            None if tag == b'B' => self.portals.clear(),
            _ => {}
        }
        self.has_unreported_set |= statement.as_deref().is_some_and(may_change_mode);
        if matches!(tag, b'Q' | b'F' | b'S' | b'E') {
            self.pending.push_back(Pending {
                ends_ready: tag != b'E',
                statement,
                started: micros(),
            });
        }
    }

    pub(super) fn on_server(&mut self, message: u8, body: &[u8]) {
        let is_execute = |pending: &Pending| !pending.ends_ready;
        match message {
            tag::DATA_ROW => return self.rows.sent += 1,
            tag::COMMAND_COMPLETE => self.rows.affected += affected(body),
            tag::PARAMETER_STATUS => {
                if let Ok((name, value)) = decode_parameter_status(body) {
                    self.note_parameter(name, value);
                }
                return;
            }
            tag::EMPTY_QUERY | tag::PORTAL_SUSPENDED | tag::ERROR => {}
            // After an error, the server skips the rest of the batch.
            tag::READY => {
                while self.pending.front().is_some_and(is_execute) {
                    self.pending.pop_front();
                }
                self.count_first();
                self.has_unreported_set &= !self.pending.is_empty();
                return;
            }
            _ => return,
        }
        if self.pending.front().is_some_and(is_execute) {
            self.count_first();
        }
    }

    fn scan(&self, sql: &[u8]) -> Rc<KnownStatement> {
        // In an unknown mode, the rest cannot be told from values.
        let end = self.has_unreported_set.then(|| escaped_quote(sql));
        let sql = &sql[..end.flatten().unwrap_or(sql.len())];
        let side = &self.ctx.config().pgsql;
        scan(&*self.ctx, Protocol::Pgsql, side, sql, |options| {
            options.backslash_escapes = self.has_backslash_escapes;
            self.encoding
        })
    }

    fn count_first(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        if let Some(first) = self.pending.pop_front()
            && let Some(statement) = first.statement
        {
            self.ctx.count(
                &self.ctx.config(),
                Protocol::Pgsql,
                &self.origin,
                Some(self.hostgroup),
                (&statement, statement.workload),
                first.started,
                rows,
            );
        }
    }
}

/// Whether a statement may set `standard_conforming_strings` or `client_encoding`.
fn may_change_mode(statement: &KnownStatement) -> bool {
    statement.changes.iter().any(|change| match change {
        SessionChange::Set(name, _)
        | SessionChange::Reset(name)
        | SessionChange::Unread(name)
        | SessionChange::Local(name) => {
            ["", "standard_conforming_strings", "client_encoding"].contains(&name.as_str())
        }
        SessionChange::Deallocate(_) => false,
        _ => true,
    })
}

/// The part of a name that a server compares.
fn key(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_LENGTH)]
}

fn note(names: &mut Names, name: &[u8], statement: Option<Rc<KnownStatement>>) {
    names.remove(key(name));
    if names.len() >= MAX_NAMES {
        names.clear();
    }
    names.extend(statement.map(|statement| (key(name).into(), statement)));
}

/// The number of changed rows in a command tag.
fn affected(body: &[u8]) -> u64 {
    let text = std::str::from_utf8(body).unwrap_or_default();
    let mut words = text.trim_end_matches('\0').split(' ');
    let writes = matches!(words.next(), Some("INSERT" | "UPDATE" | "DELETE" | "MERGE"));
    let count = words.next_back().filter(|_| writes);
    count
        .and_then(|count| count.parse::<u32>().ok())
        .map_or(0, u64::from)
}
