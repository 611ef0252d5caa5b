//! Sequence state (`currval`, `lastval`), which a server connection keeps from whoever used it
//! last. A session sees its own latest values there, or none.
//!
//! Each request that may take a number gives the connection and the session a new stamp. The two
//! are equal only on the connection that has the session's latest values. Any other connection gets
//! `DISCARD SEQUENCES` before a request that is not a plain read, and at the start of a
//! transaction: later, the discard could take the snapshot too early, or find the transaction
//! failed.
//!
//! The discard costs a statement, and wastes the numbers of a sequence with `CACHE` above 1. So it
//! waits for a request that needs it by the catalog ([`SequenceUse`]). Until then the connection is
//! [`MIXED`], so that a stale catalog can cause an error, but never show another client's number.

use std::cell::RefCell;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::SequenceUse;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::sql::{Effects, StatementClass};

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::changes::raises_isolation;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::deferred::DISCARD;
use crate::frontend::pgsql::plan::begin::plain_end;
use crate::frontend::pgsql::request::{Opening, Request, uses_sequences};
use crate::session::parts::last_id::{Question, WriteId, Writes};

/// The stamp of a connection that may have values of several sessions. It is foreign to all.
const MIXED: u64 = u64::MAX;

/// The writes in a row after which a session that keeps others waiting is not expected to ask any more.
const MAX_UNASKED: u8 = 20;

/// A server that reports this parameter knows `COMMIT AND CHAIN`.
const SINCE_VERSION_14: &str = "in_hot_standby";

/// A session's record of its sequence state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sequences {
    /// The session's last stamp: its id, and how often it may have taken a number.
    latest: u64,
    /// The session has asked for a last value. From then on it keeps its connection for some
    /// statements after each write.
    are_read: bool,
    /// The session has taken a number that it was not told, or may read one.
    are_wanted: bool,
    /// The session has asked since its last write that keeps the connection.
    is_answered: bool,
    /// Such writes outside a transaction, since a question was last asked or likely.
    unasked: u8,
    /// The number of further statements for which the session keeps that connection.
    pinned_for: u16,
    /// The session's last write outside a transaction that has not returned its numbers.
    last_write: Option<WriteId>,
    /// The same within a transaction, until another request follows that.
    last_of_transaction: Option<WriteId>,
}

impl Sequences {
    /// The state of a new session.
    pub(crate) fn of(session: u32) -> Self {
        Self {
            latest: u64::from(session) << 32,
            ..Self::default()
        }
    }

    /// Notes that no connection has the session's latest values any more.
    pub(crate) fn discard(&mut self) {
        self.latest += 1;
    }

    /// Whether a connection with this stamp has the session's latest values.
    pub(crate) fn are_at(self, stamp: u64) -> bool {
        stamp == self.latest
    }

    /// Whether a connection with this stamp has values that the session must not see.
    fn are_foreign(self, stamp: u64) -> bool {
        stamp != 0 && !self.are_at(stamp)
    }

    /// Notes that the session may take a number on a connection with this stamp.
    fn restamp(&mut self, stamp: &mut u64) {
        let is_mixed = self.are_foreign(*stamp);
        self.latest += 1;
        *stamp = if is_mixed { MIXED } else { self.latest };
    }

    /// Teaches the worker of a request that `reads` a last value, or is a `write` that hides its
    /// numbers, perhaps outside a transaction. Returns whether a question for those will come.
    fn learn(
        &mut self,
        writes: &mut Writes,
        reads: bool,
        write: Option<WriteId>,
        is_alone: bool,
    ) -> Question {
        // A question within the transaction finds its connection anyway.
        let committed = self.last_of_transaction.take_if(|_| reads || is_alone);
        if reads {
            let asked = [self.last_write.take(), committed.filter(|_| is_alone)];
            (asked.into_iter().flatten()).for_each(|write| writes.note_question(write));
        }
        if is_alone {
            self.last_write = write.or(self.last_write);
        } else {
            self.last_of_transaction = write.or(self.last_of_transaction);
        }
        write.map_or(Question::Unlikely, |write| writes.note_run(write))
    }

    /// Whether `request` may run beside foreign values.
    fn spares_discard(self, request: &Request) -> bool {
        request.verdict.sequences == SequenceUse::Ignores && !self.are_read
    }

    /// Whether `request` should have the session's own connection rather than one with this stamp.
    /// Unless values are at stake, a discard costs the server less than a process that has been idle.
    #[inline]
    pub(crate) fn prefers_own(
        self,
        stamp: u64,
        request: &Request,
        has_deferred_begin: bool,
    ) -> bool {
        self.are_wanted
            && self.are_foreign(stamp)
            && (has_deferred_begin || request.begins() || request.uses_sequences())
    }

    pub(crate) fn is_answered(self) -> bool {
        self.is_answered
    }

    /// Whether the numbers of the last writes may still be needed by the code of `request`, or later.
    pub(crate) fn expects_question(self, request: &Request) -> bool {
        let may_read = request.verdict.sequences == SequenceUse::MayRead;
        !self.is_answered && self.unasked > 0 && (self.unasked < MAX_UNASKED || may_read)
    }

    /// Discards the connection's values unless they are the session's latest. Returns whether it
    /// has sent the discard.
    pub(crate) fn discard_foreign(self, conn: &mut Connection, precedes_query: bool) -> bool {
        let discards = self.are_foreign(conn.state.sequences);
        if discards {
            conn.state.sequences = 0;
            // One message costs the server less than six. It closes the unnamed statement and portal,
            // but so does the client's own Query.
            if precedes_query {
                conn.send_question(OnSuccess::Nothing, DISCARD);
            } else {
                conn.send_own_statement(DISCARD);
            }
        }
        discards
    }

    /// Like [`Self::discard_foreign`], but the discard shares the ReadyForQuery of `request` if it can.
    fn discard_before(self, server: &mut AttachedServer, request: &Request) {
        let conn = &mut server.conn;
        if self.are_foreign(conn.state.sequences) && can_carry_discard(conn, request) {
            conn.state.sequences = 0;
            server.transaction.deferred.add_discard();
        } else {
            self.discard_foreign(conn, request.text.is_some());
        }
    }

    /// Prepares a transaction that has had only its BEGIN for a `first` statement that expects it
    /// to have no snapshot, such as SET TRANSACTION. The DISCARD takes one, so the transaction
    /// begins anew. Returns whether the statement must wait for that.
    #[inline]
    pub(crate) fn begin_anew(self, server: &mut AttachedServer, first: &Request) -> bool {
        let conn = &mut server.conn;
        let has_discarded = has_empty_transaction(conn, &server.request)
            && !first.takes_snapshot()
            && !can_discard_after(conn, first)
            && !first.only_ends()
            && !self.spares_discard(first)
            && self.discard_foreign(conn, first.text.is_some());
        let begins_anew = has_discarded && !server.transaction.deferred.has_unsent_begin();
        if begins_anew {
            conn.send_own_statement("COMMIT AND CHAIN");
        }
        begins_anew
    }

    /// Prepares the connection for a new request: discards foreign values if the request may see
    /// them, and stamps the connection if the request may take a number. `server` still has the
    /// previous request.
    pub(crate) fn begin_request(
        &mut self,
        server: &mut AttachedServer,
        config: &Snapshot,
        (writes, key): (&RefCell<Writes>, u64),
        request: &mut Request,
        has_deferred_begin: bool,
    ) {
        self.age_pin(&mut server.pins);
        let uses_sequences = request.uses_sequences();
        let is_empty = has_empty_transaction(&server.conn, &server.request);
        request.note_opening(&server.conn, is_empty);
        self.discard_if_needed(
            server,
            request,
            uses_sequences,
            is_empty,
            has_deferred_begin,
        );
        if !uses_sequences {
            return;
        }
        let reads = request.effects.contains(Effects::LAST_INSERT_ID);
        self.are_read |= reads;
        self.are_wanted |= !self.spares_discard(request) && (reads || request.may_hide_numbers());
        self.is_answered |= reads && !request.only_prepares();
        // A statement that reads a last value may also take a number, by a column's default.
        self.restamp(&mut server.conn.state.sequences);
        self.keep_for_question(server, config, (writes, key), request, has_deferred_begin);
    }

    /// Counts one statement against [`Pin::Sequence`], and removes the pin after the last.
    #[inline]
    fn age_pin(&mut self, pins: &mut PinSet) {
        if pins.has(Pin::Sequence) {
            self.pinned_for = self.pinned_for.saturating_sub(1);
            if self.pinned_for == 0 {
                pins.remove(Pin::Sequence);
            }
        }
    }

    /// Discards foreign values if `request` may see them, or if a later discard would come too late
    /// for its transaction. `is_empty` is true if the open transaction has had only BEGINs.
    #[inline(always)]
    fn discard_if_needed(
        self,
        server: &mut AttachedServer,
        request: &mut Request,
        uses_sequences: bool,
        is_empty: bool,
        has_deferred_begin: bool,
    ) {
        let conn = &server.conn;
        let is_first_work = is_empty && !request.only_ends() && !can_discard_after(conn, request);
        match conn.status {
            _ if self.spares_discard(request) => {}
            TransactionStatus::Idle if uses_sequences || request.begins() => {
                // The client before may still ask for its number, so an empty transaction leaves
                // it.
                let can_wait = !has_deferred_begin && can_discard_after(conn, request);
                if !can_wait {
                    self.discard_before(server, request);
                }
            }
            TransactionStatus::InTransaction if uses_sequences || is_first_work => {
                self.discard_before(server, request);
            }
            TransactionStatus::Failed
                if uses_sequences && self.are_foreign(conn.state.sequences) =>
            {
                request.fail_if_it_may_read();
            }
            _ => {}
        }
    }

    /// Keeps the connection for the session if a question for the numbers of `request`, such as
    /// `lastval()`, may follow: briefly by `awaits_question`, or for some statements by a pin.
    #[inline]
    fn keep_for_question(
        &mut self,
        server: &mut AttachedServer,
        config: &Snapshot,
        (writes, key): (&RefCell<Writes>, u64),
        request: &mut Request,
        has_deferred_begin: bool,
    ) {
        let conn = &server.conn;
        let reads = request.effects.contains(Effects::LAST_INSERT_ID);
        let delay = config
            .variables(Protocol::Pgsql)
            .auto_increment_delay_multiplex;
        let is_alone =
            conn.status == TransactionStatus::Idle && !request.begins() && !has_deferred_begin;
        let write = (request.verdict.texts().filter(|text| text.hides_ids).last())
            .filter(|_| !request.only_prepares() && !self.spares_discard(request))
            // A text's runs within transactions say nothing about its others.
            .map(|text| WriteId::of(if is_alone { key } else { !key }, text.digest));
        let is_repeated = write == self.last_write;
        let question = self.learn(&mut writes.borrow_mut(), reads, write, is_alone);
        let may_keep = delay > 0
            && self.are_at(conn.state.sequences)
            && request.multiplex != Some(Multiplex::AssumeStateless);
        // A driver may prepare the question in a request of its own.
        let is_question_due = question == Question::Possible || reads && request.only_prepares();
        request.awaits_question = may_keep && is_alone && is_question_due;
        let is_asked_for = self.are_read && !reads || question == Question::Likely;
        let is_named =
            request.effects.contains(Effects::NEXTVAL) && conn.status == TransactionStatus::Idle;
        if (is_asked_for || is_named) && may_keep {
            server.pins.add(Pin::Sequence);
            let is_new = self.is_answered || question == Question::Likely && !is_repeated;
            let before = if is_new { 0 } else { self.unasked };
            self.unasked = if is_alone {
                before.saturating_add(1)
            } else {
                0
            };
            self.is_answered = false;
            self.pinned_for = delay.try_into().unwrap_or(u16::MAX);
        }
    }

    /// Like [`Self::begin_request`], for a further statement of an open batch. That statement may
    /// have arrived after the batch was judged, or follow the ROLLBACK of a failed transaction.
    #[inline]
    pub(crate) fn continue_with_text(
        &mut self,
        conn: &mut Connection,
        batch: &mut Request,
        text: &Rc<KnownStatement>,
    ) {
        let is_prepared_for = || {
            conn.status != TransactionStatus::Failed
                && (batch.verdict.texts()).any(|known| Rc::ptr_eq(known, text))
        };
        if !self.are_at(conn.state.sequences)
            && uses_sequences(text.class, text.effects)
            && !is_prepared_for()
        {
            self.discard_in_batch(conn, batch);
        }
    }

    /// Like [`Self::begin_request`], for a Query that ends an open batch.
    #[cold]
    pub(crate) fn continue_with_query(
        &mut self,
        conn: &mut Connection,
        batch: &mut Request,
        query: &mut Request,
    ) {
        if !query.uses_sequences() {
            return;
        }
        let is_foreign = self.are_foreign(conn.state.sequences);
        if is_foreign && conn.status == TransactionStatus::Failed {
            self.restamp(&mut conn.state.sequences);
            query.fail_if_it_may_read();
        } else {
            self.discard_in_batch(conn, batch);
        }
    }

    /// Discards foreign values as a part of the client's batch. An earlier error makes the server
    /// skip the discard, together with the client's statements, so the connection stays [`MIXED`].
    #[cold]
    fn discard_in_batch(&mut self, conn: &mut Connection, batch: &mut Request) {
        self.restamp(&mut conn.state.sequences);
        if self.are_at(conn.state.sequences)
            || std::mem::replace(&mut batch.has_discarded_sequences, true)
        {
            return;
        }
        let name = conn.parse(0, DISCARD.as_bytes(), b"");
        conn.write(|out| {
            frontend::bind(out, &name, &name, &[0; 6]);
            frontend::execute(out, &name, 0);
            frontend::close(out, Target::Portal, &name);
        });
        for expects in [Expects::Bind, Expects::Execute, Expects::Close] {
            conn.due
                .push(PendingResponse::own(expects, OnSuccess::Nothing));
        }
    }
}

/// Whether the open transaction has had only BEGINs. A BEGIN within a transaction just gets a
/// warning, so the last request alone does not tell.
fn has_empty_transaction(conn: &Connection, last: &Request) -> bool {
    // Further statements may have joined the BEGIN's batch.
    let had_only_begins = last.opening == Opening::EmptyTransaction && last.only_begins();
    conn.status == TransactionStatus::InTransaction && had_only_begins
}

/// Whether the discard may run in the transaction of `request`. DDL and procedures may need a
/// transaction of their own, and PostgreSQL 18 would leave that of a lone Query open.
fn can_carry_discard(conn: &Connection, request: &Request) -> bool {
    let ends_after_query = || conn.state.major_version().is_some_and(|major| major < 18);
    let fits = match (conn.status, request.class) {
        (TransactionStatus::Idle, StatementClass::Write) => {
            request.text.is_none() || ends_after_query()
        }
        (TransactionStatus::InTransaction, class) => {
            matches!(
                class,
                StatementClass::Read | StatementClass::LockingRead | StatementClass::Write
            )
        }
        _ => false,
    };
    fits && conn.state.is_direct
}

/// Whether `request` is a BEGIN after which the discard can still run. dbt sends each BEGIN twice.
fn can_discard_after(conn: &Connection, request: &Request) -> bool {
    request.only_begins()
        && !request.text.as_deref().is_some_and(raises_isolation)
        && conn.state.reported(SINCE_VERSION_14).is_some()
}

impl Request {
    /// Notes whether a BEGIN leaves its transaction empty. `is_empty` is true if the open transaction
    /// has had only BEGINs.
    #[inline]
    fn note_opening(&mut self, conn: &Connection, is_empty: bool) {
        if self.begins() {
            let follows_nothing = is_empty || conn.status == TransactionStatus::Idle;
            self.opening = if self.only_begins() && follows_nothing {
                Opening::EmptyTransaction
            } else {
                Opening::Begin
            };
        }
    }

    fn only_begins(&self) -> bool {
        self.begins() && matches!(self.class, StatementClass::Transaction(_))
    }

    fn only_ends(&self) -> bool {
        self.text.as_deref().and_then(plain_end).is_some()
    }

    /// Whether the request or its stored code may take a number, or read a last value.
    #[inline]
    fn uses_sequences(&self) -> bool {
        !self.verdict.suspects.is_empty() || self.may_use_sequences()
    }

    /// Whether the client or stored code may ask later for a number that the request takes.
    fn may_hide_numbers(&self) -> bool {
        let verdict = &self.verdict;
        verdict.sequences == SequenceUse::MayBeAsked
            || verdict.may_read_last_id && !verdict.basis.is_provisional()
            || (verdict.texts()).any(|text| text.hides_ids || !text.calls.is_empty())
    }

    /// Makes a Query fail that might end a failed transaction and then read foreign values. No
    /// discard can run before such a Query. The server answers the substitute with 25P02.
    #[cold]
    fn fail_if_it_may_read(&mut self) {
        if self.text.is_some() && self.verdict.sequences == SequenceUse::MayRead {
            self.rewritten = Some(Rc::new(b"EXECUTE __qsql_poison".into()));
        }
    }

    fn takes_snapshot(&self) -> bool {
        use StatementClass::{Ddl, LockingRead, Read, Write};
        // LOCK has the class of DDL, and takes no snapshot.
        let defines =
            |text: &Rc<KnownStatement>| matches!(&*text.verb(), "CREATE" | "ALTER" | "DROP");
        matches!(self.class, Read | LockingRead | Write)
            || self.class == Ddl && self.verdict.texts().next().is_some_and(defines)
    }
}
