//! A session's statements from their plan to their end, while a log needs that.
//!
//! ```text
//! plan ─► planned ─ start ─► open (in the order of their answers) ─ finish, fail ─► the logs
//!            └─ answered here, or refused ───────────────────────────────────────────┘
//! ```
//! MySQL has one statement open at a time. A PostgreSQL batch has many, and executes one planned
//! statement any number of times.

mod statement;
mod stopwatch;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use quorumsql_io::ticker::micros;
use quorumsql_types::{HostgroupId, ServerAddress};

use super::WorkerLogs;
use super::event::{EventError, EventKind};
use crate::stats::digests::RowCounts;
use statement::Execution;
use stopwatch::{Reading, Stopwatch};

pub use statement::{Client, Statement};
pub use stopwatch::Phase;

/// Statements in flight beyond which a session keeps shorter texts.
const LONG_PIPELINE: usize = 16;

/// A session's part in the logs. Without a trace, each call costs one branch.
pub struct SessionLog {
    /// When the client connected, of [`micros`].
    opened: u64,
    is_tracing: Cell<bool>,
    trace: RefCell<Option<Box<Trace>>>,
}

/// The statements of a session that is not idle.
pub struct Trace {
    logs: Rc<WorkerLogs>,
    watch: Stopwatch,
    planned: Option<Planned>,
    open: VecDeque<Execution>,
}

/// The statement that went through the pipeline last.
struct Planned {
    statement: Statement,
    /// When that was, until an execution has accounted for the wait.
    at: Option<Reading>,
    state: PlannedState,
}

#[derive(Clone, Copy)]
enum PlannedState {
    Waiting,
    /// No server gets it. An error may still follow.
    Answered(RowCounts),
    /// It is open, or logged.
    Taken,
}

impl SessionLog {
    pub fn new() -> Self {
        Self {
            opened: micros(),
            is_tracing: Cell::new(false),
            trace: RefCell::default(),
        }
    }

    #[inline]
    pub fn is_tracing(&self) -> bool {
        self.is_tracing.get()
    }

    /// Works on the trace, if there is one.
    #[inline]
    pub fn with(&self, work: impl FnOnce(&mut Trace)) {
        if self.is_tracing() {
            self.with_trace(work);
        }
    }

    #[cold]
    #[inline(never)]
    fn with_trace(&self, work: impl FnOnce(&mut Trace)) {
        if let Some(trace) = &mut *self.trace.borrow_mut() {
            work(trace);
        }
    }

    /// From now on the session's time goes to `phase`.
    #[inline]
    pub fn enter(&self, phase: Phase) {
        self.with(|trace| trace.watch.enter(phase));
    }

    /// The client has not taken all that was sent to it, or now has.
    #[inline]
    pub fn note_client(&self, is_slow: bool) {
        self.with(|trace| trace.watch.note_client(is_slow));
    }

    /// A statement has gone through the pipeline.
    pub fn plan(&self, logs: &Rc<WorkerLogs>, mut statement: Statement) {
        self.is_tracing.set(true);
        let mut trace = self.trace.borrow_mut();
        let trace = trace.get_or_insert_with(|| {
            Box::new(Trace {
                logs: Rc::clone(logs),
                watch: Stopwatch::start(),
                planned: None,
                open: VecDeque::new(),
            })
        });
        trace.log_answered();
        if trace.open.is_empty() {
            trace.watch.enter(Phase::Queue);
        } else if trace.open.len() > LONG_PIPELINE {
            statement.shorten();
        }
        trace.planned = Some(Planned {
            statement,
            at: Some(trace.watch.read()),
            state: PlannedState::Waiting,
        });
    }

    /// The session ends: its open statements are logged with `error`. Returns its age in microseconds.
    pub fn close(&self, error: impl FnOnce() -> EventError) -> u64 {
        self.with(|trace| trace.lose(&error()));
        self.rest();
        micros().saturating_sub(self.opened)
    }

    /// The session is idle: what is left is logged, and the trace ends.
    #[cold]
    pub fn rest(&self) {
        self.is_tracing.set(false);
        if let Some(mut trace) = self.trace.take() {
            trace.log_answered();
            while !trace.open.is_empty() {
                trace.finish();
            }
        }
    }
}

impl Trace {
    /// The planned statement, to be sent in this way.
    pub fn planned(&self, kind: EventKind) -> Option<Statement> {
        Some(self.planned.as_ref()?.statement.sent_as(kind))
    }

    /// Opens an execution of `statement`.
    pub fn start(&mut self, statement: Statement) {
        let planned = self.planned.as_mut();
        let at = planned.and_then(|planned| {
            planned.state = PlannedState::Taken;
            planned.at
        });
        let began = at.unwrap_or_else(|| self.watch.read());
        self.open.push_back(Execution::new(statement, began));
    }

    /// Opens an execution of the planned statement; `false` = there is none.
    pub fn start_planned(&mut self, kind: EventKind) -> bool {
        let statement = self.planned(kind);
        statement.map(|statement| self.start(statement)).is_some()
    }

    /// The newest execution has gone to this server.
    pub fn sent_to(&mut self, hostgroup: HostgroupId, server: &ServerAddress) {
        self.watch.enter(Phase::Server);
        if let Some(newest) = self.open.back_mut() {
            newest.server = Some((hostgroup, server.to_string()));
        }
    }

    /// The execution whose answer comes next.
    pub fn oldest(&mut self) -> Option<&mut Execution> {
        self.open.front_mut()
    }

    /// Adds to the rows of the oldest execution.
    pub fn add_rows(&mut self, rows: RowCounts) {
        if let Some(oldest) = self.oldest() {
            oldest.add_rows(rows);
        }
    }

    /// The oldest execution is answered. It is logged when its session is done with it.
    pub fn stop(&mut self, rows: RowCounts) {
        let now = self.watch.read();
        if let Some(oldest) = self.oldest() {
            oldest.add_rows(rows);
            oldest.ended = Some(now);
        }
    }

    /// Logs the oldest execution.
    pub fn finish(&mut self) {
        let Some(oldest) = self.open.pop_front() else {
            return;
        };
        // A server answers a Parse together with the Execute behind it, which has all that time.
        let is_prepare = oldest.kind() == EventKind::Prepare;
        let may_be_slow = !is_prepare || self.open.is_empty();
        if !is_prepare {
            self.forget_wait();
        }
        oldest.log(&self.logs, self.watch.read(), may_be_slow);
    }

    /// The session waits for its client; that time is no statement's.
    pub fn forget_wait(&mut self) {
        if let Some(planned) = &mut self.planned {
            planned.at = None;
        }
    }

    /// The server has answered with an error, and skips the executions behind the oldest.
    pub fn fail(&mut self, error: EventError) {
        self.open.truncate(1);
        if let Some(oldest) = self.oldest() {
            oldest.error = Some(error);
        }
        self.finish();
    }

    /// The open executions do not run, or will be sent again.
    pub fn take_back(&mut self, runs_again: bool) {
        self.open.clear();
        if let Some(planned) = self.planned.as_mut().filter(|_| runs_again) {
            planned.state = PlannedState::Waiting;
        }
    }

    /// Nobody will learn how the statements end that have not ended yet.
    pub fn lose(&mut self, error: &EventError) {
        while let Some(oldest) = self.oldest() {
            if oldest.ended.is_none() {
                oldest.error.get_or_insert_with(|| error.clone());
            }
            self.finish();
        }
        let planned = self.planned.as_ref();
        if planned.is_some_and(|planned| matches!(planned.state, PlannedState::Waiting)) {
            self.refuse(None, error.clone());
        }
    }

    /// The session answers the planned statement itself.
    pub fn answer(&mut self, rows: RowCounts) {
        self.log_answered();
        if let Some(planned) = &mut self.planned {
            planned.state = PlannedState::Answered(rows);
        }
    }

    /// The planned statement gets an error in place of a server, unless it has had its execution.
    pub fn refuse(&mut self, kind: Option<EventKind>, error: EventError) {
        self.log_unsent(kind, |execution| execution.error = Some(error));
    }

    /// Logs the planned statement if the session has answered it.
    pub fn log_answered(&mut self) {
        let state = self.planned.as_ref().map(|planned| planned.state);
        if let Some(PlannedState::Answered(rows)) = state {
            self.log_unsent(None, |execution| execution.add_rows(rows));
        }
    }

    fn log_unsent(&mut self, kind: Option<EventKind>, note: impl FnOnce(&mut Execution)) {
        let Some(planned) = &mut self.planned else {
            return;
        };
        if let PlannedState::Taken = std::mem::replace(&mut planned.state, PlannedState::Taken) {
            return;
        }
        let statement = &planned.statement;
        let statement = kind.map_or_else(|| statement.clone(), |kind| statement.sent_as(kind));
        let now = self.watch.read();
        let mut execution = Execution::new(statement, planned.at.take().unwrap_or(now));
        note(&mut execution);
        execution.log(&self.logs, now, true);
    }
}
