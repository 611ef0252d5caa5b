//! A MySQL request that waits for the proof of its writer, before it is sent or with its answer.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{StatementClass, Transaction};

use super::relay::RunningRequest;
use crate::frontend::drive::Next;
use crate::frontend::mysql::failure::retry::Remedy;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::run::Progress;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::session::parts::{UNPROVEN, Unproven, confirm_writer};
use crate::worker::session::Interruption;

impl Request {
    /// Whether the request's success may tell the client that a write is stored.
    pub(crate) fn may_confirm_write(&self, session: &SessionState) -> bool {
        let ends_nothing = matches!(
            self.traits.class,
            StatementClass::Transaction(Transaction::Begin { .. } | Transaction::Rollback)
        ) && !session.affinity.pins.in_transaction();
        session.affinity.writes > Writes::Nominal && self.may_commit(session) && !ends_nothing
    }

    /// Whether the request itself may change data.
    pub(crate) fn may_change_data(&self) -> bool {
        let is_harmless = self.traits.class.changes_no_data() || self.facts.is_harmless_mix;
        !is_harmless || self.traits.effects.intersects(UNSEEN_WRITES)
    }
}

impl MysqlSession {
    /// Continues if a `strong` read that was planned without proof has one now.
    #[cold]
    pub(crate) fn pass_unproven_read(
        &mut self,
        mut request: Request,
    ) -> ControlFlow<Next, Request> {
        let Request { proof, route, .. } = &mut request;
        match proof.check_read(&self.core.ctx, Protocol::Mysql, route) {
            None => Continue(request),
            Some(Unproven::Wait(wait)) => Break(self.start_dialogue(Task::Wait(request, wait))),
            Some(Unproven::Refuse(error)) => Break(self.fail(request, error)),
        }
    }

    /// Checks the proof for a request that is about to be sent to `server`.
    #[inline]
    pub(crate) fn check_write(
        &self,
        server: &PooledConnection<Mysql>,
        request: &mut Request,
    ) -> Option<Unproven<String>> {
        let mut proof = std::mem::take(&mut request.proof);
        let may_commit = || request.may_confirm_write(&self.state) && !server.is_cut();
        let unproven = proof.check_write(
            &self.core.ctx,
            Protocol::Mysql,
            server.hostgroup(),
            may_commit,
        );
        request.proof = proof;
        unproven
    }

    /// Lets a write wait without its connection and its slot, which reads may need, or refuses it.
    #[cold]
    pub(crate) fn hold_write(
        &mut self,
        server: PooledConnection<Mysql>,
        mut request: Request,
        unproven: Unproven<String>,
    ) -> Next {
        let wait = match unproven {
            Unproven::Wait(wait) => wait,
            Unproven::Refuse(text) => return self.refuse_fenced(request, Some(server), text),
        };
        // A deferred BEGIN has just opened its transaction.
        request.on_held |= self.state.affinity.pins.in_transaction();
        if request.on_held {
            self.held = Some(server);
        } else {
            self.core.release(server);
        }
        request.admission.withdraw();
        request.cache.leave();
        self.start_dialogue(Task::Wait(request, wait))
    }

    /// Leaves the server's bytes unread until the writer is proven.
    #[cold]
    pub(crate) fn hold_answer(&mut self) -> Next {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Running(running) => self.start_dialogue(Task::Prove(running)),
            Phase::Idle | Phase::Queued(_) | Phase::Dialogue(_) => Next::End,
        }
    }

    /// Relays a held answer once the writer is proven. Otherwise the outcome is unknown.
    pub(crate) async fn prove(&mut self, mut running: Box<RunningRequest>) -> Next {
        // The server has answered, so this wait is no write stall.
        running.server.end_write(false);
        let confirmed = {
            let confirm = pin!(confirm_writer(&self.core.ctx, &running.server));
            self.entry.watch(&mut self.link, confirm).await
        };
        let scanner = &running.scanner;
        let is_start = scanner.last_sequence().is_none() && scanner.at_packet_boundary();
        self.phase = Phase::Running(running);
        let cause = match confirmed {
            Ok(Ok(())) => return self.run(Progress::Answer).into(),
            Ok(Err(cause)) => cause,
            Err(Interruption::ClientGone) => return self.on_loss(Interruption::ClientGone.into()),
            Err(Interruption::Signal(_)) => UNPROVEN,
        };
        self.apply_remedy(Remedy::Unknown { cause, is_start })
    }
}
