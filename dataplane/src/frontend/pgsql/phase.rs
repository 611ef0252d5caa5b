//! How a session treats its client's next message, and why a request stops on its way.

use std::rc::Rc;

use quorumsql_io::ticker::micros;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use super::acquire::pipelining::QueuedRequest;
use super::attached::AttachedServer;
use super::input::messages::{MessageStep, refuse};
use super::plan::local::LocalBatch;
use super::request::{Request, Waiting};
use super::session::{End, PgsqlCore};
use crate::session::parts::Wait;

/// How the session treats the client's next message.
#[derive(Default)]
pub(crate) enum Phase {
    /// The message is served as soon as the previous request is answered.
    #[default]
    Serving,
    /// The message begins this request, which cannot be sent yet.
    Waiting(Box<Request>),
    /// The message waits for the answer to this request, which is in a pipeline.
    Queued(Box<QueuedRequest>),
    /// The message's batch has failed, so everything up to the Sync is dropped.
    SkipToSync,
    /// The proxy answers the message's batch without a server.
    Local(Box<LocalBatch>),
    /// The message is a BEGIN or SET that has failed in the proxy. The session ends with this
    /// error.
    Ending(Box<ErrorFields>),
}

/// Why a step does not let a request go on. [`super::run`] carries the decision out.
pub(crate) enum Stop {
    /// The request is over without a server: it is answered or refused, or the session ends.
    Over(MessageStep),
    /// The request is kept, and its message stays in the input until the next event.
    Hold,
    /// The request is kept for a dialogue, such as the wait for a connection.
    Dialogue,
    /// The request is kept until this wait is over.
    Wait(Wait),
    /// The request waits for a workload slot, and must not hold a connection meanwhile.
    Queue,
    /// A drain or a cutover holds the request.
    Drain,
    /// The deferred BEGIN must succeed first.
    Begin,
    /// The held connection must be given up, and the request be planned again.
    GiveWay,
    /// The open transaction may not go on, for this reason. Closing its connection rolls it back.
    Fenced(String),
}

impl Stop {
    /// Answers the request's first message with an error.
    #[cold]
    pub(crate) fn refuse(fields: ErrorFields) -> Self {
        Self::Over(refuse(fields))
    }

    #[cold]
    pub(crate) fn end(end: End) -> Self {
        Self::Over(MessageStep::End(end))
    }
}

impl Phase {
    #[inline]
    /// The request that waits for a connection.
    pub(crate) fn waiting(&self) -> Option<&Request> {
        if let Self::Waiting(request) = self {
            Some(request)
        } else {
            None
        }
    }

    /// The request that waits in a pipeline.
    #[inline]
    pub(crate) fn queued(&self) -> Option<&QueuedRequest> {
        if let Self::Queued(queued) = self {
            Some(queued)
        } else {
            None
        }
    }

    /// Takes the waiting request out. Any other phase stays as it is.
    #[inline]
    pub(crate) fn take_waiting(&mut self) -> Option<Box<Request>> {
        self.waiting()?;
        if let Self::Waiting(mut request) = std::mem::take(self) {
            request.end_wait();
            Some(request)
        } else {
            None
        }
    }

    /// Takes the local batch out, which leaves [`Self::Serving`]. Any other phase stays as it is.
    pub(crate) fn take_local(&mut self) -> Option<Box<LocalBatch>> {
        match std::mem::take(self) {
            Self::Local(batch) => Some(batch),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Keeps `request` until its message is handled again.
    pub(crate) fn keep(&mut self, mut request: Request) {
        request.waiting = Waiting::Since(micros());
        *self = Self::Waiting(Box::new(request));
    }

    /// Keeps `request` while a drain or a cutover holds it.
    pub(crate) fn hold(&mut self, mut request: Request) {
        request.waiting = Waiting::Held;
        *self = Self::Waiting(Box::new(request));
    }

    /// Whether a drain or a cutover holds the session's request.
    pub(crate) fn is_held(&self) -> bool {
        self.waiting()
            .is_some_and(|request| request.waiting == Waiting::Held)
    }

    /// The configuration of the waiting request, or else of the one in flight on `server`, or else
    /// the newest.
    pub(crate) fn config(&self, core: &PgsqlCore, server: Option<&AttachedServer>) -> Rc<Snapshot> {
        let in_flight = || server.map(|server| &server.request);
        core.config_of(self.waiting().or_else(in_flight))
    }
}

impl PgsqlCore {
    /// The configuration of `request`, or the newest if the request has none.
    pub(crate) fn config_of(&self, request: Option<&Request>) -> Rc<Snapshot> {
        request
            .and_then(|request| request.config.clone())
            .unwrap_or_else(|| self.ctx.config())
    }
}
