//! The relay step: passes a server's messages to the client by their tags. Rows are never decoded,
//! and a read that needs no change is forwarded without a copy.

use std::error::Error;

use quorumsql_config::Protocol;
use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_io::Chunk;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess};
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::scanner::MessagePart;
use quorumsql_wire::sql::{StatementClass, Transaction};

use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::failure::error::ReadOnly;
use crate::frontend::pgsql::failure::failover::ends_ack_wait;
use crate::frontend::pgsql::failure::retry::{Refusal, RunOnWriter, describes_sequence};
use crate::frontend::pgsql::run::Progress;
use crate::frontend::pgsql::{End, Exchange, PgsqlSession};
use crate::worker::kill::{KillAuthority, KillOutcome, KillRequest};

/// The bytes that the client gets in place of a message; `None` passes the message unchanged. An
/// error says why the connection cannot be used any more.
pub(crate) type Replacement = Result<Option<Vec<u8>>, Box<dyn Error>>;

/// One read from the server on its way to the client.
pub(crate) struct Relay {
    chunk: Chunk,
    /// The offset in `chunk` after the last handled message.
    at: usize,
    /// The bytes that the client gets in place of `chunk[..done]`.
    edited: Vec<u8>,
    done: usize,
    /// Why the connection cannot be used any more.
    lost: Option<Box<dyn Error>>,
}

impl PgsqlSession {
    /// Relays the bytes that the server has sent, including the remainder of the previous read.
    pub(crate) fn on_server(&mut self) -> Result<(), End> {
        if self.must_hold_answer() {
            return Ok(());
        }
        let Some(chunk) = self.attached().server.rest.take() else {
            return Ok(());
        };
        let mut answer = Relay {
            chunk,
            at: 0,
            edited: Vec::new(),
            done: 0,
            lost: None,
        };
        let _never_breaks = self.run(Progress::Answer(&mut answer));
        self.forward(answer)
    }

    /// Handles messages up to the end of a request's answer, and returns true there. Returns false
    /// at the end of the read.
    #[inline]
    pub(crate) fn relay(&mut self, answer: &mut Relay) -> bool {
        let chunk = &answer.chunk[..];
        let edited = &mut answer.edited;
        let mut done = answer.done;
        let mut at = answer.at;
        let mut is_answered = false;
        answer.lost = loop {
            // An error may have dropped the connection, and with it the rest of the answer.
            let Some(server) = self.server.as_mut().filter(|server| !server.is_killing()) else {
                break None;
            };
            let is_inspected = server.has_mirrored || matches!(server.exchange, Exchange::Killed);
            if !is_inspected && server.conn.scanner.pending() == 0 {
                at += server.conn.due.take_plain(&chunk[at..]);
            }
            let (message, body, size) = match server.conn.scanner.next(&chunk[at..]) {
                Ok(
                    MessagePart::Whole { tag, body, size } | MessagePart::Start { tag, body, size },
                ) => (tag, body, size),
                Ok(MessagePart::Rest { size }) => {
                    if server.has_mirrored {
                        server.tally_for_mirror(None, &chunk[at..at + size]);
                    }
                    if server.hides_rest {
                        edited.extend_from_slice(&chunk[done..at]);
                        done = at + size;
                    }
                    at += size;
                    continue;
                }
                Ok(MessagePart::Need) => break None,
                Err(error) => break Some(error.into()),
            };
            if server.has_mirrored {
                server.tally_for_mirror(Some(message), body);
            }
            match self.on_server_message(message, body, &chunk[at..at + size], &mut is_answered) {
                Ok(None) => {}
                Ok(Some(text)) => {
                    edited.extend_from_slice(&chunk[done..at]);
                    edited.extend_from_slice(&text);
                    done = at + size;
                }
                Err(error) => break Some(error),
            }
            at += size;
            self.server
                .iter_mut()
                .for_each(|server| server.hides_rest = done == at);
            if is_answered {
                break None;
            }
        };
        (answer.done, answer.at) = (done, at);
        is_answered
    }

    /// Sends the handled messages to the client, unless the request is to be repeated.
    #[inline]
    fn forward(&mut self, answer: Relay) -> Result<(), End> {
        let Relay {
            mut chunk,
            at,
            mut edited,
            mut done,
            lost,
        } = answer;
        if let Some(server) = self.server.as_mut().filter(|_| lost.is_none())
            && server.withhold_notices(&mut edited, &chunk[done..at])
        {
            done = at;
        }
        if let Some(server) = self
            .server
            .as_mut()
            .filter(|server| matches!(server.exchange, Exchange::Repeatable(_)))
        {
            match &lost {
                Some(cause) if cause.is::<ReadOnly>() || cause.is::<RunOnWriter>() => {
                    let server = required(self.server.take());
                    self.run_again(*server, &cause.to_string());
                    return Ok(());
                }
                Some(cause) if server.may_retry(Failure::Lost) => {
                    return self.lose(cause.to_string());
                }
                // The client is about to read part of the answer, so a repeat is no longer
                // possible.
                _ if done < at || !edited.is_empty() => server.end_replay(),
                _ => {}
            }
        }
        if let Some(server) = self.server.as_mut().filter(|_| at < chunk.len()) {
            // A read that filled its buffer is likely followed by more data.
            let chunks = self.core.ctx.chunks();
            let mut rest = if chunk.spare() == 0 {
                chunks.take_large()
            } else {
                chunks.take()
            };
            rest.extend_from_slice(&chunk[at..]);
            server.rest = Some(rest);
        }
        if let Some(server) = &mut self.server
            && server.request.cache.is_used()
        {
            server.store_result(self.core.scope(), [&edited, &chunk[done..at]]);
        }
        if done == 0 && edited.is_empty() && self.output.is_none() {
            chunk.truncate(at);
            self.output = (!chunk.is_empty()).then_some(chunk);
        } else {
            edited.extend_from_slice(&chunk[done..at]);
            if !edited.is_empty() {
                self.write_to_client(&edited);
            }
        }
        lost.map_or(Ok(()), |cause| self.lose(cause.to_string()))
    }

    /// Handles one message, of which `raw` has arrived. Sets `is_answered` if it ends a request.
    fn on_server_message(
        &mut self,
        message: u8,
        body: &[u8],
        raw: &[u8],
        is_answered: &mut bool,
    ) -> Replacement {
        let server = required(self.server.as_deref_mut());
        if message == tag::DATA_ROW && server.conn.due.relays_rows() {
            return Ok(if matches!(server.exchange, Exchange::Killed) {
                server.confirm_kill(raw)
            } else {
                None
            });
        }
        if server.awaits_write && matches!(message, tag::COMMAND_COMPLETE | tag::READY) {
            server.check_success()?;
        }
        if (server.is_confirming || server.awaits_write && message == tag::READY)
            && server.confirm_commit(&self.core, message, body)?
        {
            return Ok(Some(Vec::new()));
        }
        if server.conn.due.is_attempt_next()
            && !matches!(message, tag::PARAMETER_STATUS | tag::NOTIFICATION)
        {
            return self.on_attempt_message(message, body, raw);
        }
        match message {
            tag::NOTICE if ends_ack_wait(body) => return Err(server.unacknowledged()),
            tag::NOTICE if server.conn.due.is_own_next() => {
                return on_warning(body).map(|_| Some(Vec::new()));
            }
            tag::NOTICE if server.is_unwanted(body) => return Ok(Some(Vec::new())),
            tag::NOTICE if server.may_retry(Failure::Lost) => return on_warning(body),
            tag::NOTICE => return Ok(server.hold_kill(body, raw).map(|()| Vec::new())),
            tag::NOTIFICATION => {
                self.deadline.end_idleness();
                return Ok(server.with_sender(
                    &self.core.ctx.shared().notifiers,
                    self.entry.id(),
                    raw,
                ));
            }
            tag::PARAMETER_STATUS => {
                return server.on_parameter(&mut self.state, &self.identity, body);
            }
            tag::ERROR => return self.on_error(body, raw),
            tag::COMMAND_COMPLETE => server.on_complete(
                &mut self.core,
                &self.entry,
                &mut self.state,
                &self.identity,
                body,
            ),
            tag::DATA_ROW
                if server
                    .conn
                    .due
                    .head()
                    .is_some_and(|head| matches!(head.on_success, OnSuccess::ReadSettings)) =>
            {
                server.on_setting_row(&mut self.core, &mut self.state, &self.identity, body)
            }
            tag::DATA_ROW if server.is_checking() => server.on_check_row(body),
            tag::PARAMETER_DESCRIPTION | tag::ROW_DESCRIPTION | tag::NO_DATA => {
                if describes_sequence(body) && self.on_refusal(Refusal::Statement) {
                    return Err(RunOnWriter.into());
                }
                let server = required(self.server.as_deref_mut());
                if server
                    .on_description(&mut self.state, &self.identity, message, body)
                    .is_err()
                {
                    self.fail(&ErrorFields::error(NodeError::StalePlan));
                }
            }
            // Only a Query that has reused a plan gets this message, for a portal that it lacks.
            tag::CLOSE_COMPLETE
                if (server.conn.due.head()).is_some_and(|head| head.expects == Expects::Query) =>
            {
                return Ok(Some(Vec::new()));
            }
            tag::COPY_IN => {
                server.exchange = Exchange::Copying {
                    has_early_sync: false,
                }
            }
            tag::READY => {
                let status = TransactionStatus::decode(body)?;
                let was = std::mem::replace(&mut server.conn.status, status);
                // COMMIT and ROLLBACK may chain a new transaction. A BEGIN inside a transaction
                // does not: PostgreSQL only warns.
                let is_chained = || {
                    let ends = [Transaction::Commit, Transaction::Rollback];
                    ends.map(StatementClass::Transaction)
                        .contains(&server.request.class)
                };
                if status == TransactionStatus::Idle && was != status {
                    // The coarse clock suffices, because its errors cancel out in a sum.
                    let lasted = self
                        .core
                        .ctx
                        .ticker()
                        .since(self.entry.transaction_began.get());
                    server
                        .conn
                        .traffic()
                        .transaction_micros
                        .add(lasted.as_micros() as u64);
                }
                if status != TransactionStatus::Idle
                    && (was == TransactionStatus::Idle || is_chained())
                {
                    self.entry.begin_transaction(self.core.ctx.ticker());
                }
            }
            _ => {}
        }
        let server = required(self.server.as_deref_mut());
        let is_hidden = server.conn.due.is_own_next();
        if let Some(done) = server.conn.due.take(message)? {
            let ends_request = message == tag::READY && done.expects != Expects::OwnCommands;
            if ends_request && server.conn.status == TransactionStatus::Idle {
                server.conn.traffic().transactions.add(1);
            }
            self.on_success(done);
            *is_answered = ends_request;
        }
        Ok(is_hidden.then(Vec::new))
    }

    /// Asks the session's node, and goes on with the server's answer.
    pub(crate) async fn kill(&mut self) -> Result<(), End> {
        let Exchange::Killing {
            session,
            query_only,
            warning,
        } = std::mem::take(&mut self.attached().server.exchange)
        else {
            unreachable!("the request waits for a kill");
        };
        let authority = KillAuthority::User {
            protocol: Protocol::Pgsql,
            name: self.core.origin.user.to_string(),
            query_only,
        };
        match self
            .core
            .ctx
            .shared()
            .kill(KillRequest { session, authority })
            .await
        {
            KillOutcome::Killed => self.attached().server.exchange = Exchange::Killed,
            KillOutcome::Denied | KillOutcome::NoSession => self.write_to_client(&warning),
        }
        // A session that has ended itself gets no row.
        self.entry
            .interrupt()
            .map_or(Ok(()), |signal| self.on_signal(signal))?;
        match self.server {
            Some(_) => self.on_server(),
            // The signal has cost the connection, and the client has been told.
            None => Ok(()),
        }
    }
}

/// Treats a shutdown warning as the loss of the connection. A server that crashes or is stopped in
/// immediate mode sends such a warning and then closes.
#[cold]
pub(crate) fn on_warning(body: &[u8]) -> Replacement {
    match ErrorFields::decode(body) {
        Ok(fields)
            if matches!(
                fields.kind(),
                ServerErrorKind::Terminated | ServerErrorKind::Crashed
            ) =>
        {
            Err(fields.message.into())
        }
        _ => Ok(None),
    }
}
