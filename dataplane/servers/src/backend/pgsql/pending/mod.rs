//! The queue of responses that a server owes: the only record of what is outstanding on a
//! connection.
//!
//! Each message sent has one entry. The entry holds the message's effect on the session, which is
//! applied only when the message succeeds. A failed or skipped entry is dropped with its effect, so
//! nothing is ever undone. A server message that does not fit the head of the queue is a protocol
//! error; there is no resynchronisation.
//!
//! A client's unit (a Query, or a batch up to its Sync) is sent once the earlier units are
//! answered. The proxy's internal commands may precede it in the queue.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_observe::mirror::Capture;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::sql::SessionChange;

use super::check::Findings;
use super::prepared::{Names, PreparedStatement};
use super::reuse::Attempt;
use super::settings::{Settings, changes_literals};
use crate::pins::PinSet;

/// The queue capacity that an idle connection keeps.
const IDLE_CAPACITY: usize = 16;
/// Nothing more is sent once this many responses are due, because looking up a statement's name
/// may scan the whole queue.
const LIMIT: usize = 1000;
/// The most bytes that the effects of due responses keep, besides the largest effect. A server
/// buffers its short answers, so it would take any amount of texts before it confirms one.
const MAX_EFFECT_BYTES: usize = 8 << 20;

/// The outstanding responses of one server connection, oldest first.
#[derive(Debug, Default)]
pub struct PendingResponses {
    due: VecDeque<PendingResponse>,
    /// The number of responses that were pushed since the last one with an effect. Searches skip
    /// them, or a long batch would take quadratic time.
    since_effect: usize,
    /// Messages were sent after the last Sync. The server stays in one transaction until the next
    /// Sync, even if all of them are answered.
    awaits_sync: bool,
    /// Only a part of the last message has been sent.
    is_cut: bool,
    /// The bytes of the largest effect since the queue was last empty.
    largest_effect: usize,
    /// The bytes of the other effects since then.
    other_effects: usize,
}

/// The outstanding response to one message.
#[derive(Debug)]
pub struct PendingResponse {
    /// The messages that make up the response.
    pub expects: Expects,
    /// Who receives the response.
    pub audience: Audience,
    /// The effect to apply if the message succeeds.
    pub on_success: OnSuccess,
    /// The measurements of the statement that the response ends, if any.
    pub timer: Option<StatementTimer>,
    /// The time limit of an Execute's statement, in milliseconds.
    pub limit: Option<NonZeroU32>,
    /// This response ends the oldest execution in the session's trace.
    pub is_logged: bool,
    /// The data kept of the response, if the statement is mirrored.
    pub mirrored: Option<Box<Capture>>,
}

/// The messages that make up a response, by the kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expects {
    /// Everything up to one ReadyForQuery, for a Query or a FunctionCall.
    Query,
    /// Any messages up to one ReadyForQuery, for the proxy's internal commands.
    OwnCommands,
    /// ReadyForQuery.
    Sync,
    /// ParseComplete.
    Parse,
    /// BindComplete.
    Bind,
    /// RowDescription or NoData. For a statement, a ParameterDescription comes first.
    Describe,
    /// Rows or COPY data, then CommandComplete, EmptyQueryResponse or PortalSuspended.
    Execute,
    /// CloseComplete.
    Close,
    /// Everything up to a CloseComplete, for a command without rows that the proxy sends in front of
    /// the client's messages, under their Sync.
    Command,
}

/// The recipient of a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Audience {
    /// The client.
    Client,
    /// Only the proxy, except that an error within the client's batch goes to the client.
    Proxy,
    /// The proxy provokes a server error on purpose, and the client gets this error instead.
    ClientRefused(Box<ErrorFields>),
}

/// The effect of a message on the session and the connection, applied if the message succeeds.
#[derive(Debug, Default)]
pub enum OnSuccess {
    /// No effect.
    #[default]
    Nothing,
    /// The client has prepared a statement, and the server holds it.
    Define {
        /// The client's name for the statement.
        name: Box<[u8]>,
        /// The new statement.
        statement: PreparedStatement,
        /// The number in its server-side name; 0 for the unnamed statement.
        number: u64,
    },
    /// The client has parsed its unnamed statement again. Only a failure has an effect.
    DefineAgain,
    /// The server holds a statement that the client prepared earlier.
    Hold {
        /// The statement's [`PreparedStatement::key`].
        key: u64,
        /// The number in its server-side name.
        number: u64,
    },
    /// The server has described a client's statement.
    Describe {
        /// The client's name for the statement.
        name: Box<[u8]>,
        /// The parameter types, which arrive before the row description.
        types: Box<[u8]>,
    },
    /// The server has described a statement again; its row shape must not have changed.
    Compare {
        /// The statement's [`PreparedStatement::key`].
        key: u64,
        /// The row shape that the client knows.
        rows: u64,
    },
    /// A statement is about to run with a kept plan. The [`Attempt`] takes its own messages, and ends
    /// before the ReadyForQuery.
    Attempt(Box<Attempt>),
    /// The client's statement of this name is closed.
    Forget(Box<[u8]>),
    /// A statement has run that may change the session's state.
    Run(Box<TextEffects>),
    /// The connection has these settings.
    Align(Settings),
    /// The server has answered the Sync that precedes a write after a silence.
    Ping,
    /// The server has begun the transaction of a deferred BEGIN.
    Begin,
    /// The rows hold the current values of session settings.
    ReadSettings,
    /// The server has answered a question about its state. Holds the findings once they arrive.
    Check(Option<Box<Findings>>),
}

impl OnSuccess {
    /// The bytes that a client has given the effect.
    #[inline]
    fn bytes(&self) -> usize {
        match self {
            Self::Define {
                name, statement, ..
            } => name.len() + statement.text.bytes(),
            Self::Describe { name, .. } | Self::Forget(name) => name.len(),
            Self::Run(effects) => (effects.bound.iter().flatten())
                .map(SessionChange::bytes)
                .sum(),
            _ => 0,
        }
    }
}

/// The effects of a statement on its session.
#[derive(Debug)]
pub struct TextEffects {
    /// The scanned statement.
    pub text: Rc<KnownStatement>,
    /// The statement's changes with the values of its Bind filled in.
    pub bound: Option<Vec<SessionChange>>,
    /// The pins that the statement causes even if it fails.
    pub pins: PinSet,
    /// The number of the text's statements that have succeeded so far.
    pub completed: u32,
}

impl TextEffects {
    /// The statement's changes to the session, with bound values if there are any.
    pub fn changes(&self) -> &[SessionChange] {
        self.bound.as_deref().unwrap_or(&self.text.changes)
    }
}

/// The measurements of a running statement, for the statistics.
#[derive(Clone, Debug)]
pub struct StatementTimer {
    /// The scanned statement.
    pub facts: Rc<KnownStatement>,
    /// The statement's workload class.
    pub workload: quorumsql_config::workload::Class,
    /// The start time, from [`quorumsql_io::ticker::micros`].
    pub started: u64,
    /// The rows counted so far.
    pub rows: RowCounts,
    /// The statement runs with the plan of an earlier execution.
    pub reuses_plan: bool,
}

/// The tag of a server message that fits no outstanding response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unexpected message \"{}\" from server", self.0 as char)]
pub struct Unexpected(pub u8);

/// The kind of client request that is not completely answered yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfinished {
    /// A Query or FunctionCall.
    Query,
    /// A batch whose Sync was sent.
    Batch,
    /// A batch whose Sync was not sent yet.
    OpenBatch,
}

impl Expects {
    fn ends_unit(self) -> bool {
        matches!(self, Self::Query | Self::OwnCommands | Self::Sync)
    }
}

impl PendingResponse {
    /// The response to a client's message that has no effect on the session.
    pub fn new(expects: Expects) -> Self {
        Self {
            expects,
            audience: Audience::Client,
            on_success: OnSuccess::Nothing,
            timer: None,
            limit: None,
            is_logged: false,
            mirrored: None,
        }
    }

    /// The response to one of the proxy's internal messages.
    pub fn own(expects: Expects, on_success: OnSuccess) -> Self {
        Self {
            audience: Audience::Proxy,
            on_success,
            ..Self::new(expects)
        }
    }

    /// Whether the message's success changes the session or the connection's statements.
    #[inline]
    fn has_effect(&self) -> bool {
        !matches!(self.on_success, OnSuccess::Nothing | OnSuccess::DefineAgain)
            || matches!(self.expects, Expects::Query | Expects::OwnCommands)
    }

    /// Whether `message` completes this response. Fails if `message` cannot be part of it.
    fn is_completed_by(&self, message: u8) -> Result<bool, Unexpected> {
        let is_over = match (self.expects, message) {
            (Expects::OwnCommands, _) => message == tag::READY,
            (Expects::Query | Expects::Sync, tag::READY)
            | (Expects::Parse, tag::PARSE_COMPLETE)
            | (Expects::Bind, tag::BIND_COMPLETE)
            | (Expects::Close | Expects::Command, tag::CLOSE_COMPLETE)
            | (Expects::Describe, tag::ROW_DESCRIPTION | tag::NO_DATA)
            | (
                Expects::Execute,
                tag::COMMAND_COMPLETE | tag::EMPTY_QUERY | tag::PORTAL_SUSPENDED,
            ) => true,
            (
                Expects::Query,
                tag::ROW_DESCRIPTION
                | tag::COMMAND_COMPLETE
                | tag::EMPTY_QUERY
                | tag::FUNCTION_CALL,
            )
            | (
                Expects::Query | Expects::Execute,
                tag::DATA_ROW | tag::COPY_IN | tag::COPY_OUT | tag::COPY_DATA | tag::COPY_DONE,
            )
            | (
                Expects::Command,
                tag::PARSE_COMPLETE | tag::BIND_COMPLETE | tag::COMMAND_COMPLETE,
            )
            | (Expects::Describe, tag::PARAMETER_DESCRIPTION) => false,
            _ => return Err(Unexpected(message)),
        };
        Ok(is_over)
    }
}

impl PendingResponses {
    /// The oldest timed statement that has not ended.
    pub fn running(&self) -> Option<&Rc<KnownStatement>> {
        self.due
            .iter()
            .find_map(|response| Some(&response.timer.as_ref()?.facts))
    }

    /// The time limit of the oldest unfinished statement that has one.
    #[inline]
    pub fn limit(&self) -> Option<Duration> {
        let millis = self.due.iter().find_map(|response| response.limit)?;
        Some(Duration::from_millis(millis.get().into()))
    }

    /// Whether a deferred BEGIN is outstanding.
    pub fn is_beginning(&self) -> bool {
        (self.due.iter()).any(|due| matches!(due.on_success, OnSuccess::Begin))
    }

    /// Whether an [`Expects::Command`] is outstanding.
    pub fn has_command(&self) -> bool {
        (self.due.iter()).any(|due| due.expects == Expects::Command)
    }

    /// Frees the capacity that only a long pipeline needs.
    pub(crate) fn shrink(&mut self) {
        if self.due.capacity() > IDLE_CAPACITY {
            self.due.shrink_to(IDLE_CAPACITY);
        }
    }

    /// Adds the response to a message that was sent.
    #[inline]
    pub fn push(&mut self, response: PendingResponse) {
        self.awaits_sync = !response.expects.ends_unit();
        self.since_effect = if response.has_effect() {
            0
        } else {
            self.since_effect + 1
        };
        if self.due.is_empty() {
            self.largest_effect = 0;
            self.other_effects = 0;
        }
        let bytes = response.on_success.bytes();
        self.other_effects += bytes.min(self.largest_effect);
        self.largest_effect = bytes.max(self.largest_effect);
        self.due.push_back(response);
    }

    /// Whether the due responses keep so much memory that the next message must wait for them all.
    #[inline]
    pub fn keeps_too_much(&self) -> bool {
        self.other_effects > MAX_EFFECT_BYTES && !self.due.is_empty()
    }

    /// Records whether a part of the last message is still to be sent.
    pub fn set_cut(&mut self, is_cut: bool) {
        self.is_cut = is_cut;
    }

    /// Whether so many responses are due that nothing more may be sent.
    pub fn is_full(&self) -> bool {
        self.due.len() >= LIMIT
    }

    /// Whether no response is due.
    pub fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// Whether no response is due, and the server waits for neither a Sync nor the rest of a
    /// message.
    pub fn is_idle(&self) -> bool {
        self.due.is_empty() && !self.awaits_sync && !self.is_cut
    }

    /// Whether the server is in a batch whose Sync has not been sent.
    pub fn awaits_sync(&self) -> bool {
        self.awaits_sync
    }

    /// Whether the server has messages of a client's batch, but not its Sync.
    #[inline]
    pub fn has_open_batch(&self) -> bool {
        self.awaits_sync && (self.last()).is_none_or(|last| last.expects != Expects::Command)
    }

    /// The response that comes next.
    pub fn head(&self) -> Option<&PendingResponse> {
        self.due.front()
    }

    /// The response to the message that was sent last.
    pub fn last(&self) -> Option<&PendingResponse> {
        self.due.back()
    }

    /// The number of ReadyForQuery messages that are due, if the request is whole, needs no further
    /// message, and changes nothing on the connection but the unnamed statement and the plans.
    pub fn plain_parts(&self) -> Option<u8> {
        let mut parts = 0_u8;
        for due in &self.due {
            match &due.on_success {
                OnSuccess::Attempt(attempt) if attempt.is_binding() => {}
                OnSuccess::Nothing
                | OnSuccess::Define { number: 0, .. }
                | OnSuccess::Describe { .. } => {
                    parts = parts.checked_add(due.expects.ends_unit().into())?;
                }
                _ => return None,
            }
        }
        (parts > 0 && !self.awaits_sync && !self.is_cut).then_some(parts)
    }

    /// Whether the next response answers a message of the proxy's own.
    #[inline]
    pub fn is_own_next(&self) -> bool {
        self.head()
            .is_some_and(|head| head.audience == Audience::Proxy)
    }

    /// Whether the next response belongs to an [`Attempt`].
    #[inline]
    pub fn is_attempt_next(&self) -> bool {
        (self.head()).is_some_and(|head| matches!(head.on_success, OnSuccess::Attempt(_)))
    }

    pub(super) fn attempt_mut(&mut self) -> Option<&mut Attempt> {
        match &mut self.head_mut()?.on_success {
            OnSuccess::Attempt(attempt) => Some(attempt),
            _ => None,
        }
    }

    /// Puts an attempt before all other responses.
    pub(super) fn insert_attempt(&mut self, attempt: Attempt) {
        let attempt = OnSuccess::Attempt(Box::new(attempt));
        (self.due).push_front(PendingResponse::own(Expects::OwnCommands, attempt));
    }

    /// Removes the next response if it is an attempt.
    pub(super) fn take_attempt(&mut self) -> Option<Box<Attempt>> {
        self.attempt_mut()?;
        match self.due.pop_front()?.on_success {
            OnSuccess::Attempt(attempt) => Some(attempt),
            _ => None,
        }
    }

    /// Marks the oldest timed statement as one that reuses a plan.
    pub(super) fn note_reused_plan(&mut self) {
        if let Some(timer) = self.due.iter_mut().find_map(|due| due.timer.as_mut()) {
            timer.reuses_plan = true;
        }
    }

    /// Whether rows for the client may come next.
    pub fn relays_rows(&self) -> bool {
        self.head().is_some_and(|head| {
            matches!(
                (head.expects, &head.audience),
                (Expects::Query | Expects::Execute, Audience::Client)
            )
        })
    }

    /// The response that comes next, for recording its progress.
    pub fn head_mut(&mut self) -> Option<&mut PendingResponse> {
        self.due.front_mut()
    }

    /// Matches a server message to the head of the queue. Removes and returns the response if the
    /// message completes it.
    ///
    /// # Errors
    /// The message does not fit the head of the queue.
    #[inline]
    pub fn take(&mut self, message: u8) -> Result<Option<PendingResponse>, Unexpected> {
        let is_over = self
            .due
            .front()
            .ok_or(Unexpected(message))?
            .is_completed_by(message)?;
        Ok(if is_over { self.due.pop_front() } else { None })
    }

    /// Takes the complete messages at the start of `input` that only pass to the client: rows, COPY
    /// data, and acknowledgements without an effect. Returns their size.
    #[inline]
    pub fn take_plain(&mut self, input: &[u8]) -> usize {
        let mut rest = input;
        while let Some(head) = self.due.front()
            && matches!(head.audience, Audience::Client)
        {
            match (head.expects, rest) {
                (
                    Expects::Query | Expects::Execute,
                    [tag @ (tag::DATA_ROW | tag::COPY_DATA), ..],
                ) => {
                    rest = &rest[frame::run_of(*tag, rest)..];
                    break;
                }
                (Expects::Parse, [tag::PARSE_COMPLETE, 0, 0, 0, 4, after @ ..])
                | (Expects::Bind, [tag::BIND_COMPLETE, 0, 0, 0, 4, after @ ..])
                | (Expects::Describe, [tag::NO_DATA, 0, 0, 0, 4, after @ ..])
                    if !head.has_effect() && !head.is_logged =>
                {
                    rest = after
                }
                _ => break,
            }
            self.due.pop_front();
        }
        input.len() - rest.len()
    }

    /// Handles an ErrorResponse, and returns the response that failed.
    ///
    /// In a batch the server skips all messages up to the Sync, so their entries are dropped. An
    /// entry that ends with ReadyForQuery stays queued without its effect.
    pub fn fail(&mut self) -> Option<PendingResponse> {
        let head = self.due.front_mut()?;
        if head.expects.ends_unit() {
            let audience = head.audience.clone();
            let on_success = std::mem::take(&mut head.on_success);
            return Some(PendingResponse {
                audience,
                on_success,
                ..PendingResponse::new(head.expects)
            });
        }
        let mut failed = self.due.pop_front()?;
        let skipped = self
            .due
            .iter()
            .position(|due| due.expects == Expects::Sync)
            .unwrap_or(self.due.len());
        // A statement that fails at its Bind counts as executed. One that is skipped after another
        // Execute does not: after a failed check of its quoting, its digest text may have values.
        let timer = self.due.drain(..skipped).find_map(|due| due.timer);
        if failed.expects != Expects::Execute {
            failed.timer = failed.timer.or(timer);
        }
        // The server also discards a Query that follows the error, and still waits for a Sync.
        self.awaits_sync |= self.due.is_empty();
        Some(failed)
    }

    /// Whether the client has sent the Sync of the batch that failed.
    pub fn has_client_sync(&self) -> bool {
        self.due
            .front()
            .is_some_and(|next| next.audience == Audience::Client)
    }

    /// The statement that the newest response with an effect defines, if that is the unnamed one.
    #[inline]
    pub fn newly_unnamed(&self) -> Option<&PreparedStatement> {
        match &self.latest().next()?.on_success {
            OnSuccess::Define {
                statement,
                number: 0,
                ..
            } => Some(statement),
            _ => None,
        }
    }

    /// The outstanding responses, backwards from the newest one with an effect.
    #[inline]
    fn latest(&self) -> impl Iterator<Item = &PendingResponse> {
        let end = self.due.len().saturating_sub(self.since_effect);
        (0..end).rev().map(|at| &self.due[at])
    }

    /// The statement that `name` will refer to once everything is answered, for a client that has
    /// these `names` now.
    #[inline]
    pub fn resolve<'s>(&'s self, names: &'s Names, name: &[u8]) -> Option<&'s PreparedStatement> {
        self.statement(name).unwrap_or_else(|| names.get(name))
    }

    /// The statement that the client's `name` will refer to once everything is answered;
    /// `Some(None)` if it will be closed. `None` means that no outstanding message affects the
    /// name.
    fn statement(&self, name: &[u8]) -> Option<Option<&PreparedStatement>> {
        self.latest().find_map(|due| match &due.on_success {
            OnSuccess::Define {
                name: known,
                statement,
                ..
            } if **known == *name => Some(Some(statement)),
            OnSuccess::Forget(known) if **known == *name => Some(None),
            OnSuccess::Run(effects)
                if effects.changes().iter().any(|change| forgets(change, name)) =>
            {
                Some(None)
            }
            // A Query destroys the unnamed statement.
            _ => (name.is_empty() && due.expects == Expects::Query).then_some(None),
        })
    }

    /// The number in the server-side name of the statement with `key`, if its Parse is outstanding.
    pub(super) fn number_of(&self, key: u64) -> Option<u64> {
        self.latest().find_map(|due| match &due.on_success {
            OnSuccess::Define {
                statement, number, ..
            } if statement.key() == key && *number > 0 => Some(*number),
            OnSuccess::Hold { key: known, number } if *known == key => Some(*number),
            _ => None,
        })
    }

    /// The id of the server's unnamed statement once everything is answered; 0 if there will be
    /// none. `None` means that no outstanding message affects it.
    pub(super) fn unnamed(&self) -> Option<u64> {
        self.latest().find_map(|due| match &due.on_success {
            OnSuccess::Define {
                statement,
                number: 0,
                ..
            } => Some(statement.id()),
            _ => matches!(due.expects, Expects::Query | Expects::OwnCommands).then_some(0),
        })
    }

    /// Whether the client's next message waits for the proxy's own Describe
    /// ([`OnSuccess::Compare`]).
    pub fn is_comparing(&self) -> bool {
        matches!(
            self.due.back(),
            Some(PendingResponse {
                on_success: OnSuccess::Compare { .. },
                ..
            })
        )
    }

    /// Whether an outstanding statement may change the session's state.
    pub fn may_change_session(&self) -> bool {
        self.latest()
            .any(|due| matches!(due.on_success, OnSuccess::Run(_)))
    }

    /// Whether an outstanding statement may change a setting that affects literals.
    #[inline]
    pub fn may_change_literals(&self) -> bool {
        self.latest().any(|due| matches!(&due.on_success, OnSuccess::Run(effects) if effects.changes().iter().any(changes_literals)))
    }

    /// The client request that is not completely answered, if any.
    pub fn unfinished(&self) -> Option<Unfinished> {
        match self.due.back() {
            _ if self.awaits_sync => Some(Unfinished::OpenBatch),
            Some(PendingResponse {
                expects: Expects::Query,
                ..
            }) => Some(Unfinished::Query),
            Some(PendingResponse {
                expects: Expects::Sync,
                audience: Audience::Proxy,
                ..
            }) => Some(Unfinished::OpenBatch),
            Some(PendingResponse {
                expects: Expects::Sync,
                ..
            }) => Some(Unfinished::Batch),
            _ => None,
        }
    }
}

/// Whether `change` deallocates the statement `name`.
fn forgets(change: &SessionChange, name: &[u8]) -> bool {
    match change {
        SessionChange::DeallocateAll => !name.is_empty(),
        SessionChange::Deallocate(known) => known.as_bytes() == name,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
