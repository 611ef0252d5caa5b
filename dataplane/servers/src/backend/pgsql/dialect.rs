//! The pool's [`Dialect`] for PostgreSQL, and the classification of login errors.

use std::io;
use std::sync::Arc;

use quorumsql_config::{Password, PasswordRef, Protocol, Server};
use quorumsql_errors::{ServerErrorKind, SqlstateClass};
use quorumsql_io::ticker::micros;
use quorumsql_io::{Chunk, Link};
use quorumsql_wire::pgsql::auth::ClientAuthError;
use quorumsql_wire::pgsql::backend::{TransactionStatus, decode_data_row};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::pgsql::scram::ScramError;

use super::check::Findings;
use super::login::connect;
use super::names::{self, SettingNames};
use super::prepared::ServerName;
use super::{BackendError, ConnectionState, Credentials, PgBackend};
use crate::machine::Machine;
use crate::named_server::NamedServer;
use crate::pins::{Pin, PinSet};
use crate::pool::pipelining::AnswerEnd;
use crate::pool::{
    CLAIMED_DATABASES, ConnectError, DEDICATED, Dialect, Evidence, Fault, PoolKey,
    ReportedTransaction, Residue, ServerError, WorkerResources,
};

/// The pool's [`Dialect`] for PostgreSQL.
#[derive(Debug)]
pub struct Pgsql;

/// The data that a login needs besides the pool key, and the session's conditions for reusing an
/// idle connection.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The account's password or, if only a hash is known, the secret obtained from the client's
    /// login.
    pub password: Password,
    /// The session takes no connection that was opened before this `Dialer::generation`.
    pub born: u64,
    /// The session takes no connection that logged in before this generation, unless the server is full.
    pub accounts: u64,
    /// The server that a private session has asked for.
    pub server: Option<Arc<NamedServer>>,
    /// The custom settings that the session may have used.
    pub names: SettingNames,
    /// The custom settings that the request in need of a connection sets before it can read any.
    pub upcoming: SettingNames,
    /// The session also accepts connections that have seen any other custom settings.
    pub takes_any_names: bool,
    /// When the session first gave a connection up after dynamic SQL.
    pub first_asked: Option<crate::sharing::Asked>,
}

impl Login {
    /// Whether the session cannot tell a connection from a new one by its custom settings. Those
    /// of the start-up packet exist on a new connection too.
    #[inline(never)]
    fn accepts_names_of(&self, state: &ConnectionState) -> bool {
        let is_own = |name: &str| {
            self.names.has(name) || self.upcoming.has(name) || state.opened.get(name).is_some()
        };
        self.takes_any_names || state.names.iter().all(is_own)
    }
}

impl Dialect for Pgsql {
    const PROTOCOL: Protocol = Protocol::Pgsql;
    type Backend = Box<PgBackend>;
    type Login = Login;
    type State = ConnectionState;

    async fn connect(
        worker: &WorkerResources,
        server: &Server,
        key: &PoolKey,
        login: &Login,
    ) -> Result<Self::Backend, ConnectError> {
        let parts = key.parts();
        let credentials = Credentials {
            user: &parts.user,
            password: &login.password,
            database: &parts.database,
            startup: &parts.startup,
        };
        let mut backend = Box::new(connect(worker, server, credentials).await?);
        // A physical walsender accepts no SQL, and a logical one is not an application's session.
        if parts
            .startup
            .iter()
            .any(|(name, _)| name == super::REPLICATION)
        {
            return Ok(backend);
        }
        backend.note_server().await?;
        backend.note_read_only_account().await?;
        match backend.run_init_connect().await {
            Ok(()) if backend.status == TransactionStatus::Idle => {
                backend.note_message_level().await?;
                backend.state.at_login = backend.read_state().await?;
                Ok(backend)
            }
            Ok(()) => Err(ConnectError::of_init_connect(
                "it leaves a transaction open",
            )),
            Err(BackendError::Server(fields)) => {
                Err(ConnectError::of_init_connect(&fields.message))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn reference(login: &Login) -> Option<&PasswordRef> {
        login.password.reference()
    }

    fn link(backend: &mut Self::Backend) -> &mut Link {
        &mut backend.link
    }

    fn id_on_server(backend: &Self::Backend) -> Option<u32> {
        backend.state.key.as_ref().map(|key| key.pid)
    }

    #[inline]
    fn named_server(login: &Login) -> Option<&NamedServer> {
        login.server.as_deref()
    }

    fn machine(backend: &Self::Backend) -> Option<Machine> {
        backend.state.machine
    }

    fn into_parts(backend: Self::Backend) -> (Link, ConnectionState) {
        // Only clean connections move, and their other fields equal those of a new connection.
        let PgBackend {
            link,
            state,
            scanner: _,
            status: _,
            due: _,
            cancel: _,
            has_unconfirmed_cancel: _,
            tainted: _,
        } = *backend;
        (link, state)
    }

    fn from_parts(link: Link, state: ConnectionState, _: &WorkerResources) -> Self::Backend {
        Box::new(PgBackend::new(link, state))
    }

    #[inline]
    fn evidence(backend: &mut Self::Backend) -> Evidence {
        backend.due.shrink();
        Evidence {
            responses_due: !backend.due.is_idle() || backend.scanner.pending() > 0,
            transaction: if backend.status == TransactionStatus::Idle {
                ReportedTransaction::Idle
            } else {
                ReportedTransaction::InTransaction
            },
            cancelled: backend.may_be_cancelled(),
            // Settings that functions may have changed are aligned when the next client takes the
            // connection.
            leftovers: backend.tainted,
        }
    }

    #[inline]
    fn fits(backend: &Self::Backend, login: &Login) -> bool {
        backend.state.born >= login.born
            && backend.state.accounts >= login.accounts
            && Self::named_server(login).is_none_or(|named| named.accepts(backend.state.machine))
            && (backend.state.names.is_empty() || login.accepts_names_of(&backend.state))
    }

    fn replaced(misfits: &[&Self::Backend], login: &Login) -> Option<usize> {
        let names: Vec<_> = misfits.iter().map(|idle| &idle.state.names).collect();
        names::replaced(&names).filter(|_| login.born != DEDICATED)
    }

    fn on_idle_bytes(backend: &mut Self::Backend, bytes: &Chunk) -> bool {
        backend.on_idle_bytes(bytes)
    }

    fn needs_ping(backend: &mut Self::Backend) -> bool {
        let plans = &mut backend.state.prepared.plans;
        plans.end_stale(micros());
        !plans.ended.is_empty()
    }

    async fn ping(backend: &mut Self::Backend) -> io::Result<()> {
        let mut request = Vec::new();
        for number in backend.state.prepared.plans.ended.drain(..) {
            frontend::close(&mut request, Target::Statement, &ServerName::of(number));
        }
        // An empty Query would replace the last statement in `pg_stat_activity`.
        if request.is_empty() {
            frontend::query(&mut request, b"");
        } else {
            frontend::sync(&mut request);
        }
        let answer = backend.run(&request).await;
        answer.map(drop).map_err(io::Error::other)
    }

    async fn reset(backend: &mut Self::Backend) -> bool {
        backend.reset().await.is_ok()
    }

    #[inline]
    fn residue(backend: &Self::Backend) -> Option<&Residue> {
        Some(&backend.state.residue)
    }

    #[inline]
    fn may_pipeline(backend: &Self::Backend) -> bool {
        backend.state.is_direct && !backend.state.residue.exists() && backend.cancel.is_none()
    }

    #[inline]
    fn find_answer(_: &Self::Backend, input: &mut [u8], parts: u8) -> AnswerEnd {
        super::pipelining::find_answer(input, parts)
    }

    async fn answers_in_order(backend: &mut Self::Backend) -> Option<bool> {
        backend.answers_in_order().await.ok()
    }

    fn login_generation(backend: &mut Self::Backend) -> Option<&mut u64> {
        Some(&mut backend.state.accounts)
    }

    fn born(backend: &Self::Backend) -> u64 {
        backend.state.born
    }

    async fn read_catalog(
        backend: &mut Self::Backend,
        sql: &str,
        limit: usize,
    ) -> io::Result<Option<Vec<Vec<String>>>> {
        let rows = backend.select_catalog(sql, limit).await;
        rows.map_err(io::Error::other)
    }

    async fn shows_state(backend: &mut Self::Backend) -> Option<bool> {
        let mut batch = Vec::new();
        let anything = PinSet::of(&[Pin::DynamicSql]);
        backend.state.encode_check(anything, &[], &mut batch);
        let findings = Findings::decode(&backend.run(&batch).await.ok()?)?;
        Some(!findings.is_empty())
    }

    async fn claimed_databases(backend: &mut Self::Backend) -> Option<Vec<String>> {
        let sql = format!(
            "SET LOCAL search_path = pg_catalog, pg_temp; SELECT string_agg(datname, chr(10)) \
             FROM pg_database WHERE oid IN ({CLAIMED_DATABASES})"
        );
        let row = backend.select_row(&sql).await.ok()?;
        let names = decode_data_row(&row).ok()?.pop()?.unwrap_or_default();
        Some(
            String::from_utf8_lossy(names)
                .lines()
                .map(str::to_owned)
                .collect(),
        )
    }

    fn quit_message() -> &'static [u8] {
        b"X\0\0\0\x04"
    }
}

impl From<BackendError> for ConnectError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Server(fields) => {
                let fault = fault(&fields.code);
                Self::Server {
                    error: server_error(&fields),
                    fault,
                }
            }
            BackendError::Io(error) => Self::Io(error),
            BackendError::Tls(error) => Self::Tls(error),
            BackendError::UnknownServer(error) => Self::UnknownServer(error),
            BackendError::Auth(
                ClientAuthError::NeedsPlain { .. }
                | ClientAuthError::Scram(ScramError::OtherVerifier),
            ) => Self::UnfitPassword(error.to_string()),
            BackendError::Auth(_) => Self::Unusable(error.to_string()),
            BackendError::Closed
            | BackendError::NotRestored
            | BackendError::Protocol(_)
            | BackendError::Unexpected(_) => Self::Protocol(error.to_string()),
        }
    }
}

fn server_error(fields: &ErrorFields) -> ServerError {
    let sqlstate = fields
        .code
        .as_bytes()
        .try_into()
        .unwrap_or(ServerErrorKind::UNSTATED);
    let raw = fields
        .to_bytes()
        .split_off(quorumsql_wire::pgsql::frame::HEADER_LENGTH);
    ServerError {
        code: 0,
        sqlstate,
        message: fields.message.clone(),
        raw,
    }
}

/// Classifies a refused login by SQLSTATE. A login trigger can raise any code, so only the server's
/// own problems are listed; all other errors go to the client at once.
fn fault(code: &str) -> Fault {
    use ServerErrorKind::{
        CannotConnectNow, DatabaseDropped, MissingFile, QueryCanceled, TooManyConnections,
    };
    use SqlstateClass::{Connection, Internal, Intervention, Missing, Resources, System};
    let code = code.as_bytes();
    match (ServerErrorKind::of_pgsql(code), SqlstateClass::of(code)) {
        (CannotConnectNow, _) => Fault::Starting,
        (TooManyConnections, _) => Fault::Full,
        // The role's own timeout, a dropped database, a missing library that the role preloads.
        (QueryCanceled | DatabaseDropped | MissingFile, _) => Fault::Client,
        (_, Connection | Resources | Intervention | System | Internal) => Fault::Unproven,
        // The postmaster could not start a process.
        (_, Missing) => Fault::Server,
        _ => Fault::Client,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whose_fault() {
        for (code, expected) in [
            ("28P01", Fault::Client),
            ("3D000", Fault::Client),
            ("42704", Fault::Client),
            ("P0001", Fault::Client),
            ("58P01", Fault::Client),
            ("53200", Fault::Unproven),
            ("53300", Fault::Full),
            ("57P03", Fault::Starting),
            ("57P01", Fault::Unproven),
            ("", Fault::Server),
        ] {
            assert_eq!(fault(code), expected, "{code}");
        }
    }
}
