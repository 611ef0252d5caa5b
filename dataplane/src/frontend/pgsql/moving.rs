//! Moves an idle PostgreSQL session to another worker. The patterns here name every field, so that a
//! new field cannot be left behind unnoticed.

use std::cell::RefCell;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_servers::sharing::Hold;

use super::deadline::Deadline;
use super::messages::{ClientInput, Passing};
use super::worker::PgWorker;
use super::{PgsqlIdentity, PgsqlSession, Phase, SessionState};
use crate::frontend::drive::drive;
use crate::session::parts::Sharing;
use crate::worker::WorkerContext;
use crate::worker::moves::{Departure, Resume, are_movable};

impl PgsqlSession {
    /// Whether all fields that [`Self::move_away`] leaves behind are empty.
    pub(super) fn holds_nothing(&self) -> bool {
        let statements = self.state.statements.values();
        self.server.is_none()
            && matches!(self.phase, Phase::Serving)
            && self.input.bytes.is_none()
            && self.input.passing == Passing::default()
            && !self.input.has_closed
            && self.output.is_none()
            && self.begin.is_none()
            && self.lost.is_none()
            && self.state.portals.is_empty()
            && !self.identity.sharing.has_parked()
            && !self.identity.hold.is_active()
            && are_movable(statements.map(|statement| statement.text.bytes()))
    }

    pub(super) fn move_away(self, departure: Departure<'_>) {
        let Self {
            link,
            guard,
            identity,
            state,
            own_writes,
            ctx: _,
            input: _,
            output: _,
            phase: _,
            server: _,
            begin: _,
            lost: _,
            deadline: _,
        } = self;
        let (identity, state) = (identity.detach(), state.detach());
        let resume: Resume = Box::new(move |link, guard, ctx, worker| {
            let worker: Rc<PgWorker> = worker.downcast().expect("the handler is PostgreSQL's");
            let (state, identity) = (state(&ctx, &worker), identity(&ctx, worker));
            guard.set_origin(&identity.origin);
            let mut session = Self {
                link,
                guard,
                identity,
                state,
                own_writes,
                ctx,
                input: ClientInput::default(),
                output: None,
                phase: Phase::Serving,
                server: None,
                begin: None,
                lost: None,
                deadline: Deadline::New,
            };
            session.arm();
            driver::spawn(drive(Rc::new(RefCell::new(session)), None));
        });
        departure.send(link, guard, resume);
    }
}

impl PgsqlIdentity {
    /// Takes the identity off its worker. The result makes it another worker's.
    fn detach(self) -> impl FnOnce(&WorkerContext, Rc<PgWorker>) -> Self + Send {
        let Self {
            account,
            origin,
            default_hostgroup,
            start,
            has_legacy_strings,
            is_welcome_guessed,
            tunnel,
            sharing,
            _places: places,
            worker: _,
            hold: _,
        } = self;
        let (account, mode) = (account.detach(), sharing.mode());
        move |ctx, worker| {
            let start = start.shared(&mut worker.parameters.borrow_mut());
            Self {
                account: account.attach(&ctx.pgsql_pool),
                origin: ctx.origin_in(&origin, &origin.schema),
                default_hostgroup,
                start,
                has_legacy_strings,
                is_welcome_guessed,
                tunnel,
                sharing: Sharing::new(mode),
                _places: places,
                worker,
                hold: Hold::default(),
            }
        }
    }
}

impl SessionState {
    /// Takes the state off its worker. The result makes it another worker's.
    fn detach(self) -> impl FnOnce(&WorkerContext, &PgWorker) -> Self + Send {
        let Self {
            settings,
            told_name,
            made_names,
            statements,
            sequences,
            flags,
            portals: _,
        } = self;
        let statements: Vec<_> = (statements.into_iter())
            .map(|(name, statement)| (name, statement.detach()))
            .collect();
        move |ctx, worker| {
            let parameters = &mut *worker.parameters.borrow_mut();
            let registry = &mut *worker.registry.borrow_mut();
            let scan = |scan, sql: &[u8]| ctx.attach_scan(Protocol::Pgsql, scan, sql);
            let attach = |(name, statement)| (name, registry.attach(statement, parameters, scan));
            let statements = statements.into_iter().map(attach).collect();
            Self {
                settings: settings.shared(parameters),
                told_name,
                made_names,
                statements,
                sequences,
                flags,
                portals: Vec::new(),
            }
        }
    }
}
