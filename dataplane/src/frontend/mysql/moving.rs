//! Moves an idle MySQL session to another worker. The patterns here name every field, so that a new
//! field cannot be left behind unnoticed.

use std::cell::RefCell;
use std::rc::Rc;

use quorumsql_io::driver;
use quorumsql_servers::sharing::Hold;

use super::packet::CommandReader;
use super::{MysqlSession, MysqlWorker, Phase};
use crate::frontend::drive::drive;
use crate::session::mysql::state::SessionState;
use crate::session::mysql::statements::ClientStatement;
use crate::session::parts::{Sharing, TransactionSlot};
use crate::worker::WorkerContext;
use crate::worker::moves::{Departure, Resume, are_movable};

impl MysqlSession {
    /// Whether all fields that [`Self::move_away`] leaves behind are empty.
    pub(super) fn holds_nothing(&self) -> bool {
        self.is_idle()
            && self.held.is_none()
            && self.commands.kept.is_none()
            && !self.state.is_in_transaction()
            && !self.sharing.has_parked()
            && !self.hold.is_active()
            && self.transaction_slot.is_empty()
            && are_movable(
                self.state
                    .statements
                    .iter()
                    .map(ClientStatement::text_bytes),
            )
    }

    pub(super) fn move_away(self, departure: Departure<'_>) {
        let Self {
            link,
            session,
            account,
            identity,
            default_hostgroup,
            own_writes,
            capabilities,
            state,
            sharing,
            ctx: _,
            worker: _,
            commands: _,
            held: _,
            kept_until: _,
            hold: _,
            transaction_slot: _,
            phase: _,
        } = self;
        let (account, state, mode) = (account.detach(), detach(state), sharing.mode());
        let resume: Resume = Box::new(move |link, session, ctx, worker| {
            let worker: Rc<MysqlWorker> = worker.downcast().expect("the handler is MySQL's");
            let state = state(&ctx, &worker);
            session.set_origin(&state.origin);
            let mut client = Self {
                link,
                session,
                account: account.attach(&ctx.mysql_pool),
                identity,
                default_hostgroup,
                own_writes,
                capabilities,
                state,
                sharing: Sharing::new(mode),
                ctx,
                worker,
                commands: CommandReader::default(),
                held: None,
                kept_until: 0,
                hold: Hold::default(),
                transaction_slot: TransactionSlot::default(),
                phase: Phase::Idle,
            };
            client.rest();
            driver::spawn(drive(Rc::new(RefCell::new(client)), None));
        });
        departure.send(link, session, resume);
    }
}

/// Takes a session's state off its worker. The result makes it another worker's.
fn detach(state: SessionState) -> impl FnOnce(&WorkerContext, &MysqlWorker) -> SessionState + Send {
    let SessionState {
        origin,
        settings,
        wait_timeout,
        login_charset,
        modes,
        login_modes,
        last_insert_id,
        found_rows,
        row_count,
        flag,
        statements,
        long_data,
        affinity,
        transaction_lost,
        begin: _,
    } = state;
    let statements = statements.detach();
    move |ctx, worker| SessionState {
        origin: ctx.origin_in(&origin, &origin.schema),
        settings,
        wait_timeout,
        login_charset,
        modes,
        login_modes,
        last_insert_id,
        found_rows,
        row_count,
        flag,
        statements: statements(ctx, &mut worker.texts.borrow_mut()),
        long_data,
        affinity,
        transaction_lost,
        begin: None,
    }
}
