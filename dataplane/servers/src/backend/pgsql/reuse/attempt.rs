//! One execution of a read as a named statement.
//!
//! ```text
//! [Parse] Bind ─► Bind and Execute of the path check ─► Describe ─► Execute ─► Sync
//! └───────────── the attempt: hidden ─────────────┘     └── the client's answer ──┘
//! ```
//! The queue has one entry for the attempt, followed by the entries of the client's own messages.
//! Those fit both the named form and the original, so an attempt that fails needs only the
//! original's bytes to be sent. The read has not begun to run by then.

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frontend::{self, Target};

use super::{Availability, FrequentRead};
use crate::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use crate::backend::pgsql::prepared::{ServerName, StatementMap, next_id};

/// Returns a row if a new table could hide one that a plan uses. The server would keep that plan.
///
/// The check may come after the Bind: a server analyzes a statement again whenever the schemas of
/// the path have changed (`RevalidateCachedQuery` in `plancache.c`). So the execution that first
/// meets a second schema is still right, and its plan is dropped afterwards.
const PATH_CHECK: &[u8] = b"SELECT WHERE (pg_catalog.current_schemas(false))[2] IS NOT NULL";
/// The rest of a Bind without values, whose results are text.
const NO_VALUES: &[u8] = &[0; 6];
/// The most bytes of notices that are kept until the attempt has succeeded.
const MAX_NOTICES: usize = 64 * 1024;

/// The hidden start of a read that runs as a named statement.
#[derive(Debug)]
pub struct Attempt {
    hash: u64,
    /// The messages that run the read without a plan.
    original: Vec<u8>,
    /// The original would send the notices again, so the client gets none before the attempt has
    /// succeeded.
    notices: Vec<u8>,
    plan: PlanState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PlanState {
    New,
    Reused,
    /// The plan is right for this execution, but may not be for the next.
    Unfit,
}

/// An attempt that has succeeded. The server's next messages are the client's.
#[derive(Debug)]
pub struct Confirmed {
    /// The notices that the client gets first.
    pub notices: Vec<u8>,
    /// The hash of the read, if its plan has been dropped.
    pub unfit: Option<u64>,
}

impl StatementMap<'_> {
    /// Whether the connection has a plan for `read`, or room for one.
    #[inline]
    pub fn find_plan(&self, read: &FrequentRead<'_>, now: u64) -> Availability {
        self.held.plans.find(read, now)
    }

    /// Sends `read` as a named statement, in place of the `original` messages. `arguments` are the
    /// rest of the client's Bind, if it has sent one. The caller then queues the original's
    /// responses. [`Self::find_plan`] must not have found the connection occupied.
    pub fn attempt(
        &mut self,
        out: &mut Vec<u8>,
        read: &FrequentRead<'_>,
        now: u64,
        arguments: Option<&[u8]>,
        original: Vec<u8>,
    ) {
        let held = &mut *self.held;
        // New statements count as held at once. A failure retires them, and closing a name that
        // does not exist is no error.
        let (number, plan) = match held.plans.find(read, now) {
            Availability::Planned(number) => (number, PlanState::Reused),
            _ => (held.plans.add(read, now, &mut held.retired), PlanState::New),
        };
        let name = ServerName::of(number);
        out.reserve(128);
        if plan == PlanState::New {
            frontend::parse(out, &name, read.sql, b"");
        }
        frontend::bind(out, b"", &name, arguments.unwrap_or(NO_VALUES));
        let check = ServerName::of(*held.plans.path_check.get_or_insert_with(|| {
            let number = next_id();
            frontend::parse(out, &ServerName::of(number), PATH_CHECK, b"");
            number
        }));
        frontend::bind(out, &check, &check, NO_VALUES);
        frontend::execute(out, &check, 0);
        frontend::describe(out, Target::Portal, b"");
        frontend::execute(out, b"", 0);
        frontend::sync(out);
        let attempt = OnSuccess::Attempt(Box::new(Attempt {
            hash: read.hash,
            original,
            notices: Vec::new(),
            plan,
        }));
        (self.due).push(PendingResponse::own(Expects::OwnCommands, attempt));
    }

    /// Takes a message of the attempt that is due next, other than an error. `whole` is the message,
    /// unless only its start has arrived. Returns `Some` for the attempt's last message.
    #[inline]
    pub fn on_attempt_message(&mut self, message: u8, whole: Option<&[u8]>) -> Option<Confirmed> {
        let attempt = self.due.attempt_mut()?;
        match message {
            tag::PARSE_COMPLETE | tag::BIND_COMPLETE => return None,
            tag::COMMAND_COMPLETE => {}
            _ => {
                attempt.plan = PlanState::Unfit;
                if message == tag::NOTICE && attempt.notices.len() < MAX_NOTICES {
                    attempt.notices.extend_from_slice(whole.unwrap_or_default());
                }
                return None;
            }
        }
        let attempt = self.due.take_attempt()?;
        match attempt.plan {
            PlanState::New => {}
            PlanState::Reused => self.due.note_reused_plan(),
            PlanState::Unfit => self
                .held
                .retired
                .extend(self.held.plans.remove(attempt.hash)),
        }
        Some(Confirmed {
            unfit: (attempt.plan == PlanState::Unfit).then_some(attempt.hash),
            notices: attempt.notices,
        })
    }

    /// Ends the attempt that has failed, and sends the original. Returns the hash of the read.
    #[cold]
    pub fn fall_back(&mut self, out: &mut Vec<u8>) -> Option<u64> {
        let attempt = self.end_failed_attempt()?;
        out.extend_from_slice(&attempt.original);
        // The server skips the rest of the named form, and answers its Sync.
        let skipped = PendingResponse::own(Expects::OwnCommands, OnSuccess::Nothing);
        self.due.push_front(skipped);
        Some(attempt.hash)
    }

    /// Ends the attempt that has failed, so that its error counts as that of the client's first
    /// message.
    #[cold]
    pub fn abandon_attempt(&mut self) {
        self.end_failed_attempt();
    }

    fn end_failed_attempt(&mut self) -> Option<Box<Attempt>> {
        let attempt = self.due.take_attempt()?;
        let plans = &mut self.held.plans;
        let doubtful = plans.remove(attempt.hash).into_iter();
        (self.held.retired).extend(doubtful.chain(plans.path_check.take()));
        Some(attempt)
    }

    /// After a confirmed attempt, completes the response to the client's Parse or Bind if that is
    /// due next. Appends the answer to `to_client`. The caller applies the response, and calls again.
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

    /// Queues the response to the Describe of an attempt's unnamed portal. The rows are recorded as
    /// those of the client's unnamed statement, so that a later Bind can parse its text.
    #[inline]
    pub fn expect_rows_of_unnamed(&mut self) {
        self.due.push(PendingResponse {
            on_success: OnSuccess::Describe {
                name: Box::default(),
                types: Box::default(),
            },
            ..PendingResponse::new(Expects::Describe)
        });
    }
}
