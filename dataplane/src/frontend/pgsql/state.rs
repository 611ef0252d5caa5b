//! The state that a server would keep for the client.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_config::workload::Class;
use quorumsql_observe::logs::Statement;
use quorumsql_observe::mirror::Capture;
use quorumsql_servers::backend::pgsql::names::SettingNames;
use quorumsql_servers::backend::pgsql::prepared::{Names, PreparedStatement, StatementText};
use quorumsql_servers::backend::pgsql::settings::{APPLICATION_NAME, Settings};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::frontend::Bind;
use quorumsql_wire::sql::SessionChange;

use super::acquire::sequences::Sequences;
use super::attached::AttachedServer;
use super::observe::log::log_bind;
use super::request::Request;
use super::worker::PgsqlWorker;
use crate::worker::WorkerContext;
use crate::worker::session::SessionEntry;

/// The most prepared statements of one client.
const PER_CLIENT_LIMIT: usize = 10_000;

/// The most memory of one client's named statements, unless `max_allowed_packet` is larger. Its
/// portals may take as much again.
const MEMORY_LIMIT: usize = 64 << 20;

/// A statement of this size is accepted without adding up the others. At the most, such statements
/// take half the limit.
const SMALL_STATEMENT: usize = MEMORY_LIMIT / 2 / PER_CLIENT_LIMIT;

/// The most portals that a session tracks at a time.
const PORTALS: usize = 64;

/// The state that a server would keep for the client. It follows the session from connection to
/// connection.
#[derive(Default)]
pub(crate) struct SessionState {
    /// The start-up parameters, with every later change.
    pub(crate) settings: Settings,
    /// The `application_name` that was last reported to the client.
    told_name: Box<[u8]>,
    /// The custom settings that the session has certainly defined. Each connection that the session
    /// uses must define them too.
    pub(crate) made_names: SettingNames,
    pub(crate) statements: Names,
    pub(crate) sequences: Sequences,
    pub(crate) flags: StartFlags,
    pub(crate) portals: Portals,
}

impl SessionState {
    /// The state of a client that has just logged in with the parameters `start`.
    pub(crate) fn new(session: u32, start: &Settings) -> Self {
        let name = start.get(APPLICATION_NAME).unwrap_or_default();
        Self {
            settings: start.clone(),
            told_name: name.as_bytes().into(),
            sequences: Sequences::of(session),
            ..Self::default()
        }
    }

    /// Notes a reported `application_name`, and returns whether the client must be told.
    pub(crate) fn tell_name(&mut self, name: &[u8]) -> bool {
        let is_new = *self.told_name != *name;
        if is_new {
            self.told_name = name.into();
        }
        is_new
    }

    /// The statement that `name` will denote once `server` has answered all messages sent so far.
    #[inline]
    pub(crate) fn statement<'a>(
        &'a self,
        server: Option<&'a AttachedServer>,
        name: &[u8],
    ) -> Option<&'a PreparedStatement> {
        match server {
            Some(server) => server.conn.due.resolve(&self.statements, name),
            None => self.statements.get(name),
        }
    }

    /// Whether the session has room for another statement. The unnamed statement always has room,
    /// because it replaces the previous one.
    pub(crate) fn has_room_for(
        &self,
        name: &[u8],
        text: &StatementText,
        config: &Snapshot,
    ) -> bool {
        if name.is_empty() {
            return true;
        }
        let kept = || {
            let named = self.statements.iter().filter(|(name, _)| !name.is_empty());
            (named.map(|(name, statement)| name.len() + statement.memory())).sum::<usize>()
        };
        let is_small =
            name.len() + text.memory() + self.settings.parameters().bytes() <= SMALL_STATEMENT;
        let limit = MEMORY_LIMIT.max(config.pgsql.variables.max_allowed_packet as usize);
        // Only the new statement's own bytes count, so that the largest message fits a new session.
        self.statements.len() < PER_CLIENT_LIMIT
            && (is_small || name.len() + text.bytes() + kept() <= limit)
    }

    /// Takes the state off its worker. The returned function attaches it to another worker.
    pub(crate) fn detach(self) -> impl FnOnce(&WorkerContext, &PgsqlWorker) -> Self + Send {
        let Self {
            settings,
            told_name,
            made_names,
            statements,
            sequences,
            flags,
            portals: _,
        } = self;
        let statements: Vec<_> = (statements.into_iter())
            .map(|(name, statement)| (name, statement.detach()))
            .collect();
        move |ctx, worker| {
            let parameters = &mut *worker.parameters.borrow_mut();
            let registry = &mut *worker.registry.borrow_mut();
            let scan = |scan, sql: &[u8]| ctx.attach_scan(Protocol::Pgsql, scan, sql);
            let attach = |(name, statement)| (name, registry.attach(statement, parameters, scan));
            let statements = statements.into_iter().map(attach).collect();
            Self {
                settings: settings.shared(parameters),
                told_name,
                made_names,
                statements,
                sequences,
                flags,
                portals: Portals::default(),
            }
        }
    }
}

/// The flag at which rule evaluation starts, as set by `next_query_flagIN`. All statements of a
/// request start at the same flag.
#[derive(Clone, Copy, Default)]
pub(crate) struct StartFlags {
    current: u32,
    /// The flag for the next request. A request that only prepares statements leaves it unchanged.
    next: u32,
}

impl StartFlags {
    #[inline]
    pub(crate) fn current(self) -> u32 {
        self.current
    }

    #[inline]
    pub(crate) fn begin_request(&mut self) {
        self.current = self.next;
    }

    #[inline]
    pub(crate) fn set_next(&mut self, flag: u32) {
        self.next = flag;
    }

    /// Lets a request that is planned again start at the same flag.
    pub(crate) fn rewind(&mut self) {
        self.next = self.current;
    }
}

/// The portals of the open transaction. The next transaction reuses the list's memory.
#[derive(Default)]
pub(crate) struct Portals(Vec<Portal>);

/// A statement that is bound to a portal.
pub(crate) struct Portal {
    pub(crate) name: Box<[u8]>,
    pub(crate) text: Rc<StatementText>,
    /// The statement's changes to the session, with the bound values.
    pub(crate) changes: Option<Vec<SessionChange>>,
    /// `multiplex` of the statement's rules.
    pub(crate) multiplex: Option<Multiplex>,
    pub(crate) timeout: Option<u32>,
    pub(crate) workload: Class,
    /// The statement as the logs get it.
    pub(crate) logged: Option<Box<Statement>>,
    /// The capture for the statement's mirror copy, until the portal is executed.
    pub(crate) mirrored: Cell<Option<Box<Capture>>>,
}

impl Portal {
    /// A portal keeps its text even after the statement is closed or replaced.
    fn memory(&self) -> usize {
        let changes = self.changes.iter().flatten().map(SessionChange::bytes);
        self.name.len() + self.text.memory() + changes.sum::<usize>()
    }
}

impl Deref for Portals {
    type Target = [Portal];

    #[inline]
    fn deref(&self) -> &[Portal] {
        &self.0
    }
}

impl Portals {
    #[inline]
    pub(crate) fn named(&self, name: &[u8]) -> Option<&Portal> {
        self.0.iter().find(|portal| *portal.name == *name)
    }

    #[inline]
    pub(crate) fn close(&mut self, name: &[u8]) {
        self.0.retain(|portal| *portal.name != *name);
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Notes the portal of a Bind, under the rules of the request's latest statement.
    pub(crate) fn bind(
        &mut self,
        request: &Request,
        pins: &mut PinSet,
        entry: &SessionEntry,
        text: Option<Rc<StatementText>>,
        bind: &Bind<'_>,
    ) {
        self.close(bind.portal);
        let logged = log_bind(&entry.log, bind);
        let Some(text) = text else {
            return;
        };
        let kept = self.0.iter().map(Portal::memory).sum::<usize>();
        if self.0.len() >= PORTALS || kept > MEMORY_LIMIT {
            // The effects of an untracked portal are unknown.
            return pins.add(Pin::Routine);
        }
        let changes = text
            .scanned
            .changes
            .iter()
            .any(SessionChange::is_bound)
            .then(|| {
                let values = bind
                    .arguments()
                    .map(|arguments| arguments.values)
                    .unwrap_or_default();
                text.scanned
                    .changes
                    .iter()
                    .map(|change| change.bind(&values))
                    .collect()
            });
        self.0.push(Portal {
            name: bind.portal.into(),
            text,
            changes,
            multiplex: request.multiplex,
            timeout: request.attempts.timeout(),
            workload: request.admission.class(),
            logged,
            mirrored: Cell::default(),
        });
    }
}
