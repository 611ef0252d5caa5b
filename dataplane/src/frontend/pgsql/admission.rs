//! A unit under workload limits: it runs, waits without a connection, or is refused.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::workload::Class;
use quorumsql_observe::logs;
use quorumsql_policy::pipeline::workload::class;
use quorumsql_policy::pipeline::workload::diverted;
use quorumsql_policy::workload::{Entry, Refusal, Standing, Ticket};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pins::pgsql::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::{StatementClass, StatementFacts};

use super::lost::{LostTransaction, failed_context};
use super::messages::MessageStep;
use super::run::Unit;
use super::{AttachedServer, End, PgsqlSession, Phase};

impl AttachedServer {
    /// The unit is answered: its slot is free, unless it is that of the transaction it has begun.
    #[inline]
    pub(super) fn end_admission(&mut self) {
        if let Some(ticket) = self.unit.ticket.take()
            && ticket.outlasts_statement()
            && self.conn.status != TransactionStatus::Idle
        {
            self.transaction.slot.get_or_insert(ticket);
        }
    }

    fn standing(&self, class: Class) -> Standing {
        let is_open = self.conn.status != TransactionStatus::Idle || self.conn.due.awaits_sync();
        if self
            .transaction
            .slot
            .as_ref()
            .is_some_and(|slot| slot.covers(class))
        {
            Standing::Admitted
        } else if is_open || self.pins.has(Pin::Lock) {
            Standing::Holding
        } else {
            Standing::Free
        }
    }
}

impl PgsqlSession {
    /// A batch is admitted once, as its statement with the lowest priority.
    #[inline(never)]
    pub(super) fn admit_by_all(
        &self,
        config: &Snapshot,
        unit: &mut Unit,
        others: &[Rc<StatementText>],
    ) {
        let Some(rows) = &config.pgsql.workload else {
            return;
        };
        let of_user = self.identity.default_hostgroup.workload_class();
        let of_begin = unit.ticket.take_if(|_| unit.begins);
        let tickets = others.iter().rev().filter_map(|text| {
            let class = class(of_user, &text.scanned, &self.preview_rules(config, text));
            Ticket::new(rows, class, &text.scanned)
        });
        let heaviest = (tickets.chain(unit.ticket.take())).max_by_key(|ticket| ticket.weight(rows));
        unit.ticket = Ticket::of_first_statement(of_begin.as_deref(), heaviest, true);
        if let Some(ticket) = &mut unit.ticket {
            ticket.may_divert = false;
        }
    }

    /// A statement joins a batch that its server has begun. Like a later statement of a
    /// transaction, it counts and does not wait.
    #[inline(never)]
    pub(super) fn admit_late(
        &mut self,
        config: &Snapshot,
        mut ticket: Box<Ticket>,
    ) -> Result<(), ErrorFields> {
        let (Some(server), Some(rows)) = (&mut self.server, &config.pgsql.workload) else {
            return Ok(());
        };
        let is_covered = |own: &Ticket| own.weight(rows) >= ticket.weight(rows);
        let standing = server.standing(ticket.class());
        if server.unit.ticket.as_deref().is_some_and(is_covered) || standing == Standing::Free {
            return Ok(());
        }
        let (gate, hostgroup) = (
            (&self.ctx.workload, Protocol::Pgsql),
            server.conn.hostgroup(),
        );
        if let Entry::Refuse(refusal) =
            ticket.enter(gate, &self.identity.origin, hostgroup, standing)
        {
            return Err(error_of(&refusal));
        }
        server.unit.ticket = Some(ticket);
        Ok(())
    }

    /// The ticket of a unit without a text: a FunctionCall, or a statement that only the server knows.
    pub(super) fn unknown_ticket(&self, config: &Snapshot) -> Option<Box<Ticket>> {
        let rows = config.pgsql.workload.as_ref()?;
        let class = self.identity.default_hostgroup.workload_class();
        let facts = StatementFacts {
            class: StatementClass::Other,
            ..StatementFacts::new()
        };
        Ticket::new(rows, class.unwrap_or_default(), &facts)
    }

    /// Leaves a transaction failed whose BEGIN is refused together with its first statement, as
    /// pgjdbc sends them. Its session goes on, and nothing runs before the ROLLBACK.
    pub(super) fn fail_transaction(&mut self, unit: &Unit, error: &ErrorFields) {
        let has_statement = !matches!(unit.class, StatementClass::Transaction(_));
        if unit.begins
            && has_statement
            && !self.is_in_batch()
            && self.status() == TransactionStatus::Idle
        {
            self.lost = Some(LostTransaction::refused(error, None));
        }
    }

    /// Shows a unit's ticket. `Break` = the unit waits or is refused.
    #[inline(never)]
    pub(super) fn admit(
        &mut self,
        config: &Snapshot,
        mut unit: Unit,
        header: Header,
    ) -> ControlFlow<MessageStep, Unit> {
        // A session that keeps its connection would otherwise wait for its own last unit.
        self.release_config();
        let Some(ticket) = &mut unit.ticket else {
            return Continue(unit);
        };
        if self.is_held_by_pause() {
            ticket.withdraw();
            unit.awaits_resume = true;
            self.phase = Phase::Waiting(Box::new(unit));
            return Break(MessageStep::Dialogue);
        }
        let standing = self.server.as_mut().map_or(Standing::Free, |server| {
            ticket.take_over(&mut server.transaction.slot);
            server.standing(ticket.class())
        });
        ticket.may_divert &= unit.pin.is_none() && self.server.is_none();
        let gate = (&self.ctx.workload, Protocol::Pgsql);
        match ticket.enter(gate, &self.identity.origin, unit.hostgroup, standing) {
            Entry::Run => Continue(unit),
            Entry::Divert(hostgroup) => {
                unit.read = diverted(unit.read, &config.pgsql, unit.hostgroup);
                unit.hostgroup = hostgroup;
                self.admit(config, unit, header)
            }
            Entry::Wait => {
                // It may come from a wait for the pool.
                self.keep_or_release();
                self.phase = Phase::Waiting(Box::new(unit));
                Break(MessageStep::Dialogue)
            }
            Entry::Refuse(refusal) => {
                let error = error_of(&refusal);
                self.fail_transaction(&unit, &error);
                // What is sent behind a BEGIN or SET must not run without it.
                let is_idle = self.status() == TransactionStatus::Idle;
                Break(
                    if unit.sets_context && standing == Standing::Free && is_idle {
                        MessageStep::End(failed_context(&error))
                    } else {
                        self.refuse(&error, header)
                    },
                )
            }
        }
    }

    /// The unit at the front waits for admission with this ticket, which it gets back.
    pub(super) async fn await_turn(&mut self, mut ticket: Box<Ticket>) -> Result<(), End> {
        self.guard.log.enter(logs::Phase::Queue);
        let mut turn = Ok(());
        self.wait_for(async { turn = ticket.turn().await }).await?;
        if let Err(refusal) = turn {
            self.fail_front(&error_of(&refusal));
        } else if let Phase::Waiting(unit) = &mut self.phase {
            unit.ticket = Some(ticket);
        }
        Ok(())
    }
}

/// No code of class 53 is used, because pools take those for a broken connection.
#[cold]
fn error_of(refusal: &Refusal) -> ErrorFields {
    if refusal.is_final() {
        ErrorFields::error(sqlstate::INSUFFICIENT_PRIVILEGE, refusal.to_string())
    } else {
        ErrorFields::error(sqlstate::QUERY_CANCELED, refusal.to_string())
            .hint("retry later")
            .routine(Routine::Workload)
    }
}
