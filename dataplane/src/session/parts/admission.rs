//! Workload limits: a request runs, waits without a connection, is diverted, or is refused.

use quorumsql_config::ProtocolConfig;
use quorumsql_config::workload::{Class, WorkloadConfig};
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::workload::{Entry, Refusal, SessionHolds, Ticket};

use super::reader::Route;
use super::scope::Scope;

/// A request's workload class and its slot or queue position under the limits. Dropping the
/// admission frees either.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// The class of the request's latest statement.
    class: Class,
    /// `None` if no limit, tenant or breaker concerns the request.
    ticket: Option<Box<Ticket>>,
}

/// The slot that an open transaction keeps between its statements, if it has one.
#[derive(Debug, Default)]
pub(crate) struct TransactionSlot(Option<Box<Ticket>>);

impl Admission {
    /// Takes the class and the ticket from the plan.
    #[inline]
    pub(crate) fn planned(run: &mut Run) -> Self {
        Self {
            class: run.class,
            ticket: run.ticket.take(),
        }
    }

    /// The admission of a request that has no plan.
    pub(crate) fn with_ticket(ticket: Option<Box<Ticket>>) -> Self {
        Self {
            class: Class::default(),
            ticket,
        }
    }

    #[inline]
    pub(crate) fn class(&self) -> Class {
        self.class
    }

    /// The class under which the limits count the request; for a batch, the class with the lowest
    /// priority. `None` if no limit applies.
    pub(crate) fn limited_class(&self) -> Option<Class> {
        self.ticket.as_deref().map(Ticket::class)
    }

    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.ticket.is_some()
    }

    /// Exempts a request that runs no statement, such as a prepare, from the limits.
    pub(crate) fn exempt(&mut self) {
        self.ticket = None;
    }

    /// Takes over the slot that the transaction has kept since this statement was prepared.
    pub(crate) fn take_over(&mut self, slot: &mut TransactionSlot) {
        if let Some(ticket) = &mut self.ticket {
            ticket.take_over(&mut slot.0);
        }
    }

    /// Checks the request against the limits; a request that has a slot keeps it. After
    /// [`Entry::Divert`], `route` leads to the new hostgroup and the request must enter again.
    pub(crate) fn enter(
        &mut self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        route: &mut Route,
        standing: SessionHolds,
        may_divert: bool,
    ) -> Entry {
        let Some(ticket) = &mut self.ticket else {
            return Entry::Run;
        };
        ticket.may_divert &= may_divert;
        let gate = (&scope.ctx.workload, scope.protocol);
        let entry = ticket.enter(gate, scope.origin, route.hostgroup(), standing);
        if let Entry::Divert(hostgroup) = entry {
            route.divert(side, hostgroup);
        }
        entry
    }

    /// Waits in the queue after [`Entry::Wait`]. Dropping the future leaves the queue.
    pub(crate) async fn turn(&mut self) -> Result<(), Box<Refusal>> {
        match &mut self.ticket {
            Some(ticket) => ticket.turn().await,
            None => Ok(()),
        }
    }

    /// Gives the slot back unused, before a long wait for a connection or for the end of a pause.
    /// The request must enter again.
    pub(crate) fn withdraw(&mut self) {
        if let Some(ticket) = &mut self.ticket {
            ticket.withdraw();
        }
    }

    /// Whether the request had to queue again after it withdrew to wait for a connection.
    pub(super) fn has_queued_again(&self) -> bool {
        self.ticket.as_deref().is_some_and(Ticket::has_queued_again)
    }

    /// Frees the slot of an answered request, or moves it to `slot` if it must last for the
    /// transaction.
    #[inline]
    pub(crate) fn finish(&mut self, slot: &mut TransactionSlot, may_be_in_transaction: bool) {
        if let Some(ticket) = self.ticket.take()
            && ticket.outlasts_statement()
            && may_be_in_transaction
        {
            slot.0.get_or_insert(ticket);
        }
    }

    /// Makes the first request of a transaction wait on behalf of its deferred BEGIN, too.
    pub(super) fn follow_begin(&mut self, begin: Option<&Ticket>, runs: bool) {
        self.ticket = Ticket::of_first_statement(begin, self.ticket.take(), runs);
    }

    /// Keeps the slot for a statement that is bound now and executed by a later batch.
    pub(crate) fn keep_for_execution(&mut self) {
        if let Some(ticket) = &mut self.ticket {
            ticket.keep_for_execution();
        }
    }

    /// Gives a batch a single ticket, that of its statement with the lowest priority. `others` are
    /// the tickets of the statements after the first. `begins` is true if the first statement
    /// begins a transaction.
    pub(crate) fn cover_batch(
        &mut self,
        rows: &WorkloadConfig,
        begins: bool,
        others: impl DoubleEndedIterator<Item = Box<Ticket>>,
    ) {
        let of_begin = self.ticket.take_if(|_| begins);
        let tickets = others.rev().chain(self.ticket.take());
        let heaviest = tickets.max_by_key(|ticket| ticket.weight(rows));
        self.ticket = Ticket::of_first_statement(of_begin.as_deref(), heaviest, true);
        if let Some(ticket) = &mut self.ticket {
            ticket.may_divert = false;
        }
    }

    /// Whether a batch with this admission needs no other for the statement of `ticket`.
    pub(crate) fn includes(&self, rows: &WorkloadConfig, ticket: &Ticket) -> bool {
        (self.ticket.as_ref()).is_some_and(|own| own.weight(rows) >= ticket.weight(rows))
    }

    /// Lets a running batch go on with the slot of its `late` statement.
    pub(crate) fn continue_with(&mut self, late: Self) {
        self.ticket = late.ticket;
    }

    /// Adds a `late` statement to a batch that is already running on a server. Like a later
    /// statement of a transaction, it counts against the limits but never queues. A search that
    /// needs a slot asks for that when it is executed.
    pub(crate) fn join(
        &mut self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        mut late: Self,
        mut route: Route,
        standing: SessionHolds,
    ) -> Result<(), Box<Refusal>> {
        if let (Some(rows), Some(ticket)) = (&side.workload, &late.ticket)
            && standing != SessionHolds::Nothing
            && !(standing == SessionHolds::ReadLocks && ticket.is_search())
            && !self.includes(rows, ticket)
        {
            if let Entry::Refuse(refusal) = late.enter(scope, side, &mut route, standing, true) {
                return Err(refusal);
            }
            self.ticket = late.ticket;
        }
        self.class = late.class;
        Ok(())
    }
}

impl TransactionSlot {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The resources that the session holds, which decide whether its next request of `class` may
    /// be queued. `locks` are those that it holds on its server.
    pub(crate) fn standing(&self, class: Class, locks: SessionHolds) -> SessionHolds {
        if self.0.as_ref().is_some_and(|slot| slot.covers(class)) {
            SessionHolds::TransactionSlot
        } else {
            locks
        }
    }

    /// Whether the slot is kept for a prepared statement that has not run yet. The session frees
    /// such a slot when the client has been idle for [`Ticket::EXECUTION_LIMIT`].
    #[inline]
    pub(crate) fn awaits_execution(&self) -> bool {
        self.0.as_deref().is_some_and(Ticket::awaits_execution)
    }

    #[inline]
    pub(crate) fn release(&mut self) {
        if self.0.is_some() {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::workload::Limit;
    use quorumsql_wire::sql::{ScanOptions, StatementFacts, scan_pgsql};

    use super::*;

    fn limits() -> WorkloadConfig {
        WorkloadConfig {
            limits: vec![Limit::default()],
            ..WorkloadConfig::default()
        }
    }

    fn ticket(sql: &str, class: Class) -> Option<Box<Ticket>> {
        let mut facts = StatementFacts::new();
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        Ticket::new(&limits(), class, &facts)
    }

    #[test]
    fn only_the_slot_of_an_open_transaction_outlasts_its_request() {
        for (sql, is_open, expected) in [
            ("BEGIN", true, SessionHolds::TransactionSlot),
            ("BEGIN", false, SessionHolds::Locks),
            ("SELECT a FROM t", true, SessionHolds::Locks),
        ] {
            let mut admission = Admission::with_ticket(ticket(sql, Class::Analytic));
            let mut slot = TransactionSlot::default();
            admission.finish(&mut slot, is_open);
            assert!(!admission.is_limited());
            assert_eq!(
                slot.standing(Class::Analytic, SessionHolds::Locks),
                expected,
                "{sql}"
            );
            assert_eq!(
                slot.standing(Class::Oltp, SessionHolds::Nothing),
                SessionHolds::Nothing
            );
        }
    }

    #[test]
    fn an_execution_takes_over_the_slot_of_its_own_prepare() {
        let admission = |sql| Admission::with_ticket(ticket(sql, Class::Analytic));
        let mut prepare = admission("SELECT a FROM t");
        let mut slot = TransactionSlot::default();
        prepare.keep_for_execution();
        prepare.finish(&mut slot, true);
        admission("SELECT b FROM u").take_over(&mut slot);
        assert!(slot.awaits_execution());
        admission("SELECT a FROM t").take_over(&mut slot);
        assert!(!slot.awaits_execution());
    }

    #[test]
    fn a_batch_is_admitted_as_its_statement_with_the_lowest_priority() {
        let of = |class| ticket("SELECT a FROM t", class);
        let mut admission = Admission::with_ticket(of(Class::Oltp));
        let others = [Class::Analytic, Class::Oltp].into_iter().filter_map(of);
        admission.cover_batch(&limits(), false, others);
        assert_eq!(admission.limited_class(), Some(Class::Analytic));
    }
}
