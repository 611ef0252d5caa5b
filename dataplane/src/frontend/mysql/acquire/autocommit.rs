//! Begins a session with the `autocommit` that its server would give it.
//!
//! A client is greeted before any server is known, with the global value of the servers in the
//! users' default hostgroups. Drivers such as PyMySQL send no SET if that flag suits them. The
//! session's first connection to a primary then confirms the value, or corrects it.

use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::backend::mysql::{Backend, DefaultAutocommit, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::Status;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::obstacle::Obstacle;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;

/// The `autocommit` with which a session begins, and whether a server has confirmed it.
#[derive(Clone, Copy)]
pub(crate) struct FirstAutocommit {
    /// The status flags after the login and after a reset: the quoting modes and `AUTOCOMMIT`.
    login_modes: Status,
    source: AutocommitSource,
}

/// The origin of a session's `autocommit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AutocommitSource {
    /// The greeting has told the value, and no primary has confirmed it yet.
    Login,
    /// Like `Login`, after a reset, for which a server does not run its `init_connect`.
    Reset,
    /// The client has set the value, or a primary has confirmed it.
    Settled,
}

impl FirstAutocommit {
    pub(crate) fn new(login_modes: Status) -> Self {
        Self {
            login_modes,
            source: AutocommitSource::Login,
        }
    }

    pub(crate) fn after_reset(self) -> Self {
        Self {
            source: AutocommitSource::Reset,
            ..self
        }
    }

    pub(crate) fn login_modes(self) -> Status {
        self.login_modes
    }

    /// Keeps the session's value from now on, whatever a server's default is.
    pub(crate) fn settle(&mut self) {
        self.source = AutocommitSource::Settled;
    }

    /// Whether `server` would have begun the session with another `autocommit` than that of
    /// `settings`.
    #[inline]
    pub(crate) fn differs_on(self, settings: &Settings, server: &Backend) -> bool {
        let DefaultAutocommit { global, at_login } = server.state.default_autocommit();
        match self.source {
            AutocommitSource::Settled => false,
            AutocommitSource::Login => at_login != settings.autocommit,
            AutocommitSource::Reset => global != settings.autocommit,
        }
    }

    /// Settles the session's `autocommit` if a primary agrees with it. As on a server, a later change
    /// of the global value then leaves the session alone.
    #[inline]
    pub(crate) fn confirm(
        &mut self,
        settings: &Settings,
        server: &PooledConnection<Mysql>,
        request: &Request,
    ) {
        if self.source != AutocommitSource::Settled
            && !self.differs_on(settings, server)
            && is_primary(server, request)
        {
            self.settle();
            self.login_modes = Status(self.login_modes.0 & !Status::AUTOCOMMIT.0);
            if server.state.default_autocommit().global {
                self.login_modes = self.login_modes.with(Status::AUTOCOMMIT);
            }
        }
    }
}

/// Decides what becomes of a request for which [`FirstAutocommit::differs_on`] holds.
#[cold]
pub(crate) fn follow(
    state: &mut SessionState,
    core: &MysqlCore,
    server: &PooledConnection<Mysql>,
    request: &Request,
) -> Result<(), Obstacle> {
    if !is_primary(server, request) {
        // A transaction that began on a reader could not write, so the primary decides.
        return if request.route.read().may_rerun {
            Err(Obstacle::UnfitReader)
        } else {
            Ok(())
        };
    }
    let DefaultAutocommit { global, at_login } = server.state.default_autocommit();
    if global == state.settings.autocommit {
        // The server's `init_connect` has changed the value after its own greeting, too.
        state.settings.autocommit = at_login;
        return Ok(());
    }
    // The greeting was wrong. A client that has believed it needs one value, and a client that
    // relies on the server's default needs the other.
    core.ctx
        .dialer
        .versions
        .note_autocommit(server.address(), global);
    let depends_on_it = request.command.runs()
        && !request.traits.only_reads()
        && !request.facts.begins_or_sets
        && !request.facts.ends
        && !state.is_in_transaction();
    if depends_on_it {
        return Err(Obstacle::refused(NodeError::AutocommitChanged));
    }
    Ok(())
}

fn is_primary(server: &PooledConnection<Mysql>, request: &Request) -> bool {
    request.config.mysql.writer_of(server.hostgroup()) == server.hostgroup()
}
