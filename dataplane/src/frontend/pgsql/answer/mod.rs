//! The answer step: [`relay`] passes the server's messages to the client, and [`settle`] applies
//! them to the session. A message that needs the failure step is handed back as a [`Trouble`].

pub(crate) mod commit;
pub(crate) mod process_ids;
pub(crate) mod relay;
mod reuse;
mod settings;
pub(crate) mod settle;
pub(crate) mod withheld;
pub(crate) mod writer_proof;

use std::error::Error;
use std::rc::Rc;

use quorumsql_servers::pool::snapshot::Snapshot;

use super::attached::AttachedServer;
use super::client::ClientSide;
use super::input::deadline::Deadline;
use super::login::identity::PgsqlIdentity;
use super::phase::Phase;
use super::session::PgsqlCore;
use super::state::SessionState;
use super::transaction::LocalTransaction;
use crate::worker::session::SessionGuard;

/// The parts of a session that an answer may change. The connection cannot be given up, and the
/// phase stays as it is.
pub(crate) struct Answering<'a> {
    pub(crate) server: &'a mut AttachedServer,
    pub(crate) state: &'a mut SessionState,
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) deadline: &'a mut Deadline,
    pub(crate) client: &'a mut ClientSide,
    pub(crate) transaction: &'a mut LocalTransaction,
    pub(crate) identity: &'a PgsqlIdentity,
    pub(crate) entry: &'a SessionGuard,
    pub(crate) phase: &'a Phase,
}

/// A server's message, of which `raw` has arrived.
#[derive(Clone, Copy)]
pub(crate) struct ServerMessage<'a> {
    pub(crate) tag: u8,
    pub(crate) body: &'a [u8],
    pub(crate) raw: &'a [u8],
}

/// Why the answer step cannot handle a message by itself.
pub(crate) enum Trouble {
    /// The connection cannot be used any more, for this reason.
    Lost(Box<dyn Error>),
    /// The message is an ErrorResponse.
    Error,
    /// This ErrorResponse counts as the answer to the client's first message.
    ErrorInstead(Vec<u8>),
    /// The message describes the rows of a sequence, which only the writer knows.
    SequenceRows,
    /// The message describes other rows than the client knows of its statement.
    StalePlan,
}

impl<E: Into<Box<dyn Error>>> From<E> for Trouble {
    #[cold]
    fn from(cause: E) -> Self {
        Self::Lost(cause.into())
    }
}

/// The bytes that the client gets in place of a message; `None` passes the message unchanged.
pub(crate) type Replacement<E = Trouble> = Result<Option<Vec<u8>>, E>;

impl Answering<'_> {
    #[inline]
    fn config(&self) -> Rc<Snapshot> {
        self.phase.config(self.core, Some(self.server))
    }
}
