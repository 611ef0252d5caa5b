//! The sequence of steps for a MySQL statement. [`crate::session::parts`] describes the steps and
//! their parts.

use std::ops::ControlFlow::{self, Break};
use std::pin::pin;

use quorumsql_errors::NodeError;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::pool::pipelining::PlainRead;

use super::acquire::Acquired;
use super::plan::NewStatement;
use super::request::Request;
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;
use crate::session::parts::Wait;
use crate::worker::session::{Interruption, NoConnection, Signal};

/// An event that advances a statement.
#[expect(
    clippy::large_enum_variant,
    reason = "only an argument; a box would allocate"
)]
pub(crate) enum Progress {
    /// The client has sent a statement, or the wait of a request is over.
    Request(Source),
    /// The server has sent more of its answer.
    Answer,
}

/// Where a request comes from.
#[expect(
    clippy::large_enum_variant,
    reason = "only an argument; a box would allocate"
)]
pub(crate) enum Source {
    New(NewStatement),
    Planned(Request),
}

impl MysqlSession {
    /// Advances a statement as far as possible without waiting. Each step either continues, or
    /// breaks with the session's [`Next`]. After a wait the request starts again from the top and
    /// skips the steps that are done.
    pub(crate) fn run(&mut self, progress: Progress) -> ControlFlow<Next, !> {
        match progress {
            Progress::Request(source) => {
                let mut request = match source {
                    Source::New(statement) => self.plan(statement)?,
                    Source::Planned(request) => request,
                };
                if request.packet.is_killed {
                    return Break(self.fail(request, NodeError::Canceled));
                }
                if let Some(saved) = self.state.warnings.saved_answer(&request) {
                    self.end_request(&request, RowCounts::default());
                    return Break(saved.send(self.reply(), request.packet.sequence));
                }
                if request.attempts.is_delayed() && request.command.runs() {
                    let delay = Wait::Delay(request.attempts.take_delay());
                    return Break(self.start_dialogue(Task::Wait(request, delay)));
                }
                if self.holds().is_holding() && self.must_await_turn(&mut request) {
                    return Break(self.start_dialogue(Task::Wait(request, Wait::Turn)));
                }
                if let Break(catalog) = self.judge(&mut request) {
                    return Break(self.start_dialogue(Task::Wait(request, Wait::Catalog(catalog))));
                }
                if self.lacks_earlier_verdict(&request) {
                    return Break(self.await_earlier_verdict(request));
                }
                if request.route.read().lacks_proof {
                    request = self.pass_unproven_read(request)?;
                }
                if request.cache.is_used() {
                    request = self.cache(request)?;
                }
                if request.admission.is_limited() {
                    request = self.admit(request)?;
                }
                self.skip_ignored_set(&request)?;
                if request.read.is_some() {
                    self.judge_for_pipeline(&mut request);
                }
                Break(match self.acquire(&request) {
                    Acquired::Ready(server) => self.send(server, request),
                    Acquired::Early(server, early) => self.send_early(server, request, early),
                    Acquired::Pending(server) => {
                        request.read.iter_mut().for_each(PlainRead::note_wait);
                        self.start_dialogue(Task::Acquire(request, server))
                    }
                })
            }
            Progress::Answer => {
                let answered = self.relay()?;
                Break(self.settle(answered))
            }
        }
    }

    #[cold]
    pub(crate) fn await_earlier_verdict(&mut self, mut request: Request) -> Next {
        request.is_judged = false;
        request.cache.leave();
        let wait = self.core.verdict_wait(
            &request.config.mysql,
            request.route.hostgroup(),
            request.facts.sets_context(),
        );
        self.start_dialogue(Task::Wait(request, wait))
    }

    /// Runs a request that has waited, or that needs no plan.
    pub(crate) fn resume(&mut self, request: Request) -> Next {
        self.run(Progress::Request(Source::Planned(request))).into()
    }

    /// Waits, and then resumes or fails the request.
    pub(crate) async fn await_request(&mut self, mut request: Request, wait: Wait) -> Next {
        let is_queued = matches!(wait, Wait::Slot | Wait::Turn);
        // A queued request holds no connection that only soft pins keep.
        if is_queued && self.held.is_some() && !self.state.affinity.pins.is_hard() {
            request.on_held = false;
            if Box::pin(self.give_back_held()).await == Next::End {
                let _told = self.fail(request, NodeError::PinnedConnectionLost);
                return Next::End;
            }
        }
        let waited = {
            let Request {
                cache, admission, ..
            } = &mut request;
            let finish = pin!(wait.finish(&self.core, &self.entry, cache, admission));
            self.entry.watch(&mut self.link, finish).await
        };
        if is_queued && waited.is_err() {
            request.count_unsent(self.log());
        }
        match waited {
            Ok(Ok(())) if matches!(wait, Wait::Verdict(_)) && self.core.hold.must_wait() => {
                return self.fail(request, NodeError::TriggersUnchecked);
            }
            Ok(Ok(())) => {
                if let Wait::Catalog(wait) = &wait {
                    let ticket = self.ticket_for(&request, &wait.view);
                    self.judge_by(&mut request, &wait.view, ticket);
                    self.place(&mut request);
                }
            }
            Ok(Err(refusal)) => return self.refuse_limited(request, &refusal),
            // The later steps detect whether the server is still usable.
            Err(Interruption::Signal(Signal::ServerGone | Signal::Stalled)) => {
                request.is_judged = false
            }
            Err(other) => return self.on_no_connection(request, NoConnection::Interrupted(other)),
        }
        self.resume(request)
    }
}
