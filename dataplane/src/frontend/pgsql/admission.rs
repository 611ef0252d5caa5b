//! A unit under workload limits: it runs, waits without a connection, or is refused.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::sqlstate;

use super::lost::failed_context;
use super::messages::MessageStep;
use super::run::Unit;
use super::{AttachedServer, End, PgsqlSession, Phase};
use crate::config::Protocol;
use crate::logs;
use crate::pipeline::workload::class;
use crate::pool::snapshot::Snapshot;
use crate::session::pgsql::pins::Pin;
use crate::session::pgsql::prepared::StatementText;
use crate::workload::{Entry, Refusal, Standing, Ticket};

impl AttachedServer {
    /// The unit is answered: its slot is free, unless it is that of the transaction it has begun.
    #[inline]
    pub(super) fn end_admission(&mut self) {
        if let Some(ticket) = self.unit.ticket.take()
            && ticket.is_for_transaction
            && self.conn.status != TransactionStatus::Idle
        {
            self.transaction.slot.get_or_insert(ticket);
        }
    }

    fn standing(&self, unit: &Unit) -> Standing {
        let is_open = self.conn.status != TransactionStatus::Idle || self.conn.due.awaits_sync();
        if self.transaction.slot.as_ref().map(|slot| slot.class()) == Some(unit.workload) {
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
        for text in others {
            let class = class(of_user, &text.scanned, &self.preview_rules(config, text));
            let ticket = Ticket::new(rows, class, unit.class, &text.scanned);
            let is_lower = |ticket: &Ticket| {
                let own = unit.ticket.as_ref();
                own.is_none_or(|own| own.class().outranks(class) || ticket.searches_unlike(own))
            };
            if ticket.as_deref().is_some_and(is_lower) {
                unit.ticket = ticket;
            }
        }
        if let Some(ticket) = &mut unit.ticket {
            ticket.may_divert = false;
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
        let standing =
            (self.server.as_ref()).map_or(Standing::Free, |server| server.standing(&unit));
        let Some(ticket) = &mut unit.ticket else {
            return Continue(unit);
        };
        ticket.may_divert &= unit.pin.is_none() && self.server.is_none();
        let gate = (&self.ctx, Protocol::Pgsql);
        match ticket.enter(gate, &self.identity.origin, unit.hostgroup, standing) {
            Entry::Run => Continue(unit),
            Entry::Divert(hostgroup) => {
                unit.read = unit.read.diverted(&config.pgsql, unit.hostgroup);
                unit.hostgroup = hostgroup;
                self.admit(config, unit, header)
            }
            Entry::Wait => {
                self.phase = Phase::Waiting(Box::new(unit));
                Break(MessageStep::Dialogue)
            }
            // What is sent behind a BEGIN or SET must not run without it.
            Entry::Refuse(refusal) if unit.sets_context && standing == Standing::Free => {
                Break(MessageStep::End(failed_context(&error_of(&refusal))))
            }
            Entry::Refuse(refusal) => Break(self.refuse(&error_of(&refusal), header)),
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
