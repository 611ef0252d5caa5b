//! The steps of a PostgreSQL request, in order. [`crate::session::parts`] describes the steps and
//! their parts.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::frame::Header;

use super::messages::MessageStep;
use super::relay::Relay;
use super::request::Request;
use super::{PgsqlSession, Phase};

/// The input that advances a request.
pub(super) enum Progress<'a> {
    /// The client's next message begins a request, or resumes it after a wait.
    Request(&'a Rc<Snapshot>, Header, Source<'a>),
    /// The server has sent more of its answer.
    Answer(&'a mut Relay),
}

/// The message that begins a request.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// A Query with this text.
    Query(&'a [u8]),
    /// The first message of a batch, with all input that follows it.
    Batch(&'a [u8]),
    /// A FunctionCall of the function with this OID.
    FunctionCall(u32),
}

impl PgsqlSession {
    /// Takes a request as far as it can go without a wait. Each step either continues, or breaks
    /// with the [`MessageStep`] for the client's next message. After a wait the request starts
    /// again from the top, and passes through the steps that it has completed.
    pub(super) fn run(&mut self, progress: Progress<'_>) -> ControlFlow<MessageStep> {
        match progress {
            Progress::Request(config, header, source) => {
                let mut request = match self.phase.take_waiting() {
                    Some(request) => *request,
                    None => self.plan(config, header, source)?,
                };
                request.config = Some(Rc::clone(config));
                if request.terminated.is_some() || request.attempts.is_delayed() {
                    return Break(self.phase.wait(request, MessageStep::Dialogue));
                }
                if let Break(step) = self.judge(config, &mut request) {
                    return Break(self.phase.wait(request, step));
                }
                if request.cache.is_used() {
                    request = self.cache(config, request, header)?;
                }
                if request.admission.is_limited() {
                    request = self.admit(config, request, header)?;
                }
                self.pass_fence(&mut request, header)?;
                if let Break(step) = self.acquire(config, &request) {
                    return Break(self.phase.wait(request, step));
                }
                self.send(config, request);
            }
            Progress::Answer(answer) => {
                while self.relay(answer) {
                    self.settle();
                }
            }
        }
        Continue(())
    }
}

impl Phase {
    /// Keeps `request` while its message waits for `step`.
    pub(super) fn wait(&mut self, mut request: Request, step: MessageStep) -> MessageStep {
        request.begin_wait();
        *self = Self::Waiting(Box::new(request));
        step
    }
}
