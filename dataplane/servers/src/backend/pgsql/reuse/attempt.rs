//! One execution of a read or write as a named statement, or the questions that must come before the first.
//!
//! ```text
//! new plan:  [SAVEPOINT] Parse ─► Bind ─► state of the tables [RELEASE] ─► Describe ─► Execute ─► Sync
//! reuse:     [SAVEPOINT] Bind ─► [type check] ─► check        [RELEASE] ─► Describe ─► Execute ─► Sync
//!            └─────────────────── the attempt: hidden ────────────────┘    └── the client's answer ──┘
//! proof:     [SAVEPOINT] Parse ─► tables ─► Sync, and then [Parse ─► EXPLAIN] ─► Sync
//! ```
//! The queue has one entry for the attempt, followed by the entries of the client's own messages.
//! Those fit both the named form and the original, so an attempt that fails needs only the
//! original's bytes to be sent. The read has not begun to run by then. In a transaction, a
//! savepoint takes the failure back. A proof always ends in that way.
//!
//! The read's own Parse or Bind comes first, because that message waits for the tables' locks. The
//! server then shows the wait with the read's text, and no table changes between the checks and the
//! execution. A savepoint that is released before the Execute takes no subtransaction id.
//!
//! The server refuses a value that does not fit its column when it plans the original, but with a
//! kept plan only when it writes a row. So after an `UPDATE` or `DELETE` of no row, the original is
//! parsed and bound, but not run, before the client gets the command's tag.

use quorumsql_wire::pgsql::backend::{decode_data_row, tag};
use quorumsql_wire::pgsql::frame::{self, HEADER_LENGTH};
use quorumsql_wire::pgsql::frontend::{self, Target};
use xxhash_rust::xxh3::xxh3_64;

use super::commands::{Commands, ends_command};
use super::explanation::Explanation;
use super::plans::Numbers;
use super::tables::{OUTDATED, STATES, StateHash, Tables};
use super::template::NO_VALUES;
use super::write::WriteKind;
use super::{Availability, FrequentRead, Obstacle, Occasion, Proof, Template, TemplateId};
use crate::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use crate::backend::pgsql::prepared::{ServerName, StatementMap};

// The commands on the savepoint are parsed each time: if a prepared one had been deallocated, its
// error would fail the client's transaction.
const SAVEPOINT: &[u8] = b"SAVEPOINT __qsql_plan";
const RELEASE: &[u8] = b"RELEASE __qsql_plan";
/// The server learns of other sessions' DDL and revokes whenever it parses a table's name. A Bind
/// makes it look only if the transaction does not have the table's lock yet (`LockRelationOid`).
const CATCH_UP: &[u8] = b"SELECT FROM pg_catalog.pg_am";
const UNDO: &[u8] = b"ROLLBACK TO __qsql_plan; RELEASE __qsql_plan";
/// Fails the transaction itself, which then releases its locks as it would without the savepoint.
const FAIL: &[u8] = b"ROLLBACK TO __qsql_plan; RELEASE __qsql_plan; EXECUTE __qsql_poison";
/// The most bytes of notices that are kept until the attempt has succeeded.
const MAX_NOTICES: usize = 64 * 1024;
/// The class of the SQLSTATEs for invalid values.
const DATA_EXCEPTION: &str = "22";
/// The start of the body of a DataRow: the number of its columns, and the length of the first.
const ROW_HEADER: usize = 2 + 4;

/// A client's request, whose place an attempt takes.
#[derive(Debug)]
pub struct Replaced {
    /// The messages that run the read without a plan.
    pub messages: Vec<u8>,
    /// What takes a failed attempt back.
    pub guard: Guard,
}

/// What takes a failed attempt back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    /// The request is in no transaction block, so its Sync rolls the attempt back.
    Sync,
    /// The attempt has a savepoint.
    Savepoint,
}

/// An `UPDATE` or `DELETE` that runs with a kept plan, and is verified if it finds no row.
#[derive(Debug)]
pub struct PlannedChange {
    /// The write's template.
    pub id: TemplateId,
    replaced: Replaced,
}

/// The hidden start of a read.
#[derive(Debug)]
pub struct Attempt {
    id: TemplateId,
    replaced: Replaced,
    /// How many of the messages that [`Stage::counts`] the server has still to send.
    due: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Binding(Binding),
    /// The first half of a proof, which reads the catalog.
    Inspecting(Box<Inquiry>),
    /// The second half, with the number of the statement that is explained.
    Explaining(Box<Inquiry>, Explanation, u64),
    /// The original has been sent, behind what takes the attempt back.
    Undoing,
    /// The client gets this error once the transaction has failed.
    Failing(Vec<u8>),
    /// A write has found no row, and its Sync is yet to be answered. Holds its CommandComplete.
    Ending(Vec<u8>),
    /// The original of that write is being bound.
    Verifying(Vec<u8>),
}

#[derive(Debug)]
struct Binding {
    numbers: Numbers,
    new: Option<NewPlan>,
    /// A hash of the time at which the server has analyzed the plan's statements.
    analyzed: u64,
    is_change: bool,
    /// The original would send the notices again, so the client gets none before the attempt has
    /// succeeded.
    notices: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
struct NewPlan {
    /// The state of the plan's tables by the proof, and by the server's rows so far.
    proved: StateHash,
    present: StateHash,
}

#[derive(Debug)]
struct Inquiry {
    template: Template<'static>,
    tables: Tables,
    has_notice: bool,
}

/// How a read runs after its attempt. The plan is right for this execution in each case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlanUse {
    /// The plan is new, and is kept.
    New,
    /// The plan is that of an earlier execution.
    Reused,
    /// The server has planned the read again, after a change that the proof may not cover.
    Replanned,
    /// The tables have changed since the proof, so the new plan is not kept.
    Unproved,
    /// The server has sent notices about the text, which a kept plan would not repeat.
    WithNotices,
}

/// What the server's messages have made of an attempt.
#[derive(Debug)]
pub enum AttemptOutcome {
    /// The server's next messages are the client's.
    Bound {
        /// The read's template.
        id: TemplateId,
        /// What has become of its plan.
        plan: PlanUse,
        /// The notices that the client gets first.
        notices: Vec<u8>,
        /// The caller must pass this to [`StatementMap::verify`] if no row is written.
        change: Option<Box<PlannedChange>>,
    },
    /// A write without a row has valid values. The client now gets this CommandComplete.
    Verified(Vec<u8>),
    /// The template has been judged. The caller must now fall back, or fail the attempt.
    Judged(TemplateId, Result<Proof, Obstacle>),
}

/// What a server's error means for an attempt.
#[derive(Debug)]
pub enum AttemptError {
    /// A plan that has worked before has failed, so its proof may be outdated. The caller must now
    /// fall back, or fail the attempt.
    Outdated(TemplateId),
    /// A proof or a new plan has failed. The caller must do the same.
    Failed(TemplateId),
    /// The attempt has ended, and the client gets this error of [`StatementMap::fail_attempt`].
    Deferred(Vec<u8>),
    /// The attempt has ended, and the error answers the client's Sync after a write.
    Own,
    /// The attempt has ended, and the error says nothing about the values of a write that is
    /// committed. The client gets this CommandComplete.
    Ignored(Vec<u8>),
    /// The attempt could not be taken back, and the original is on its way.
    Unrecoverable,
}

impl Attempt {
    /// Whether the read itself follows, unless the attempt fails.
    pub(in crate::backend::pgsql) fn is_binding(&self) -> bool {
        matches!(self.stage, Stage::Binding(_))
    }

    /// Begins the second half of a proof, unless the tables rule the plan out: to explain a read of
    /// many partitions would be dear, and would lock them all.
    #[cold]
    fn explain(&mut self, out: &mut Vec<u8>) -> Option<AttemptOutcome> {
        let Stage::Inspecting(inquiry) = std::mem::replace(&mut self.stage, Stage::Undoing) else {
            unreachable!("the tables have been inspected");
        };
        let obstacle = inquiry.obstacle();
        if obstacle.is_none() {
            let mut commands = Commands::new(out);
            let (explanation, number) = Explanation::request(&mut commands, &inquiry.template);
            self.due = commands.due;
            self.stage = Stage::Explaining(inquiry, explanation, number);
        }
        // However an attempt ends, the server owes it one ReadyForQuery.
        frontend::sync(out);
        Some(AttemptOutcome::Judged(self.id, Err(obstacle?)))
    }

    /// Sends the Parse and the Bind with which the original begins.
    #[cold]
    fn bind_original(&mut self, out: &mut Vec<u8>) {
        let Stage::Ending(complete) = std::mem::replace(&mut self.stage, Stage::Undoing) else {
            unreachable!("the write has ended");
        };
        let mut rest = &self.replaced.messages[..];
        while let Ok(Some(message)) = frame::decode(rest, usize::MAX)
            && matches!(message.tag, b'P' | b'B')
        {
            out.extend_from_slice(&rest[..message.size()]);
            rest = &rest[message.size()..];
        }
        frontend::close(out, Target::Portal, b"");
        frontend::sync(out);
        (self.stage, self.due) = (Stage::Verifying(complete), 2);
    }
}

impl Replaced {
    fn is_query(&self) -> bool {
        self.messages.first() == Some(&b'Q')
    }
}

impl Stage {
    /// Whether the stage ends after a number of such messages.
    #[inline]
    fn counts(&self, message: u8) -> bool {
        match self {
            Self::Binding(_) | Self::Explaining(..) | Self::Verifying(_) => ends_command(message),
            Self::Inspecting(_) | Self::Undoing | Self::Ending(_) => message == tag::READY,
            Self::Failing(_) => false,
        }
    }

    /// Takes the body of a DataRow, which is empty if the row is too long.
    #[inline]
    fn add_row(&mut self, body: &[u8]) {
        let values = || decode_data_row(body).unwrap_or_default();
        match self {
            Self::Binding(binding) => binding.add_row(body),
            Self::Inspecting(inquiry) => inquiry.tables.add_row(&values()),
            Self::Explaining(_, explanation, _) => explanation.add_row(&values()),
            Self::Undoing | Self::Failing(_) | Self::Ending(_) | Self::Verifying(_) => {}
        }
    }

    #[cold]
    fn add_notice(&mut self, notice: &[u8]) {
        match self {
            Self::Binding(binding) => {
                let notices = binding.notices.get_or_insert_default();
                if notices.len() < MAX_NOTICES {
                    notices.extend_from_slice(notice);
                }
            }
            Self::Inspecting(inquiry) | Self::Explaining(inquiry, ..) => inquiry.has_notice = true,
            // The notices of the commit follow the command's tag.
            Self::Ending(answer) if answer.len() < MAX_NOTICES => answer.extend_from_slice(notice),
            Self::Undoing | Self::Failing(_) | Self::Ending(_) | Self::Verifying(_) => {}
        }
    }
}

impl Binding {
    #[inline]
    fn add_row(&mut self, body: &[u8]) {
        let Some(new) = &mut self.new else {
            self.analyzed = xxh3_64(body.get(ROW_HEADER..).unwrap_or_default());
            return;
        };
        if let Ok([Some(oid), Some(version), size, Some(now)]) = decode_data_row(body).as_deref() {
            new.present.add(oid, version, *size);
            self.analyzed = xxh3_64(now);
        }
    }
}

impl Inquiry {
    fn obstacle(&self) -> Option<Obstacle> {
        (self.has_notice.then_some(Obstacle::Notice)).or_else(|| self.tables.obstacle())
    }

    fn judge(&self, explanation: &Explanation) -> Result<Proof, Obstacle> {
        match self.obstacle() {
            Some(obstacle) => Err(obstacle),
            None => Ok(Proof::new(&self.tables, explanation.judge(&self.tables)?)),
        }
    }
}

/// The caller of each method that sends an attempt then queues the responses to the `replaced` request.
impl StatementMap<'_> {
    /// Counts an execution of `read`, and finds its plan or room for one.
    #[inline]
    pub fn find_plan(&mut self, read: &FrequentRead<'_>, on: Occasion) -> Availability {
        self.held.plans.find(read, on)
    }

    /// Runs `read` with the plan whose statements have these `numbers`.
    #[inline]
    pub fn reuse_plan(
        &mut self,
        out: &mut Vec<u8>,
        read: &FrequentRead<'_>,
        numbers: Numbers,
        replaced: Replaced,
    ) {
        let mut commands = self.begin_attempt(out, &replaced);
        commands.bind(numbers.read, &read.template.arguments);
        if let Some(check) = numbers.type_check {
            frontend::describe(commands.out, Target::Statement, &ServerName::of(check));
        }
        commands.run(&ServerName::of(numbers.check), NO_VALUES);
        self.execute(commands, read, (numbers, None), replaced);
    }

    /// Runs `read` as a new named statement, for which [`Self::find_plan`] has found room. The
    /// statements count as held at once: a failure ends them.
    pub fn make_plan(
        &mut self,
        out: &mut Vec<u8>,
        (read, proof): (&FrequentRead<'_>, &Proof),
        now: u64,
        replaced: Replaced,
    ) {
        self.held.plans.end(read.id.hash);
        let mut commands = self.begin_attempt(out, &replaced);
        let template = read.template;
        let number = commands.prepare(&template.sql, &template.types);
        commands.bind(number, &template.arguments);
        let numbers = Numbers {
            read: number,
            check: commands.prepare(proof.check.as_bytes(), b""),
            type_check: (template.type_check()).map(|sql| commands.prepare(sql.as_bytes(), b"")),
        };
        let plans = &mut self.held.plans;
        let states = (plans.states).get_or_insert_with(|| commands.prepare(STATES.as_bytes(), b""));
        commands.run(&ServerName::of(*states), &proof.state_arguments);
        plans.add(read, proof, numbers, now);
        let new = NewPlan {
            proved: proof.state,
            present: StateHash::default(),
        };
        self.execute(commands, read, (numbers, Some(new)), replaced);
    }

    /// Asks whether the plan of `read` may be kept.
    pub fn prove(&mut self, out: &mut Vec<u8>, read: &FrequentRead<'_>, replaced: Replaced) {
        let mut commands = self.begin_attempt(out, &replaced);
        frontend::parse(commands.out, b"", &read.template.sql, &read.template.types);
        let inquiry = Inquiry {
            template: read.template.to_owned_without_values(),
            tables: Tables::request(&mut commands, read.template),
            has_notice: false,
        };
        frontend::sync(out);
        self.push_attempt(Attempt {
            id: read.id,
            replaced,
            due: 1,
            stage: Stage::Inspecting(Box::new(inquiry)),
        });
    }

    /// Closes the statements of ended plans, and takes the savepoint of a transaction.
    #[inline]
    fn begin_attempt<'o>(&mut self, out: &'o mut Vec<u8>, replaced: &Replaced) -> Commands<'o> {
        out.reserve(256);
        let mut commands = Commands::new(out);
        for number in self.held.plans.ended.drain(..) {
            commands.close(number);
        }
        if replaced.guard == Guard::Savepoint {
            commands.run_text(SAVEPOINT, NO_VALUES);
            frontend::parse(commands.out, b"", CATCH_UP, b"");
        }
        commands
    }

    /// Runs the bound statement.
    #[inline]
    fn execute(
        &mut self,
        mut commands: Commands<'_>,
        read: &FrequentRead<'_>,
        (numbers, new): (Numbers, Option<NewPlan>),
        replaced: Replaced,
    ) {
        if replaced.guard == Guard::Savepoint {
            commands.run_text(RELEASE, NO_VALUES);
        }
        let Commands { out, due } = commands;
        frontend::describe(out, Target::Portal, b"");
        frontend::execute(out, b"", 0);
        // A Query leaves no portal, which would hold its snapshot and keep DDL from its tables.
        if replaced.guard != Guard::Sync && replaced.is_query() {
            frontend::close(out, Target::Portal, b"");
        }
        frontend::sync(out);
        let stage = Stage::Binding(Binding {
            numbers,
            new,
            analyzed: 0,
            is_change: read.template.parameters.write == Some(WriteKind::Change),
            notices: None,
        });
        self.push_attempt(Attempt {
            id: read.id,
            replaced,
            due,
            stage,
        });
    }

    fn push_attempt(&mut self, attempt: Attempt) {
        let attempt = OnSuccess::Attempt(Box::new(attempt));
        (self.due).push(PendingResponse::own(Expects::OwnCommands, attempt));
    }

    /// Verifies the values of a write that has found no row. Its Execute has been answered with the
    /// message `complete`, which the client must not get yet.
    #[cold]
    pub fn verify(&mut self, change: PlannedChange, complete: &[u8]) {
        self.due.insert_attempt(Attempt {
            id: change.id,
            replaced: change.replaced,
            due: 1,
            stage: Stage::Ending(complete.into()),
        });
    }

    /// Takes a message of the attempt that is due next, other than an error. `whole` is the message,
    /// unless only its start has arrived.
    #[inline]
    pub fn on_attempt_message(
        &mut self,
        out: &mut Vec<u8>,
        message: u8,
        whole: Option<&[u8]>,
    ) -> Option<AttemptOutcome> {
        let attempt = self.due.attempt_mut()?;
        match message {
            tag::DATA_ROW => {
                (attempt.stage).add_row(whole.map_or(&[], |row| &row[HEADER_LENGTH..]))
            }
            tag::NOTICE => attempt.stage.add_notice(whole.unwrap_or_default()),
            _ => attempt.due -= usize::from(attempt.stage.counts(message)),
        }
        if attempt.due > 0 {
            return None;
        }
        match &attempt.stage {
            Stage::Inspecting(_) => attempt.explain(out),
            Stage::Explaining(inquiry, explanation, _) => Some(AttemptOutcome::Judged(
                attempt.id,
                inquiry.judge(explanation),
            )),
            Stage::Failing(_) => None,
            Stage::Ending(_) => {
                attempt.bind_original(out);
                None
            }
            Stage::Binding(_) | Stage::Undoing | Stage::Verifying(_) => {
                let Attempt {
                    id,
                    replaced,
                    stage,
                    ..
                } = *self.due.take_attempt()?;
                match stage {
                    Stage::Binding(binding) => Some(self.on_bound(id, binding, replaced)),
                    Stage::Verifying(complete) => Some(AttemptOutcome::Verified(complete)),
                    _ => None,
                }
            }
        }
    }

    #[inline]
    fn on_bound(&mut self, id: TemplateId, binding: Binding, replaced: Replaced) -> AttemptOutcome {
        let plans = &mut self.held.plans;
        let is_unchanged = plans.begin(id.hash, binding.numbers, binding.analyzed);
        let plan = match binding.new {
            _ if binding.notices.is_some() => PlanUse::WithNotices,
            Some(new) if new.proved == new.present => PlanUse::New,
            Some(_) => PlanUse::Unproved,
            None if is_unchanged => PlanUse::Reused,
            None => PlanUse::Replanned,
        };
        match plan {
            PlanUse::New | PlanUse::Replanned => {}
            PlanUse::Reused => self.due.note_reused_plan(),
            PlanUse::Unproved | PlanUse::WithNotices => plans.end(id.hash),
        }
        AttemptOutcome::Bound {
            id,
            plan,
            notices: binding.notices.unwrap_or_default(),
            change: (binding.is_change).then(|| Box::new(PlannedChange { id, replaced })),
        }
    }

    /// Takes an error with this SQLSTATE `code` and `message` while an attempt is due next.
    #[cold]
    pub fn on_attempt_error(&mut self, code: &str, message: &str) -> AttemptError {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        let plans = &mut self.held.plans;
        match &mut attempt.stage {
            // A trigger may have stored something in place of the row, and that is committed.
            Stage::Verifying(complete)
                if attempt.replaced.guard == Guard::Sync && !code.starts_with(DATA_EXCEPTION) =>
            {
                let complete = std::mem::take(complete);
                self.due.take_attempt();
                AttemptError::Ignored(complete)
            }
            Stage::Ending(_) | Stage::Verifying(_) => {
                self.due.take_attempt();
                AttemptError::Own
            }
            Stage::Binding(Binding { new: None, .. }) => {
                // A reload or a revoked right would fail the other plans too, each with a line in the log.
                if message.contains(OUTDATED) {
                    plans.end_all();
                }
                plans.end(attempt.id.hash);
                AttemptError::Outdated(attempt.id)
            }
            Stage::Binding(_) => {
                plans.end(attempt.id.hash);
                plans.ended.extend(plans.states.take());
                AttemptError::Failed(attempt.id)
            }
            Stage::Inspecting(_) => AttemptError::Failed(attempt.id),
            Stage::Explaining(.., number) => {
                plans.ended.push(*number);
                AttemptError::Failed(attempt.id)
            }
            Stage::Failing(error) => {
                let error = std::mem::take(error);
                self.due.take_attempt();
                AttemptError::Deferred(error)
            }
            Stage::Undoing => AttemptError::Unrecoverable,
        }
    }

    /// Takes back the attempt that has failed or been judged, and sends the original.
    #[cold]
    pub fn fall_back(&mut self, out: &mut Vec<u8>) {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        // The server skips the rest of the attempt, and answers its Sync.
        (attempt.stage, attempt.due) = (Stage::Undoing, 1);
        if attempt.replaced.guard == Guard::Savepoint {
            frontend::query(out, UNDO);
            attempt.due += 1;
        }
        out.extend_from_slice(&attempt.replaced.messages);
    }

    /// Makes `error` the answer to the client's first message, after the attempt has failed or been
    /// judged. Returns the error if the client can get it at once.
    #[cold]
    pub fn fail_attempt(&mut self, out: &mut Vec<u8>, error: Vec<u8>) -> Option<Vec<u8>> {
        let attempt = self.due.attempt_mut().expect("an attempt is due");
        if attempt.replaced.guard == Guard::Savepoint {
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
