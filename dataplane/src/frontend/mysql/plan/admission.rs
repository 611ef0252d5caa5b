//! The admit step: checks a MySQL request against the workload limits and reports a refusal.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_policy::workload::{Entry, Refusal, SessionHolds};
use quorumsql_wire::sql::{Effects, ISOLATION};

use crate::frontend::drive::Next;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, MysqlSession, Task};
use crate::session::parts::{Log, TransactionSlot, Wait};

/// Effects of statements that only the connection of the previous statement can answer.
const READS_PREVIOUS_RESULT: Effects = Effects::SHOW_WARNINGS
    .with(Effects::LAST_INSERT_ID)
    .with(Effects::FOUND_ROWS);

impl Request {
    /// Counts a request that has not run. Its time does not count for its class.
    pub(crate) fn count_unsent(&mut self, log: Log<'_>) {
        let statement = (&*self.facts, self.admission.class());
        log.count_local(&self.config, statement, self.started.take());
    }
}

impl MysqlSession {
    /// Continues if the request has a slot or needs none. Otherwise queues or refuses it.
    #[inline(never)]
    pub(crate) fn admit(&mut self, mut request: Request) -> ControlFlow<Next, Request> {
        let entry = self
            .state
            .enter(&self.core, &mut self.transaction_slot, &mut request);
        self.on_entry(request, entry)
    }

    pub(crate) fn on_entry(
        &mut self,
        mut request: Request,
        entry: Entry,
    ) -> ControlFlow<Next, Request> {
        match entry {
            Entry::Run => Continue(request),
            Entry::Divert(_) => {
                request.on_held = false;
                self.admit(request)
            }
            Entry::Wait => Break(self.start_dialogue(Task::Wait(request, Wait::Slot))),
            Entry::Refuse(refusal) => Break(self.refuse_limited(request, &refusal)),
        }
    }

    #[cold]
    pub(crate) fn refuse_limited(&mut self, mut request: Request, refusal: &Refusal) -> Next {
        request.count_unsent(self.log());
        self.fail(request, refusal.error())
    }
}

impl SessionState {
    /// What the session would hold on its server while `request` waits.
    pub(crate) fn locks(&self, request: &Request) -> SessionHolds {
        let pins = self.affinity.pins;
        let isolation = || self.settings.variables.get(ISOLATION);
        // InnoDB locks the rows that a serializable transaction reads.
        let has_locks = self.affinity.has_row_locks
            || pins.has_explicit_locks()
            || pins.in_transaction() && isolation().is_some_and(|level| level == "SERIALIZABLE");
        if has_locks {
            SessionHolds::Locks
        } else if pins.keeps_statement_locks() {
            SessionHolds::ReadLocks
        } else if request.on_held && request.traits.effects.intersects(READS_PREVIOUS_RESULT) {
            SessionHolds::Locks
        } else {
            SessionHolds::Nothing
        }
    }

    /// Asks the limits for a slot, unless the request has one or needs none.
    pub(crate) fn enter(
        &self,
        core: &MysqlCore,
        slot: &mut TransactionSlot,
        request: &mut Request,
    ) -> Entry {
        let locks = self.locks(request);
        let may_divert = !request.may_leave_state()
            && !request.writes_implicitly()
            && !self.affinity.pins.is_hard();
        let admission = &mut request.admission;
        if !request.command.runs() && !self.transaction.is_deferred() {
            admission.exempt();
        }
        let standing = slot.standing(admission.class(), locks);
        admission.take_over(slot);
        let scope = core.scope();
        let side = &request.config.mysql;
        admission.enter(scope, side, &mut request.route, standing, may_divert)
    }
}
