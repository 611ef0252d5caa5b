//! A PostgreSQL request that waits for the proof of its writer, before it is sent or with its
//! answer.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;

use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::input::messages::MessageStep;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{End, PgsqlSession};
use crate::session::parts::{UNPROVEN, Unproven, confirm_writer, is_unproven};
use crate::worker::session::{Interruption, Signal};

impl PgsqlSession {
    /// Continues if a `strong` read that was planned without proof has one now.
    #[cold]
    pub(crate) fn pass_unproven_read(
        &mut self,
        request: &mut Request,
        header: Header,
    ) -> ControlFlow<MessageStep> {
        let Request { proof, route, .. } = request;
        match proof.check_read(&self.core.ctx, Protocol::Pgsql, route) {
            None => Continue(()),
            Some(Unproven::Wait(wait)) => Break(self.phase.wait_for(std::mem::take(request), wait)),
            Some(Unproven::Refuse(error)) => Break(self.refuse(&ErrorFields::error(error), header)),
        }
    }

    /// Checks the proof for a write to `hostgroup`. Breaks if the request waits, and continues with
    /// the reason if it must be refused.
    #[inline]
    pub(crate) fn check_write(
        &mut self,
        request: &mut Request,
        hostgroup: HostgroupId,
    ) -> ControlFlow<MessageStep, Option<String>> {
        let mut proof = std::mem::take(&mut request.proof);
        // An open batch has begun to run, so only its answer can wait.
        let may_commit = || {
            let status = self.status();
            status != TransactionStatus::Failed
                && !self.is_in_batch()
                && request.may_change_data()
                && request.may_commit_in(status)
        };
        let unproven = proof.check_write(&self.core.ctx, Protocol::Pgsql, hostgroup, may_commit);
        request.proof = proof;
        match unproven {
            None => Continue(None),
            Some(Unproven::Refuse(text)) => Continue(Some(text)),
            Some(Unproven::Wait(wait)) => {
                // Reads may need the slot.
                request.admission.withdraw();
                request.cache.leave();
                Break(self.phase.wait_for(std::mem::take(request), wait))
            }
        }
    }

    /// Whether the server's bytes must stay unread until the writer is proven.
    #[inline]
    pub(crate) fn must_hold_answer(&mut self) -> bool {
        let server = required(self.server.as_deref_mut());
        if server.awaits_write
            && server.request.may_change_data()
            && server.may_commit()
            && is_unproven(&self.core.ctx, &server.conn)
        {
            server.lacks_proof = true;
        }
        server.lacks_proof
    }

    #[inline]
    pub(crate) fn holds_answer(&self) -> bool {
        (self.server.as_ref()).is_some_and(|server| server.lacks_proof)
    }

    /// Relays a held answer once the writer is proven. Otherwise the connection counts as lost.
    pub(crate) async fn prove(&mut self) -> Result<(), End> {
        let server = required(self.server.as_deref_mut());
        // The server has answered, so this wait is no write stall.
        server.conn.end_write(false);
        let confirmed = {
            let confirm = pin!(confirm_writer(&self.core.ctx, &server.conn));
            // Requests before a Terminate run even if the client is gone.
            if self.input.has_said_goodbye() {
                Ok(confirm.await)
            } else {
                self.entry.watch(&mut self.link, confirm).await
            }
        };
        match confirmed {
            Ok(Ok(())) => {
                server.lacks_proof = false;
                self.on_server()
            }
            Ok(Err(cause)) => self.lose(cause.into()),
            Err(Interruption::ClientGone) => Err(End::Quiet),
            Err(Interruption::Signal(signal @ Signal::Kill)) if !server.may_commit() => {
                self.on_signal(signal)
            }
            Err(Interruption::Signal(_)) => {
                server.end_replay();
                self.lose(UNPROVEN.into())
            }
        }
    }
}
