//! The statements that have run on one connection without a verdict.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::{CodeEffects, Effects, StatementClass, StatementFacts};

use super::accounts::Failure;
use super::catalog::{Catalog, MissingName};
use super::database::Database;
use super::mysql::ddl::only_defines;
use super::requests::MAX_WAIT;
use super::state::{MAX_AGE, State};
use super::{Catalogs, View};

/// The logins that cost a server about as much as a read of its catalog.
const LOGINS_PER_READ: u32 = 10;
/// The most different statements of a record. A connection with more is closed.
const MAX_STATEMENTS: usize = 256;

struct Recorded {
    /// MySQL: the schema in which the statement has run.
    schema: Box<str>,
    statement: Rc<KnownStatement>,
    /// MySQL: the server has answered that a routine does not exist.
    is_refused: bool,
}

/// A MySQL statement whose verdict has turned out to be outdated.
pub struct Answered<'a> {
    /// The schema in which the statement has run.
    pub schema: &'a str,
    /// `None` if the statement has pinned its session already.
    pub statement: Option<&'a Rc<KnownStatement>>,
    /// The server has not found a routine. The call then pins nobody if the verdict lacks it too.
    pub is_refused: bool,
    /// The server has reported a change of the session that neither the text nor known code explains.
    pub is_reported: bool,
    /// The catalog of a provisional verdict. Its view may have got a newer one while the statement
    /// waited or ran, whose findings the session has not followed.
    pub judged_by: Option<&'a Arc<Catalog>>,
}

pub(super) struct Record {
    pub(super) database: Arc<Database>,
    /// The catalog whose findings the session has followed.
    catalog: Arc<Catalog>,
    /// The tickets of the reads that the first and the last statement need.
    first_ticket: u64,
    pub(super) ticket: u64,
    statements: Vec<Recorded>,
    began: Instant,
    pub(super) has_call: bool,
    pub(super) has_write: bool,
    /// The digests of the statements that are [`Answered::is_reported`].
    reported: Vec<u64>,
    /// The first statement that may have run unread code, with [`State::removals`] at that time.
    first_run: Option<(Rc<KnownStatement>, u64)>,
    /// Until then the session may ask for its last id, so no verdict takes the connection away.
    pub(super) kept_until: Option<Instant>,
}

/// The verdict on a [`Record`].
pub(super) enum Outcome {
    Clean,
    /// The session needs nothing on the connection, but no other client may get it.
    Unclean,
    /// The statements pin the session, or the server must be asked what they have left.
    Found(Finding),
}

/// The effects of statements that have run before their verdict.
pub struct Finding {
    /// The effects that the session has not followed yet; perhaps none, after code was removed.
    pub code: CodeEffects,
    /// Removed code may have left more, so the server must be asked as after dynamic SQL.
    pub is_incomplete: bool,
    /// The statement to which a pin is attributed.
    pub statement: Rc<KnownStatement>,
}

impl Record {
    pub(super) fn new(view: &View) -> Self {
        Self {
            database: Arc::clone(&view.database.borrow()),
            catalog: Arc::clone(&view.catalog.borrow()),
            first_ticket: 0,
            ticket: 0,
            statements: Vec::new(),
            began: Instant::now(),
            has_call: false,
            has_write: false,
            reported: Vec::new(),
            first_run: None,
            kept_until: None,
        }
    }

    /// Notes the catalog by which the next statement was judged, if that is the record's first.
    pub(super) fn begin_with(&mut self, catalog: &Arc<Catalog>) {
        if self.statements.is_empty() {
            self.catalog = Arc::clone(catalog);
        }
    }

    pub(super) fn is_of(&self, view: &View) -> bool {
        Arc::ptr_eq(&self.database, &view.database.borrow())
    }

    /// See [`Hold::record`](super::Hold::record). Each statement comes with whether it was refused.
    pub(super) fn extend<'s>(
        &mut self,
        catalogs: &Rc<Catalogs>,
        view: &View,
        schema: &str,
        statements: impl IntoIterator<Item = (&'s Rc<KnownStatement>, bool)>,
        has_ddl: bool,
    ) {
        let ticket_for =
            |schema: &str, facts: &StatementFacts| view.ticket_for(catalogs, schema, facts);
        // A MySQL user's catalog has given way to that of all users, or the reverse.
        if !self.is_of(view) {
            self.database = Arc::clone(&view.database.borrow());
            let tickets = (self.statements.iter()).map(|it| ticket_for(&it.schema, &it.statement));
            self.ticket = tickets.max().unwrap_or(0);
        }
        self.ticket = self.ticket.max(self.database.note_held(has_ddl));
        for (statement, is_refused) in statements {
            let ticket = ticket_for(schema, statement);
            // The read must see the code that has run, before further DDL replaces it.
            if ticket > 0 && !statement.has_ddl {
                self.database.state.lock().last_ddl = None;
            }
            self.ticket = self.ticket.max(ticket);
            self.add(schema, statement, is_refused);
        }
        if self.first_ticket == 0 {
            self.first_ticket = self.ticket;
        }
    }

    pub(super) fn note_report(&mut self, statement: &StatementFacts) {
        if self.reported.len() < MAX_STATEMENTS && !self.reported.contains(&statement.digest) {
            self.reported.push(statement.digest);
        }
    }

    /// Has the verdict count as overtaken, whatever DDL follows.
    pub(super) fn return_to_session(&mut self) {
        self.first_run.get_or_insert_default().1 = u64::MAX;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.ticket = self.ticket.max(other.ticket);
        self.first_run = self.first_run.take().or_else(|| other.first_run.clone());
        for recorded in &other.statements {
            self.add(&recorded.schema, &recorded.statement, recorded.is_refused);
        }
    }

    /// PostgreSQL: whether a reset removes all that the statements can have left. It misses the
    /// variables of libraries, and a catalog that was never read may have any library.
    pub(super) fn is_cleaned_by_reset(&self) -> bool {
        self.catalog.is_read() && !self.catalog.may_hide_state()
    }

    /// Whether the connection of a client that has left goes without a verdict.
    pub(super) fn forgoes_verdict(&self, state: &mut State) -> bool {
        // Such a client is worth no read, unless many have left.
        if state.is_put_off(Instant::now()) {
            state.forgone += 1;
            if state.forgone >= LOGINS_PER_READ {
                self.database.need(state, self.ticket);
            }
            return true;
        }
        // A command that drops, renames or copies the database may be waiting for the connection. It
        // also holds up the reader's login, and fails after five seconds.
        self.database.key.protocol == Protocol::Pgsql
            && (state.vacated >= Some(self.began) || self.began.elapsed() >= MAX_WAIT)
    }

    pub(super) fn keep_for(&mut self, limit: Duration) {
        self.kept_until = Some(Instant::now() + limit);
    }

    pub(super) fn is_kept(&self) -> bool {
        self.kept_until.is_some_and(|end| Instant::now() < end)
    }

    /// Whether the session has gone on under a newer doubt than that of its first statement.
    pub(super) fn spans_reads(&self) -> bool {
        self.first_ticket < self.ticket
    }

    pub(super) fn has_outlasted_verdict(&self) -> bool {
        self.first_ticket <= self.database.state.lock().requests.cleared
    }

    /// Whether the connection must close without a verdict, because the verdict is late and the pool
    /// has given the connection up, or because it `is_in_the_way` of the reader's login.
    pub(super) fn must_give_way(&self, is_given_up: bool, is_in_the_way: bool) -> bool {
        let state = self.database.state.lock();
        let is_late =
            self.ticket > state.requests.cleared && state.requests.is_late(Instant::now());
        let is_server_full = matches!(state.problem, Some(Failure::Full(_)));
        is_late && (is_given_up || is_in_the_way && is_server_full)
    }

    pub(super) fn add(&mut self, schema: &str, statement: &Rc<KnownStatement>, is_refused: bool) {
        // DDL names the code that it defines without running it.
        if self.is_ddl(statement) && statement.calls.is_empty() && statement.suspects.is_empty() {
            return;
        }
        self.has_call |=
            statement.effects.contains(Effects::CALLS_UNKNOWN) || !statement.suspects.is_empty();
        self.has_write |= statement.writes || self.has_call;
        let is_lone_ddl = statement.class == StatementClass::Ddl && statement.statements == 1;
        let uses_table = statement.writes || statement.names_table;
        let may_run_code = self.has_call || uses_table && !is_lone_ddl;
        if may_run_code && self.first_run.is_none() {
            let state = self.database.state.lock();
            // PostgreSQL also records the statements that the doubt does not concern.
            let is_unread = self.ticket > state.requests.cleared
                || self.database.key.protocol == Protocol::Mysql;
            self.first_run = is_unread.then(|| (Rc::clone(statement), state.removals));
        }
        let is_same = |recorded: &Recorded| {
            let known = &recorded.statement;
            *recorded.schema == *schema
                && recorded.is_refused == is_refused
                && known.digest_text == statement.digest_text
                && known.names == statement.names
                && known.calls == statement.calls
                && known.suspects == statement.suspects
                && known.qualifiers == statement.qualifiers
        };
        if self.statements.len() < MAX_STATEMENTS && !self.statements.iter().any(is_same) {
            self.statements.push(Recorded {
                schema: schema.into(),
                statement: Rc::clone(statement),
                is_refused,
            });
        }
    }

    /// The verdict, if it has come, on a connection that was `born` in this generation.
    pub(super) fn verdict(&self, born: u64) -> Option<Outcome> {
        let state = self.database.state.lock();
        let catalog =
            &*(state.requests.cleared >= self.ticket).then(|| Arc::clone(&state.catalog))?;
        // A stricter verdict may concern a statement from before the record began.
        let is_too_old = born < state.connections.oldest;
        let overtaken = (self.first_run.as_ref()).filter(|(_, count)| *count != state.removals);
        drop(state);
        let is_first = self.catalog.is_never_read();
        // The record lacks what ran outside its statements, such as a login trigger.
        let mut is_clean =
            self.statements.len() < MAX_STATEMENTS && (!is_first || catalog.is_harmless());
        let mut found = CodeEffects::default();
        let mut cause = None;
        let protocol = self.database.key.protocol;
        // MySQL reports a new variable, and PostgreSQL does not.
        let mut may_have_unknown_state = protocol == Protocol::Pgsql;
        for recorded in &self.statements {
            let (schema, statement) = (&recorded.schema, &recorded.statement);
            if recorded.is_refused && catalog.lacks_all(protocol, schema, statement) {
                is_clean = false;
                continue;
            }
            let now = catalog.judge_whole(protocol, schema, statement, MissingName::Absent);
            let followed =
                (self.catalog).judge_whole(protocol, schema, statement, MissingName::Asked);
            let is_new = now.lifelong().is_some() || !now.suspects.are_within(&followed.suspects);
            may_have_unknown_state |=
                self.reported.contains(&statement.digest) && !now.causes_report;
            is_clean &= !is_new && followed.clone().with(&now) == followed;
            // DDL must not pin its author by the code that it defines.
            if is_new && (is_first || !self.is_ddl(statement)) {
                if now.risk() > found.risk() {
                    cause = Some(statement);
                }
                found = found.with(&now);
            }
        }
        // No read shows code that was removed before it, so the session must ask the server.
        if let Some((statement, _)) = overtaken {
            // MySQL: a routine that is being replaced looks unreadable until the next poll.
            if found.is_unreadable() && self.began.elapsed() < MAX_AGE {
                return None;
            }
            cause = cause.or(Some(statement));
        }
        Some(match cause {
            Some(statement) => Outcome::Found(Finding {
                code: found,
                is_incomplete: overtaken.is_some() && may_have_unknown_state,
                statement: Rc::clone(statement),
            }),
            None if is_clean && !is_too_old => Outcome::Clean,
            None => Outcome::Unclean,
        })
    }

    fn is_ddl(&self, facts: &StatementFacts) -> bool {
        match self.database.key.protocol {
            Protocol::Mysql => only_defines(facts),
            Protocol::Pgsql => facts.definition.is_some(),
        }
    }
}
