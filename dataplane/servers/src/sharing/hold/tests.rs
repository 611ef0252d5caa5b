//! The transitions of a hold's records, with real verdicts and connections that only note their end.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::CloseReason;
use quorumsql_wire::sql::{ScanOptions, StatementFacts, scan_mysql};

use super::records::{Aside, Connection, End, Records};
use crate::sharing::record::Record;
use crate::sharing::tests::{catalog, object};
use crate::sharing::{Databases, Key, View};

const CALL: &str = "CALL p()";
const READ: &str = "SELECT 1";
/// Bodies of the procedure `p`.
const HARMLESS: &str = "DO 1";
const LEAVES_STATE: &str = "HANDLER t OPEN";

#[derive(Default)]
struct Socket {
    has_waiter: Cell<bool>,
    is_lost: Cell<bool>,
    end: Cell<Option<End>>,
}

impl Connection for Rc<Socket> {
    fn has_waiter(&self) -> bool {
        self.has_waiter.get()
    }

    fn born(&self) -> u64 {
        0
    }

    fn must_close(aside: &mut Aside<Self>, _: &Record) -> Option<CloseReason> {
        (aside.connection.is_lost.get()).then_some(CloseReason::Lost)
    }

    fn end(self, end: End) {
        self.end.set(Some(end));
    }
}

fn scan(sql: &str) -> StatementFacts {
    let mut facts = StatementFacts::new();
    scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
    facts
}

/// A session in a database whose procedure `p` was harmless at the last verdict.
struct Session {
    view: View,
    records: Records<Rc<Socket>>,
}

impl Session {
    fn new() -> Self {
        let key = Key {
            protocol: Protocol::Mysql,
            hostgroup: HostgroupId(1),
            scope: "app".into(),
        };
        let mut session = Self {
            view: View::new(&Databases::default(), &key),
            records: Records::new(),
        };
        session.verdict(HARMLESS);
        let catalog = Arc::clone(&session.view.database.borrow().state.lock().catalog);
        session.view.catalog.replace(catalog);
        session
    }

    /// Runs `sql` on the connection in use, after DDL that needs another verdict.
    fn run(&mut self, sql: &str) {
        let database = Arc::clone(&self.view.database.borrow());
        let record = self.records.in_use(&self.view);
        record.ticket = database.state.lock().requests.issue(Instant::now());
        record.add("shop", &KnownStatement::new(scan(sql)), false);
    }

    /// Runs `sql` on a new connection, and sets that aside.
    fn run_and_release(&mut self, sql: &str, may_pin: bool) -> Rc<Socket> {
        self.run(sql);
        let socket = Rc::new(Socket::default());
        let aside = Aside {
            connection: Rc::clone(&socket),
            may_pin,
            shows_state: false,
        };
        let record = self.records.take_in_use().unwrap();
        self.records.set_aside(record, aside);
        self.records.resolve();
        socket
    }

    fn lose_connection(&mut self) {
        let record = self.records.take_in_use().unwrap();
        self.records.note_gone(record);
    }

    /// Serves all tickets with a catalog in which `p` has this `body`.
    fn verdict(&mut self, body: &str) {
        {
            let database = self.view.database.borrow();
            let state = &mut *database.state.lock();
            state.catalog = Arc::new(catalog(&[object("shop", "p", None, body)]));
            (state.requests).note_attempt(state.requests.issued, true, Instant::now());
        }
        self.records.resolve();
    }

    fn must_wait(&self) -> bool {
        self.records.awaited().is_some()
    }
}

#[test]
fn a_connection_stays_aside_until_a_harmless_verdict_shares_it() {
    let mut session = Session::new();
    let socket = session.run_and_release(CALL, true);
    assert_eq!(socket.end.get(), None);
    assert!(!session.must_wait() && !session.records.is_over());
    session.verdict(HARMLESS);
    assert_eq!(socket.end.get(), Some(End::Share));
    assert!(session.records.is_over());
}

#[test]
fn a_verdict_does_not_take_the_connection_from_a_session_that_may_ask_for_its_id() {
    let mut session = Session::new();
    let limit = std::time::Duration::from_secs(600);
    let keep = |record: &mut Record| record.keep_for(limit);
    assert!(!session.records.change_in_use(keep));
    session.run(CALL);
    assert!(session.records.change_in_use(keep));
    let socket = session.run_and_release(CALL, true);
    socket.has_waiter.set(true);
    session.verdict(HARMLESS);
    assert_eq!(socket.end.get(), None);
    assert!(!session.must_wait(), "the question would come too late");
    assert!(session.records.take_back(|_| true).is_some());
    let socket = session.run_and_release(CALL, true);
    session.verdict(HARMLESS);
    assert_eq!(socket.end.get(), Some(End::Share));
}

#[test]
fn code_that_is_removed_before_the_verdict_leads_to_a_check() {
    const WRITE: &str = "INSERT INTO t VALUES (1)";
    const REPORTS: &str = "BEGIN DECLARE a INT; SET a = 1; END";
    for case @ (sql, has_report, removals, body, expected) in [
        (WRITE, true, 1, HARMLESS, Some(true)),
        (WRITE, false, 1, HARMLESS, Some(false)),
        (CALL, true, 1, REPORTS, Some(false)),
        (WRITE, false, 0, HARMLESS, None),
        (READ, false, 1, HARMLESS, None),
    ] {
        let mut session = Session::new();
        session.run(sql);
        if has_report {
            (session.records.in_use(&session.view)).note_report(&scan(sql));
        }
        session.view.database.borrow().state.lock().removals += removals;
        let socket = session.run_and_release(READ, true);
        session.verdict(body);
        let found = session.records.take_suspected();
        assert_eq!(found.map(|(_, it)| it.is_incomplete), expected, "{case:?}");
        assert_eq!(socket.end.get(), expected.is_none().then_some(End::Share));
    }
}

#[test]
fn suspects_lead_to_the_sessions_check_or_on_a_reader_to_a_reset() {
    let mut session = Session::new();
    let of_writer = session.run_and_release(CALL, true);
    let of_reader = session.run_and_release(CALL, false);
    assert_eq!(session.records.that_may_pin().count(), 1);
    session.verdict(LEAVES_STATE);
    assert_eq!(of_reader.end.get(), Some(End::Clean));
    let (checked, finding) = session.records.take_suspected().unwrap();
    assert!(Rc::ptr_eq(&checked, &of_writer) && finding.code.may_leave_state());
    assert_eq!(of_writer.end.get(), None);
    assert!(session.records.is_over());
}

#[test]
fn a_connection_that_is_taken_back_keeps_its_record() {
    let mut session = Session::new();
    session.run_and_release(CALL, true);
    session.verdict(LEAVES_STATE);
    assert!(session.records.take_back(|_| false).is_none());
    assert!(session.records.take_back(|_| true).is_some());
    assert_eq!(session.records.suspected().count(), 0);
    session.run_and_release(READ, true);
    assert!(session.records.first_aside().is_some());
    session.verdict(LEAVES_STATE);
    assert_eq!(session.records.suspected().count(), 1);
}

#[test]
fn a_lost_write_waits_for_the_verdict_which_may_end_the_session() {
    for (body, has_lost_state) in [(HARMLESS, false), (LEAVES_STATE, true)] {
        let mut session = Session::new();
        session.run(READ);
        session.lose_connection();
        assert!(!session.must_wait());
        let socket = session.run_and_release(CALL, true);
        socket.is_lost.set(true);
        session.records.resolve();
        assert_eq!(socket.end.get(), Some(End::Close(CloseReason::Lost)));
        assert!(session.must_wait());
        session.verdict(body);
        assert!(!session.must_wait());
        assert_eq!(session.records.has_lost_state, has_lost_state);
        assert_eq!(session.records.is_over(), !has_lost_state);
    }
}

#[test]
fn a_cleaned_connection_is_gone_and_one_that_shows_state_is_never_shared() {
    let wanted =
        |_: &Record, aside: &Aside<Rc<Socket>>| aside.connection.has_waiter().then_some(());
    for shows_state in [false, true] {
        let mut session = Session::new();
        let socket = session.run_and_release(CALL, true);
        assert!(session.records.begin_cleaning(wanted).is_none());
        socket.has_waiter.set(true);
        let (mut aside, ()) = session.records.begin_cleaning(wanted).unwrap();
        assert!(session.must_wait() && session.records.take_back(|_| true).is_none());
        socket.has_waiter.set(false);
        aside.shows_state = shows_state;
        (session.records).end_cleaning(shows_state.then_some(aside), true);
        assert_eq!(session.must_wait(), !shows_state);
        session.verdict(HARMLESS);
        assert_eq!(socket.end.get(), shows_state.then_some(End::Clean));
        assert!(session.records.is_over());
    }
}
