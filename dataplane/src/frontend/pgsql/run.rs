//! The steps of a PostgreSQL request, in order. [`crate::session::parts`] describes the steps and
//! their parts.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::Suspect;

use super::answer::relay::Relay;
use super::input::messages::MessageStep;
use super::plan::admission::workload_error;
use super::request::{Request, Waiting};
use super::{End, PgsqlSession, Phase};
use crate::session::parts::Wait;
use crate::worker::session::{Interruption, Signal};

/// The input that advances a request.
pub(crate) enum Progress<'a> {
    /// The client's next message begins a request, or resumes it after a wait.
    Request(&'a Rc<Snapshot>, Header, Source<'a>),
    /// The server has sent more of its answer.
    Answer(&'a mut Relay),
}

/// The message that begins a request.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// A Query with this text.
    Query(&'a [u8]),
    /// The first message of a batch, with all input that follows it.
    Batch(&'a [u8]),
    /// A FunctionCall of the function with this OID.
    FunctionCall(u32),
}

impl<'a> Source<'a> {
    /// The text of a Query, or the input from a batch's first message on.
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Query(bytes) | Self::Batch(bytes) => bytes,
            Self::FunctionCall(_) => &[],
        }
    }
}

impl PgsqlSession {
    /// Takes a request as far as it can go without a wait. Each step either continues, or breaks
    /// with the [`MessageStep`] for the client's next message. After a wait the request starts
    /// again from the top, and passes through the steps that it has completed.
    pub(crate) fn run(&mut self, progress: Progress<'_>) -> ControlFlow<MessageStep> {
        match progress {
            Progress::Request(config, header, source) => {
                let mut request = match self.phase.take_waiting() {
                    Some(request) => *request,
                    None => self.plan(config, header, source)?,
                };
                request.config = Some(Rc::clone(config));
                // A cancel request that came during the scan is the session's next event.
                if self.input.scan.is_some() && self.entry.has_signal(Signal::KillQuery) {
                    return Break(self.phase.wait(request, MessageStep::Hold));
                }
                if request.terminated.is_some() {
                    return Break(self.phase.wait(request, MessageStep::Dialogue));
                }
                if request.attempts.is_delayed() {
                    let delay = Wait::Delay(request.attempts.take_delay());
                    return Break(self.phase.wait_for(request, delay));
                }
                if self.cutovers().may_concern(self.entry.log.opened()) {
                    self.pass_cutover(&mut request)?;
                }
                if (self.server.as_ref()).is_some_and(|server| server.pins.may_give_way()) {
                    self.pass_held_connection(&config.pgsql, &request)?;
                }
                if (request.verdict.texts()).any(|text| !text.read_settings.is_empty()) {
                    self.pass_read_settings(&config.pgsql, &request, header)?;
                }
                if let Break(wait) = self.judge(config, &mut request) {
                    return Break(self.phase.wait_for(request, wait));
                }
                if request.verdict.suspects.has(&Suspect::Anything) {
                    self.learn_settings(&config.pgsql, &request, source.bytes());
                }
                if self.core.hold.is_active()
                    && let Break(wait) = self.pass_hold(config, &mut request)
                {
                    return Break(self.phase.wait_for(request, wait));
                }
                if request.route.read().lacks_proof {
                    self.pass_unproven_read(&mut request, header)?;
                }
                if request.cache.is_used() {
                    request = self.cache(config, request, header)?;
                }
                if request.admission.is_limited() {
                    request = self.admit(config, request, header)?;
                }
                self.pass_fence(&mut request, header)?;
                if request.read.is_some() {
                    self.judge_for_pipeline(config, &mut request);
                }
                if request.route.read().must_wait {
                    self.acquire_early(config, &request, source);
                }
                if let Break(step) = self.acquire(config, &mut request, source) {
                    request.read.iter_mut().for_each(PlainRead::note_wait);
                    return Break(self.phase.wait(request, step));
                }
                if self.identity.is_welcome_guessed {
                    self.pass_string_mode(source)?;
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

    /// Waits for the first thing that the waiting request lacks. The request then enters
    /// [`Self::run`] again, unless it has failed.
    pub(crate) async fn await_request(&mut self) -> Result<(), End> {
        if let Phase::Waiting(request) = &mut self.phase {
            if let Some(terminated) = request.terminated.take() {
                if let Some(error) = Box::pin(terminated.error_if_killed(&self.core)).await {
                    self.fail(&error);
                }
                return Ok(());
            }
            if let Some(wait) = request.wait.take() {
                let waited = {
                    let Request {
                        cache, admission, ..
                    } = &mut **request;
                    let finish = pin!(wait.finish(&self.core, &self.entry, cache, admission));
                    // Requests before a Terminate run even if the client is gone.
                    if self.input.has_said_goodbye() {
                        Ok(finish.await)
                    } else {
                        self.entry.watch(&mut self.link, finish).await
                    }
                };
                match waited {
                    Ok(Ok(()))
                        if matches!(wait, Wait::Verdict(_)) && self.core.hold.must_wait() =>
                    {
                        self.fail(&ErrorFields::error(NodeError::TriggersUnchecked));
                    }
                    Ok(Ok(())) => {}
                    Ok(Err(refusal)) => self.fail(&workload_error(&refusal)),
                    Err(Interruption::ClientGone) => return Err(End::Quiet),
                    Err(Interruption::Signal(signal)) => return self.on_signal(signal),
                }
                return Ok(());
            }
        }
        match &mut self.server {
            None => self.await_connection().await,
            Some(server) => {
                // A cancel request that has not arrived yet would hit the next statement.
                server.conn.await_cancel().await;
                Ok(())
            }
        }
    }
}

impl Phase {
    /// Keeps `request` while its message waits for `step`.
    pub(crate) fn wait(&mut self, request: Request, step: MessageStep) -> MessageStep {
        self.keep(request);
        step
    }

    /// Keeps `request` until its message is handled again.
    pub(crate) fn keep(&mut self, mut request: Request) {
        request.waiting = Waiting::Since(micros());
        *self = Self::Waiting(Box::new(request));
    }

    /// Keeps `request` while a drain or a cutover holds it.
    pub(crate) fn hold(&mut self, mut request: Request) -> MessageStep {
        request.waiting = Waiting::Held;
        *self = Self::Waiting(Box::new(request));
        MessageStep::Hold
    }

    /// Keeps `request` until a dialogue has performed `wait`.
    pub(crate) fn wait_for(&mut self, mut request: Request, wait: Wait) -> MessageStep {
        request.wait = Some(wait);
        self.wait(request, MessageStep::Dialogue)
    }
}
