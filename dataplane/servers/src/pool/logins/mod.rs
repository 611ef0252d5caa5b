//! Opens server connections. This file has one attempt and its effect on the server's health and
//! counters; [`mod@line`], `pacing` and [`throttle`] decide when an attempt begins.

pub(super) mod line;
pub(super) mod pacing;
pub(super) mod throttle;

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorumsql_config::Server;
use quorumsql_config::origin::Origin;
use quorumsql_errors::NodeError;
use quorumsql_observe::stats::LoginFailure;
use quorumsql_observe::stats::inventory::{ConnectionEnds, tls_version};

use super::connection::ServerConnection;
use super::key::PoolKey;
use super::limits::slots::Slot;
use super::rows::health::recovery_time;
use super::rows::row::ServerRow;
use super::{ConnectError, Dialect, Fault, Pool};
use crate::login_limits::{LoginLimits, Stage};
use crate::passwords::PasswordUse;

impl<D: Dialect> Pool<D> {
    /// Connects and logs in once, within its [`LoginLimits`]. Takes the `ready` backend of an
    /// earlier [`Self::dial`] instead, if there is one.
    pub(crate) async fn open(
        &self,
        mut slot: Slot,
        server: &Server,
        key: &PoolKey,
        login: &D::Login,
        ready: Option<D::Backend>,
    ) -> Result<Box<ServerConnection<D>>, ConnectError> {
        slot.assign(Some(key.hash()));
        let dialled = Instant::now();
        let rows = &self.worker.rows;
        let epoch = rows.epoch(D::PROTOCOL);
        let record = rows.ledger(D::PROTOCOL).register(key, server, epoch);
        // A `PAUSE` that begins after this check finds the record in the ledger. The error never
        // reaches a client, because callers wait out a pause.
        if self.is_paused(key, server.hostgroup) {
            return Err(ConnectError::Timeout);
        }
        let refusals_before = rows.refusals();
        let outcome = match ready {
            Some(backend) => Ok(backend),
            None => self.dial(&slot, server, key, login).await,
        };
        let outcome = match outcome {
            Err(error) if error.is_shortage() => {
                self.worker.dialer.shortages.fetch_add(1, Ordering::Relaxed);
                return Err(error);
            }
            Err(ConnectError::Withheld(earlier)) => {
                self.worker.row_cells(&slot).refused.add(1);
                slot.health.note(failure(&earlier, key));
                return Err(*earlier);
            }
            outcome => outcome,
        };
        let fault = outcome.as_ref().err().map(ConnectError::fault);
        self.note_attempt(&slot, dialled, fault);
        let mut backend =
            outcome.inspect_err(|error| self.count_failure(&slot, server, key, error))?;
        self.worker.row_cells(&slot).ok.add(1);
        if let Some(machine) = D::machine(&backend) {
            (slot.server.last_reached).store(machine.server(), Ordering::SeqCst);
        }
        let now = self.worker.ticker().now();
        let age_jitter = self.worker.random() % ServerConnection::<D>::MAX_JITTER;
        let names = &self.worker.dialer.names[D::PROTOCOL.index()];
        let address = names.watch(&server.address, D::link(&mut backend));
        let ends = ConnectionEnds {
            address: server.address.clone(),
            id: D::id_on_server(&backend),
            local: *D::link(&mut backend).local_addr(),
        };
        let tls = tls_version(D::link(&mut backend));
        record.ends.get_or_init(|| (ends, tls));
        let password = self.password_state(server, key, login);
        Ok(Box::new(ServerConnection {
            backend,
            record,
            place: slot.server.open_place(key.hash()),
            has_minimum: server.attributes.min_pool_size > 0,
            slot,
            tls: server.tls.clone(),
            login: login.clone(),
            password: password.map(PasswordUse::new),
            is_reserved: key.reserves(server),
            key: key.clone(),
            setup: server.attributes.setup.clone(),
            born: now,
            epoch: epoch.into(),
            refusals_before,
            age_jitter,
            last_used: now,
            last_heard: now,
            is_writing: false,
            has_written: false,
            was_read_only: false,
            is_withheld: false,
            address,
        }))
    }

    /// Shows a failed attempt in the statistics and the log.
    fn count_failure(&self, slot: &Slot, server: &Server, key: &PoolKey, error: &ConnectError) {
        let account = (&*key.parts().user, &*key.parts().database);
        (self.worker.rows).note_failed_login(D::PROTOCOL, &server.address, account, error);
        let cells = self.worker.row_cells(slot);
        cells.err.add(1);
        cells.refused.add(u64::from(error.is_login_refused()));
        let (user, schema) = key.account();
        let origin = Origin {
            user: user.into(),
            schema: schema.into(),
            client_addr: "unknown".into(),
            ..Origin::default()
        };
        if let ConnectError::Server { error, .. } = error {
            self.worker
                .note_error(slot, &origin, &error.code_text(), &error.message);
        } else {
            let message = error.to_string();
            self.worker
                .note_failure(slot, &origin, NodeError::ServerUnreachable, &message);
        }
        slot.health.note(failure(error, key));
        tracing::debug!(server = %server.address, %error, "cannot open a server connection");
    }

    /// Logs in, and retires the connections that a refusal applies to.
    pub(super) async fn dial(
        &self,
        row: &ServerRow,
        server: &Server,
        key: &PoolKey,
        login: &D::Login,
    ) -> Result<D::Backend, ConnectError> {
        let password = self.password_state(server, key, login);
        let _turn = match &password {
            Some(password) => password.turn().await,
            None => None,
        };
        let attempt = pin!(D::connect(&self.worker, server, key, login));
        let outcome = self.within_limits(row, attempt).await;
        let error = match &outcome {
            Err(ConnectError::Withheld(earlier)) => Some(&**earlier),
            outcome => outcome.as_ref().err(),
        };
        if error.is_none_or(|error| error.fault() == Fault::Client) {
            (row.server).note_login(key.hash(), self.worker.ticker().now());
        }
        let refusal = error.filter(|error| error.is_refusal());
        if outcome.is_ok() || refusal.is_some() {
            let denial = refusal.and_then(ConnectError::denial);
            for other in self.worker.candidates().all(D::PROTOCOL) {
                if other.row.server_id() == row.server_id() && other.server.tls == server.tls {
                    other.row.note_login(key, denial);
                }
            }
        }
        if let Some(password) = &password {
            password.count_login();
        }
        outcome
    }

    /// Runs a login to `row`. It is given up early only if another server promises a quicker one.
    async fn within_limits(
        &self,
        row: &ServerRow,
        login: impl Future<Output = Result<D::Backend, ConnectError>> + Unpin,
    ) -> Result<D::Backend, ConnectError> {
        let began = Instant::now();
        let timeouts = row.health.slow_logins(began);
        let has_better = (self
            .worker
            .candidates()
            .of(D::PROTOCOL, row.hostgroup())
            .iter())
        .filter(|other| other.row.id != row.id && other.takes_work())
        .any(|other| other.row.health.slow_logins(began) == 0);
        let (limits, usual) = {
            let config = self.worker.config();
            let variables = config.variables(D::PROTOCOL);
            let limits = if has_better {
                LoginLimits::brief(variables)
            } else {
                LoginLimits::patient(variables, timeouts)
            };
            (limits, variables.connect_timeout_server)
        };
        let outcome = limits.guard(self.worker.ticker(), login).await;
        let slow_logins = match &outcome {
            Ok(Ok(_)) if began.elapsed() <= usual => Some(0),
            Ok(Ok(_)) => Some(timeouts),
            Ok(Err(_)) | Err(Stage::Connecting) => None,
            // Only a login that has had all patience makes the next one wait longer.
            Err(_) if has_better => Some(timeouts.max(1)),
            Err(_) => Some(timeouts.saturating_add(1)),
        };
        if let Some(count) = slow_logins {
            row.health.note_slow_logins(Instant::now(), count);
        }
        outcome.unwrap_or(Err(ConnectError::Timeout))
    }

    /// Counts a connection against `throttle_connections_per_sec`. Returns `false` if none is left.
    pub(crate) fn claim_throttle(&self, server: &Server) -> bool {
        self.worker.rows.throttle.lock().admits(
            (D::PROTOCOL, server.hostgroup),
            server.attributes.connections_per_second,
            Instant::now(),
        )
    }

    /// Completes when a placement takes the row out of service, which aborts a login that hangs on
    /// a frozen server.
    pub(crate) async fn out_of_service(&self, row: &ServerRow) {
        while row.is_online() {
            self.worker.placed.notified().await;
        }
    }

    /// Updates the server's health with the outcome of an attempt. `fault` is `None` on success.
    fn note_attempt(&self, row: &ServerRow, dialled: Instant, fault: Option<Fault>) {
        match fault {
            None | Some(Fault::Client) => row.health.on_answer(dialled),
            Some(Fault::Full) => row.health.on_full(Instant::now()),
            Some(Fault::Rotating) => {}
            Some(Fault::Starting | Fault::Unproven) => self.worker.rows.suspect(row),
            Some(Fault::Server) => {
                self.worker.rows.suspect(row);
                let config = self.worker.config();
                let variables = config.variables(D::PROTOCOL);
                let candidates = self.worker.candidates();
                let mut others = candidates.of(D::PROTOCOL, row.hostgroup()).iter();
                let is_last = !others.any(|other| other.row.id != row.id && other.takes_work());
                if let Some(errors) = row.health.on_failure(Instant::now(), variables, is_last) {
                    let seconds = recovery_time(variables).unwrap_or_default().as_secs();
                    tracing::error!(
                        "Shunning server {} with {errors} errors/sec. Shunning for {seconds} seconds",
                        row.address()
                    );
                    row.slots.dismiss();
                }
            }
        }
    }
}

fn failure(error: &ConnectError, key: &PoolKey) -> LoginFailure {
    LoginFailure {
        kind: error.failure_kind(),
        message: error.to_string(),
        user: key.parts().user.clone(),
        target: key.parts().target.clone(),
    }
}
