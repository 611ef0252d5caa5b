//! The waits of a request before it is sent. After each wait, the request enters
//! [`PgsqlSession::run`] again.

use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_observe::logs;

use super::admission::error_of;
use super::{End, PgsqlSession, Phase};
use crate::session::parts::Admission;
use crate::worker::session::Interruption;

impl PgsqlSession {
    /// Waits for the first thing that the waiting request lacks.
    pub(super) async fn await_request(&mut self) -> Result<(), End> {
        if let Phase::Waiting(request) = &mut self.phase {
            if let Some(terminated) = request.terminated.take() {
                Box::pin(self.fail_if_ended_on_purpose(*terminated)).await;
                return Ok(());
            }
            if request.attempts.is_delayed() {
                let delay = request.attempts.take_delay();
                return self.wait_for(driver::sleep(delay)).await;
            }
            if std::mem::take(&mut request.awaits_resume) {
                return Box::pin(self.await_resume()).await;
            }
            if let Some(wait) = request.verdict.catalog.clone() {
                return self
                    .wait_for(wait.finish(&Rc::clone(&self.ctx.catalogs)))
                    .await;
            }
            if let Some(wait) = request.cache.wait(self.identity.scope(&self.ctx)) {
                return self.wait_for(wait).await;
            }
            if request.admission.is_queued() {
                let admission = std::mem::take(&mut request.admission);
                return self.await_turn(admission).await;
            }
        }
        let Some(server) = &mut self.server else {
            return self.await_connection().await;
        };
        // A cancel request that has not arrived yet would hit the next statement.
        if let Some(cancel) = server.conn.cancel.take() {
            let _is_over = cancel.await;
        }
        Ok(())
    }

    /// Waits for a workload slot, and gives `admission` back to the request.
    async fn await_turn(&mut self, mut admission: Admission) -> Result<(), End> {
        self.guard.log.enter(logs::Phase::Queue);
        let mut turn = Ok(());
        self.wait_for(async { turn = admission.turn().await })
            .await?;
        if let Err(refusal) = turn {
            self.fail_front(&error_of(&refusal));
        } else if let Phase::Waiting(request) = &mut self.phase {
            request.admission = admission;
        }
        Ok(())
    }

    /// Waits for RESUME, before the request is judged or admitted.
    async fn await_resume(&mut self) -> Result<(), End> {
        self.guard.log.enter(logs::Phase::Queue);
        let (ctx, key) = (Rc::clone(&self.ctx), self.identity.account.key.clone());
        self.wait_for(ctx.rows.gate(Protocol::Pgsql).resumed(key.client().1))
            .await
    }

    /// Awaits `ready`, unless the client closes or a signal comes first.
    async fn wait_for(&mut self, ready: impl Future<Output = ()>) -> Result<(), End> {
        let ready = pin!(ready);
        if self.input.has_said_goodbye() {
            ready.await;
            return Ok(());
        }
        match self.guard.watch(&mut self.link, ready).await {
            Ok(()) => Ok(()),
            Err(Interruption::ClientGone) => Err(End::Quiet),
            Err(Interruption::Signal(signal)) => self.on_signal(signal),
        }
    }
}
