//! One execution of a read as a named statement, or the `EXPLAIN` that must come before the first.
//!
//! ```text
//! [SAVEPOINT] [Parse] [type check] Bind ─► path check [RELEASE] ─► Describe ─► Execute ─► Sync
//! └──────────────────── the attempt: hidden ──────────────────┘    └── the client's answer ──┘
//! ```
//! The queue has one entry for the attempt, followed by the entries of the client's own messages.
//! Those fit both the named form and the original, so an attempt that fails needs only the
//! original's bytes to be sent. The read has not begun to run by then. In a transaction, a
//! savepoint takes the failure back. An `EXPLAIN` always ends in that way.

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frame::HEADER_LENGTH;
use quorumsql_wire::pgsql::frontend::{self, Target};

use super::explanation::{self, Explanation, Proof};
use super::plans::Numbers;
use super::template::NO_VALUES;
use super::{Availability, FrequentRead};
use crate::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use crate::backend::pgsql::prepared::{ServerName, StatementMap, next_id};

/// Returns a row if a new table could hide one that a plan uses. The server would keep that plan.
///
/// The check may come after the Bind: a server analyzes a statement again whenever the schemas of
/// the path have changed (`RevalidateCachedQuery` in `plancache.c`). So the execution that first
/// meets a second schema is still right, and its plan is dropped afterwards.
const PATH_CHECK: &[u8] = b"SELECT WHERE (pg_catalog.current_schemas(false))[2] IS NOT NULL";
const SAVEPOINT: &[u8] = b"SAVEPOINT __qsql_plan";
const RELEASE: &[u8] = b"RELEASE __qsql_plan";
const UNDO: &[u8] = b"ROLLBACK TO __qsql_plan; RELEASE __qsql_plan";
/// Fails the transaction itself, which then releases its locks as it would without the savepoint.
const FAIL: &[u8] = b"ROLLBACK TO __qsql_plan; RELEASE __qsql_plan; EXECUTE __qsql_poison";
/// The portal of the node's own statements, while the unnamed one holds the read.
const OWN_PORTAL: &[u8] = b"__qsql_plan";
/// The most bytes of notices that are kept until the attempt has succeeded.
const MAX_NOTICES: usize = 64 * 1024;

/// A client's request, whose place an attempt takes.
#[derive(Debug)]
pub struct Replaced {
    /// The messages that run the read without a plan.
    pub messages: Vec<u8>,
    /// The request is part of a transaction block.
    pub is_in_transaction: bool,
}

/// The hidden start of a read.
#[derive(Debug)]
pub struct Attempt {
    hash: u64,
    replaced: Replaced,
    /// How many commands of the stage the server has still to answer.
    due: u8,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Binding {
        plan: PlanState,
        /// The original would send the notices again, so the client gets none before the attempt
        /// has succeeded.
        notices: Vec<u8>,
    },
    Explaining(Explanation),
    /// The original has been sent, behind what takes the attempt back.
    Undoing,
    /// The client gets this error once the transaction has failed.
    Failing(Vec<u8>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PlanState {
    New,
    Reused,
    /// The plan is right for this execution, but may not be for the next.
    Unfit,
}

/// What the server's messages have made of an attempt.
#[derive(Debug)]
pub enum AttemptOutcome {
    /// The server's next messages are the client's.
    Bound {
        /// The notices that the client gets first.
        notices: Vec<u8>,
        /// The hash of the read, if its plan has been dropped.
        unfit: Option<u64>,
    },
    /// The plan has been judged. The caller must now fall back, or fail the attempt.
    Explained {
        /// The hash of the read.
        hash: u64,
        /// `None` if the plan does not suit all values.
        proof: Option<Proof>,
    },
}

/// What a server's error means for an attempt.
#[derive(Debug)]
pub enum AttemptError {
    /// The read with this hash has failed. The caller must now fall back, or fail the attempt.
    Failed(u64),
    /// The attempt has ended, and the client gets this error of [`StatementMap::fail_attempt`].
    Deferred(Vec<u8>),
    /// The attempt could not be taken back, and the original is on its way.
    Unrecoverable,
}

impl Attempt {
    /// Whether the read itself follows, unless the attempt fails.
    pub(in crate::backend::pgsql) fn is_binding(&self) -> bool {
        matches!(self.stage, Stage::Binding { .. })
    }
}

impl Replaced {
    fn is_query(&self) -> bool {
        self.messages.first() == Some(&b'Q')
    }
}

/// Runs the prepared `statement`. In a transaction, its portal would outlast the Sync.
fn run_own(out: &mut Vec<u8>, statement: &[u8], is_in_transaction: bool) {
    frontend::bind(out, OWN_PORTAL, statement, NO_VALUES);
    frontend::execute(out, OWN_PORTAL, 0);
    if is_in_transaction {
        frontend::close(out, Target::Portal, OWN_PORTAL);
    }
}

/// Runs a command on the savepoint. It is parsed each time: if a prepared one had been deallocated,
/// its error would fail the client's transaction.
fn run_on_savepoint(out: &mut Vec<u8>, command: &[u8]) {
    frontend::parse(out, b"", command, b"");
    run_own(out, b"", true);
}

impl StatementMap<'_> {
    /// Whether the connection has a plan for `read`, or room for one.
    #[inline]
    pub fn find_plan(&self, read: &FrequentRead<'_>, now: u64) -> Availability {
        self.held.plans.find(read, now)
    }

    /// Sends `read` as a named statement. The caller then queues the responses to the `replaced`
    /// request. [`Self::find_plan`] must not have found the connection occupied.
    pub fn attempt(
        &mut self,
        out: &mut Vec<u8>,
        read: &FrequentRead<'_>,
        now: u64,
        replaced: Replaced,
    ) {
        let is_in_transaction = replaced.is_in_transaction;
        out.reserve(256);
        if is_in_transaction {
            run_on_savepoint(out, SAVEPOINT);
        }
        let (numbers, plan) = match self.held.plans.find(read, now) {
            Availability::Planned(numbers) => (numbers, PlanState::Reused),
            _ => (self.add_plan(out, read, now), PlanState::New),
        };
        if let Some(check) = numbers.type_check {
            frontend::describe(out, Target::Statement, &ServerName::of(check));
        }
        let name = ServerName::of(numbers.read);
        frontend::bind(out, b"", &name, &read.template.arguments);
        let path_check = *self.held.plans.path_check.get_or_insert_with(|| {
            let number = next_id();
            frontend::parse(out, &ServerName::of(number), PATH_CHECK, b"");
            number
        });
        run_own(out, &ServerName::of(path_check), is_in_transaction);
        if is_in_transaction {
            run_on_savepoint(out, RELEASE);
        }
        frontend::describe(out, Target::Portal, b"");
        frontend::execute(out, b"", 0);
        // A Query leaves no portal, which would hold its snapshot and keep DDL from its tables.
        if is_in_transaction && replaced.is_query() {
            frontend::close(out, Target::Portal, b"");
        }
        frontend::sync(out);
        let notices = Vec::new();
        self.push_attempt(Attempt {
            hash: read.hash,
            replaced,
            due: 1 + 2 * u8::from(is_in_transaction),
            stage: Stage::Binding { plan, notices },
        });
    }

    /// Parses the statements of a new plan. They count as held at once: a failure retires them, and
    /// closing a name that does not exist is no error.
    fn add_plan(&mut self, out: &mut Vec<u8>, read: &FrequentRead<'_>, now: u64) -> Numbers {
        let mut parse = |sql: &[u8], types: &[u8]| {
            let number = next_id();
            frontend::parse(out, &ServerName::of(number), sql, types);
            number
        };
        let template = read.template;
        let numbers = Numbers {
            read: parse(&template.sql, &template.types),
            type_check: (template.type_check()).map(|sql| parse(sql.as_bytes(), b"")),
        };
        (self.held.plans).add(read, numbers, now, &mut self.held.retired);
        numbers
    }

    /// Asks for the plan of `read`. The caller then queues the responses to the `replaced` request.
    pub fn explain(&mut self, out: &mut Vec<u8>, read: &FrequentRead<'_>, replaced: Replaced) {
        if replaced.is_in_transaction {
            run_on_savepoint(out, SAVEPOINT);
        }
        // The statement keeps the plan that it was explained with, so it never runs.
        let number = next_id();
        self.held.retired.push(number);
        let name = ServerName::of(number);
        frontend::parse(out, &name, &read.template.sql, &read.template.types);
        let explanation = Explanation::request(out, read.template, &name);
        frontend::sync(out);
        self.push_attempt(Attempt {
            hash: read.hash,
            due: explanation::STATEMENTS + u8::from(replaced.is_in_transaction),
            replaced,
            stage: Stage::Explaining(explanation),
        });
    }

    fn push_attempt(&mut self, attempt: Attempt) {
        let attempt = OnSuccess::Attempt(Box::new(attempt));
        (self.due).push(PendingResponse::own(Expects::OwnCommands, attempt));
    }

    /// Takes a message of the attempt that is due next, other than an error. `whole` is the message,
    /// unless only its start has arrived.
    #[inline]
    pub fn on_attempt_message(
        &mut self,
        message: u8,
        whole: Option<&[u8]>,
    ) -> Option<AttemptOutcome> {
        let attempt = self.due.attempt_mut()?;
        let last = match (&mut attempt.stage, message) {
            (Stage::Binding { plan, notices }, tag::NOTICE | tag::DATA_ROW) => {
                *plan = PlanState::Unfit;
                if message == tag::NOTICE && notices.len() < MAX_NOTICES {
                    notices.extend_from_slice(whole.unwrap_or_default());
                }
                return None;
            }
            (Stage::Explaining(explanation), tag::NOTICE | tag::DATA_ROW) => {
                let row = whole.filter(|_| message == tag::DATA_ROW);
                explanation.add_row(row.map(|row| &row[HEADER_LENGTH..]));
                return None;
            }
            // In a transaction, each statement of the node ends with the Close of its portal.
            (Stage::Binding { .. }, _) if attempt.replaced.is_in_transaction => tag::CLOSE_COMPLETE,
            (Stage::Binding { .. } | Stage::Explaining(_), _) => tag::COMMAND_COMPLETE,
            (Stage::Undoing, _) => tag::READY,
            (Stage::Failing(_), _) => return None,
        };
        attempt.due -= u8::from(message == last);
        if attempt.due > 0 {
            return None;
        }
        if let Stage::Explaining(explanation) = &attempt.stage {
            let (hash, proof) = (attempt.hash, explanation.judge());
            return Some(AttemptOutcome::Explained { hash, proof });
        }
        let attempt = self.due.take_attempt()?;
        let Stage::Binding { plan, notices } = attempt.stage else {
            return None;
        };
        match plan {
            PlanState::New => {}
            PlanState::Reused => self.due.note_reused_plan(),
            PlanState::Unfit => (self.held.plans).remove(attempt.hash, &mut self.held.retired),
        }
        let unfit = (plan == PlanState::Unfit).then_some(attempt.hash);
        Some(AttemptOutcome::Bound { notices, unfit })
    }

    /// Takes an error while an attempt is due next.
    #[cold]
    pub fn on_attempt_error(&mut self) -> AttemptError {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        match &mut attempt.stage {
            Stage::Binding { .. } | Stage::Explaining(_) => {
                let (plans, retired) = (&mut self.held.plans, &mut self.held.retired);
                plans.remove(attempt.hash, retired);
                retired.extend(plans.path_check.take());
                AttemptError::Failed(attempt.hash)
            }
            Stage::Failing(error) => {
                let error = std::mem::take(error);
                self.due.take_attempt();
                AttemptError::Deferred(error)
            }
            Stage::Undoing => AttemptError::Unrecoverable,
        }
    }

    /// Takes back the attempt that has failed or been explained, and sends the original.
    #[cold]
    pub fn fall_back(&mut self, out: &mut Vec<u8>) {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        // The server skips the rest of the attempt, and answers its Sync.
        (attempt.stage, attempt.due) = (Stage::Undoing, 1);
        if attempt.replaced.is_in_transaction {
            frontend::query(out, UNDO);
            attempt.due += 1;
        }
        out.extend_from_slice(&attempt.replaced.messages);
    }

    /// Makes `error` the answer to the client's first message, after the attempt has failed or been
    /// explained. Returns the error if the client can get it at once.
    #[cold]
    pub fn fail_attempt(&mut self, out: &mut Vec<u8>, error: Vec<u8>) -> Option<Vec<u8>> {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        if attempt.replaced.is_in_transaction {
            frontend::query(out, FAIL);
            attempt.stage = Stage::Failing(error);
            return None;
        }
        self.due.take_attempt();
        Some(error)
    }

    /// After a bound attempt, completes the response to the client's Parse or Bind if that is due
    /// next. Appends the answer to `to_client`. The caller applies the response, and calls again.
    #[inline]
    pub fn answer_skipped(&mut self, to_client: &mut Vec<u8>) -> Option<PendingResponse> {
        let message = match self.due.head()?.expects {
            Expects::Parse => tag::PARSE_COMPLETE,
            Expects::Bind => {
                // The client has its unnamed statement now, but the server has not.
                self.held.unnamed = 0;
                tag::BIND_COMPLETE
            }
            _ => return None,
        };
        to_client.extend_from_slice(&[message, 0, 0, 0, 4]);
        self.due.take(message).ok()?
    }

    /// Queues the response to the Describe of an attempt's unnamed portal. The rows and the declared
    /// `types` are recorded as those of the client's unnamed statement, so that a later Bind can
    /// parse its text.
    #[inline]
    pub fn expect_rows_of_unnamed(&mut self, types: &[u8]) {
        self.due.push(PendingResponse {
            on_success: OnSuccess::Describe {
                name: Box::default(),
                types: types.into(),
            },
            ..PendingResponse::new(Expects::Describe)
        });
    }
}
