//! What a server owes, in order: the one place that knows what is outstanding on a connection.
//!
//! One entry per message that was sent. What a message does to the session waits in its entry, and happens with its success: an entry that is
//! skipped or fails takes it along, so that nothing is ever undone. Whatever does not fit the head of the queue is a protocol error; nothing is
//! "resynchronised".
//!
//! A client's unit (a Query, or a batch up to its Sync) is sent when all before it is answered; commands of our own may stand before it.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_observe::mirror::Capture;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::SessionChange;

use super::prepared::PreparedStatement;
use super::settings::{Settings, changes_literals};
use crate::pins::pgsql::PinSet;

/// Places for responses that an idle connection keeps.
const ROOM: usize = 16;
/// Responses behind which nothing more is sent: all of them are looked at for names.
const LIMIT: usize = 1000;

/// The queue of one server connection.
#[derive(Debug, Default)]
pub struct PendingResponses {
    due: VecDeque<PendingResponse>,
    /// Something was sent behind the last Sync: it is one transaction until the next, though all of it may be answered.
    awaits_sync: bool,
    /// The server has only a part of the last message.
    is_cut: bool,
}

/// One response, or group of responses, that is due.
#[derive(Debug)]
pub struct PendingResponse {
    pub expects: Expects,
    pub audience: Audience,
    pub on_success: OnSuccess,
    pub timer: Option<StatementTimer>,
    /// Milliseconds for which the statement of an Execute may run.
    pub limit: Option<NonZeroU32>,
    /// It ends the oldest execution of the session's trace.
    pub is_logged: bool,
    /// What is kept of the answer, if its statement is to be copied.
    pub mirrored: Option<Box<Capture>>,
}

/// What a server sends in answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expects {
    /// Everything up to one ReadyForQuery; also of a FunctionCall.
    Query,
    /// The same of commands of our own, whatever they are.
    OwnCommands,
    /// ReadyForQuery.
    Sync,
    /// ParseComplete.
    Parse,
    /// BindComplete.
    Bind,
    /// RowDescription or NoData, of a statement behind its ParameterDescription.
    Describe,
    /// Rows and an end, or COPY.
    Execute,
    /// CloseComplete.
    Close,
}

/// Who reads the answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Audience {
    /// The client.
    Client,
    /// We alone, unless it is an error within the client's batch.
    Proxy,
    /// The client, who reads this in place of the server's error: it comes by design.
    ClientRefused(Box<ErrorFields>),
}

/// What becomes of session and connection when the answer is good.
#[derive(Debug, Default)]
pub enum OnSuccess {
    #[default]
    Nothing,
    /// The client has a statement of this name, and the server by the name with this number; 0 = as its unnamed one.
    Define {
        name: Box<[u8]>,
        statement: PreparedStatement,
        number: u64,
    },
    /// The server holds the statement with this key by the name with this number.
    Hold { key: u64, number: u64 },
    /// The server has described the client's statement of this name; `types` are those of its parameters, which come first.
    Describe { name: Box<[u8]>, types: Box<[u8]> },
    /// The server has described the statement with this key again: whether its rows are those that the client knows.
    Compare { key: u64, rows: u64 },
    /// The client has no statement of this name any more.
    Forget(Box<[u8]>),
    /// A text has run that does more than read and write.
    Run(Box<TextEffects>),
    /// The connection has these settings.
    Align(Settings),
    /// The server has the transaction of a deferred BEGIN.
    Begin,
    /// The rows are settings of the session.
    ReadSettings,
    /// What pins the session is over if there are no rows.
    Unpin,
}

/// What a text leaves in its session.
#[derive(Debug)]
pub struct TextEffects {
    pub text: Rc<KnownStatement>,
    /// Its changes with the values of its Bind.
    pub bound: Option<Vec<SessionChange>>,
    /// These it leaves, too, if it fails.
    pub pins: PinSet,
}

impl TextEffects {
    pub fn changes(&self) -> &[SessionChange] {
        self.bound.as_deref().unwrap_or(&self.text.changes)
    }
}

/// A statement that is being counted.
#[derive(Debug)]
pub struct StatementTimer {
    pub facts: Rc<KnownStatement>,
    pub workload: quorumsql_config::workload::Class,
    /// Of [`quorumsql_io::ticker::micros`].
    pub started: u64,
    pub rows: RowCounts,
}

/// The server said something that was not due.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unexpected message \"{}\" from server", self.0 as char)]
pub struct Unexpected(pub u8);

/// The client's unit, if not all of it is answered.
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
    /// The client's message, which changes nothing.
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

    /// Of a message of our own.
    pub fn own(expects: Expects, on_success: OnSuccess) -> Self {
        Self {
            audience: Audience::Proxy,
            on_success,
            ..Self::new(expects)
        }
    }

    /// Whether it is all that `message` is due for; an error = it is not due.
    fn is_over(&self, message: u8) -> Result<bool, Unexpected> {
        let is_over = match (self.expects, message) {
            (Expects::OwnCommands, _) => message == tag::READY,
            (Expects::Query | Expects::Sync, tag::READY)
            | (Expects::Parse, tag::PARSE_COMPLETE)
            | (Expects::Bind, tag::BIND_COMPLETE)
            | (Expects::Close, tag::CLOSE_COMPLETE)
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
            | (Expects::Describe, tag::PARAMETER_DESCRIPTION) => false,
            _ => return Err(Unexpected(message)),
        };
        Ok(is_over)
    }
}

impl PendingResponses {
    /// The first statement that is timed and has not ended.
    pub fn running(&self) -> Option<&Rc<KnownStatement>> {
        self.due
            .iter()
            .find_map(|response| Some(&response.timer.as_ref()?.facts))
    }

    /// The time limit of the first statement of a batch that has not ended.
    pub fn limit(&self) -> Option<Duration> {
        let millis = self.due.iter().find_map(|response| response.limit)?;
        Some(Duration::from_millis(millis.get().into()))
    }

    /// Whether a deferred BEGIN is on its way.
    pub fn is_beginning(&self) -> bool {
        (self.due.iter()).any(|due| matches!(due.on_success, OnSuccess::Begin))
    }

    /// Gives room back that only a long pipeline needs.
    pub(crate) fn shrink(&mut self) {
        if self.due.capacity() > ROOM {
            self.due.shrink_to(ROOM);
        }
    }

    /// A message was sent.
    pub fn push(&mut self, response: PendingResponse) {
        self.awaits_sync = !response.expects.ends_unit();
        self.due.push_back(response);
    }

    /// Of the last message a part is still to be sent, or none any more.
    pub fn set_cut(&mut self, is_cut: bool) {
        self.is_cut = is_cut;
    }

    /// So much is due that nothing more is to be sent.
    pub fn is_full(&self) -> bool {
        self.due.len() >= LIMIT
    }

    /// Nothing is due.
    pub fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// Nothing is due, and the server waits neither for a Sync nor for the rest of a message.
    pub fn is_idle(&self) -> bool {
        self.due.is_empty() && !self.awaits_sync && !self.is_cut
    }

    /// The server is in a batch.
    pub fn awaits_sync(&self) -> bool {
        self.awaits_sync
    }

    /// The response that comes next.
    pub fn head(&self) -> Option<&PendingResponse> {
        self.due.front()
    }

    /// Whether the next response answers a message of the proxy's own.
    #[inline]
    pub fn is_own_next(&self) -> bool {
        self.head()
            .is_some_and(|head| head.audience == Audience::Proxy)
    }

    /// Rows may come next, and the client reads them.
    pub fn relays_rows(&self) -> bool {
        self.head().is_some_and(|head| {
            matches!(
                (head.expects, &head.audience),
                (Expects::Query | Expects::Execute, Audience::Client)
            )
        })
    }

    /// The same, to note what it has told so far.
    pub fn head_mut(&mut self) -> Option<&mut PendingResponse> {
        self.due.front_mut()
    }

    /// The server has sent this message: the response that is complete with it.
    ///
    /// # Errors
    /// It was not due.
    pub fn take(&mut self, message: u8) -> Result<Option<PendingResponse>, Unexpected> {
        let is_over = self
            .due
            .front()
            .ok_or(Unexpected(message))?
            .is_over(message)?;
        Ok(if is_over { self.due.pop_front() } else { None })
    }

    /// The server has sent an error: the response that has failed. In a batch nothing up to its Sync is answered, nor happens; of a whole unit
    /// the ReadyForQuery is still to come.
    pub fn fail(&mut self) -> Option<PendingResponse> {
        let head = self.due.front_mut()?;
        if head.expects.ends_unit() {
            let (audience, on_success) =
                (head.audience.clone(), std::mem::take(&mut head.on_success));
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
        // What fails at its Bind is a statement that has run.
        let timer = self.due.drain(..skipped).find_map(|due| due.timer);
        failed.timer = failed.timer.or(timer);
        // A Query behind the error was thrown away, too.
        self.awaits_sync |= self.due.is_empty();
        Some(failed)
    }

    /// Whether the client has ended the batch that has failed.
    pub fn has_client_sync(&self) -> bool {
        self.due
            .front()
            .is_some_and(|next| next.audience == Audience::Client)
    }

    /// What was sent last, the latest first.
    fn latest(&self) -> impl Iterator<Item = &PendingResponse> {
        self.due.iter().rev()
    }

    /// What the client will mean by the name of a statement when all is answered. Outer `None`: what is due is not about it.
    pub fn statement(&self, name: &[u8]) -> Option<Option<&PreparedStatement>> {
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
            // A Query ends the unnamed one.
            _ => (name.is_empty() && due.expects == Expects::Query).then_some(None),
        })
    }

    /// The number of the name by which the server will hold the statement with this key.
    pub fn number_of(&self, key: u64) -> Option<u64> {
        self.latest().find_map(|due| match &due.on_success {
            OnSuccess::Define {
                statement, number, ..
            } if statement.key() == key && *number > 0 => Some(*number),
            OnSuccess::Hold { key: known, number } if *known == key => Some(*number),
            _ => None,
        })
    }

    /// The statement that the server will hold as its unnamed one, by its id. `None` = what is due is not about it.
    pub fn unnamed(&self) -> Option<u64> {
        self.latest().find_map(|due| match &due.on_success {
            OnSuccess::Define {
                statement,
                number: 0,
                ..
            } => Some(statement.id()),
            _ => matches!(due.expects, Expects::Query | Expects::OwnCommands).then_some(0),
        })
    }

    /// Whether the message at the front of the client waits for a description of ours.
    pub fn is_comparing(&self) -> bool {
        matches!(
            self.due.back(),
            Some(PendingResponse {
                on_success: OnSuccess::Compare { .. },
                ..
            })
        )
    }

    /// Whether a statement is under way that does more than read and write.
    pub fn may_change_session(&self) -> bool {
        self.due
            .iter()
            .any(|due| matches!(due.on_success, OnSuccess::Run(_)))
    }

    /// Whether a statement is under way that may change what literals mean.
    #[inline]
    pub fn may_change_literals(&self) -> bool {
        self.due.iter().any(|due| matches!(&due.on_success, OnSuccess::Run(effects) if effects.changes().iter().any(changes_literals)))
    }

    /// What the client waits for.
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

/// Whether a change takes away a statement of this name.
fn forgets(change: &SessionChange, name: &[u8]) -> bool {
    match change {
        SessionChange::DeallocateAll => !name.is_empty(),
        SessionChange::Deallocate(known) => known.as_bytes() == name,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
