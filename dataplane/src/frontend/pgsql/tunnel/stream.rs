//! The PostgreSQL side of a tunnel.

use std::pin::Pin;
use std::task::Context;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::pgsql::{CancelRequest, Pgsql, send_cancel};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use super::TunnelKind;
use super::dialogue::Dialogue;
use super::observer::Observer;
use crate::frontend::pgsql::answer::commit::ends_ack_wait;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::tunnel::ending::{Activity, Ending};
use crate::frontend::tunnel::{FAST_FORWARD, Listening, Passed, Stream};
use crate::session::parts::{CommitWatch, UNACKNOWLEDGED, doubt};
use crate::worker::session::SessionGuard;

pub(super) struct PgsqlStream<'a> {
    pub(super) kind: TunnelKind,

    pub(super) session: &'a SessionGuard,
    pub(super) core: &'a mut PgsqlCore,
    pub(super) dialogue: Dialogue,
    pub(super) observer: Option<Observer>,
    /// A cancel request on its way. The client's next messages wait, because the request would hit
    /// them.
    pub(super) cancel: Option<CancelRequest>,
    /// The server's report on the commit of the cancelled statement.
    pub(super) commit: Option<CommitWatch>,
}

impl Stream for PgsqlStream<'_> {
    type Dialect = Pgsql;

    fn command(&self) -> &'static str {
        match self.kind {
            TunnelKind::FastForward => FAST_FORWARD,
            TunnelKind::Physical => "Physical replication",
            TunnelKind::Logical => "Logical replication",
        }
    }

    fn server_id(server: &PooledConnection<Pgsql>) -> Option<u32> {
        server.state.key.as_ref().map(|key| key.pid)
    }

    fn activity(&self) -> Activity {
        match self.kind {
            TunnelKind::FastForward => self.dialogue.activity(),
            TunnelKind::Physical | TunnelKind::Logical => Activity::Replicating,
        }
    }

    /// The transaction in which a subscriber copies its tables has no time limit.
    fn in_transaction(&self) -> bool {
        self.kind == TunnelKind::FastForward && self.dialogue.in_transaction
    }

    fn follow_mapping(&mut self, server: &PooledConnection<Pgsql>) -> Result<(), Ending> {
        let config = self.core.ctx.config();
        let held = Some(server.hostgroup());
        if self.core.default_hostgroup.is_behind(&config) {
            self.core.follow_mapping(self.session, &config, held)?;
        }
        Ok(())
    }

    fn poll_listening(&mut self, cx: &mut Context<'_>) -> Listening {
        (self.cancel).take_if(|request| Pin::new(request).poll(cx).is_ready());
        if self.dialogue.has_said_goodbye {
            Listening::Nothing
        } else if self.cancel.is_some() {
            Listening::Closing
        } else {
            Listening::Bytes
        }
    }

    fn on_client(&mut self, bytes: &[u8], server: &PooledConnection<Pgsql>) -> Passed {
        if self.dialogue.activity() != Activity::Running {
            self.commit = None;
        }
        let observer = &mut self.observer;
        let mut statements = 0;
        let whole = observer.as_ref().map_or(0, |observer| observer.max_length);
        let passed = self.dialogue.on_client(bytes, whole, |sent| {
            statements += u64::from(matches!(sent.tag, b'Q' | b'E'));
            if let Some(observer) = observer {
                observer.on_client(sent);
            }
        });
        observer.take_if(|observer| observer.is_overrun());
        self.core.ctx.stats(Protocol::Pgsql).queries.add(statements);
        server.cells().queries.add(statements);
        passed
    }

    fn on_server(&mut self, bytes: &[u8], server: &PooledConnection<Pgsql>) -> Passed {
        let doubt = (self.commit.as_ref()).and_then(|watch| doubt(server, Some(watch)));
        self.dialogue.on_server(bytes, |message, body| {
            match (message, doubt) {
                (tag::COMMAND_COMPLETE, Some(cause)) => return Err(Ending::Unknown(cause)),
                (tag::NOTICE, _) if ends_ack_wait(body) => {
                    return Err(Ending::Unknown(UNACKNOWLEDGED));
                }
                _ => {}
            }
            if let Some(observer) = &mut self.observer {
                observer.on_server(message, body);
            }
            Ok(())
        })
    }

    fn is_within(&self) -> bool {
        self.dialogue.server.pending() > 0
    }

    fn finish_message(&mut self, bytes: &[u8]) -> usize {
        self.dialogue.finish_message(bytes)
    }

    fn is_finished(&self) -> bool {
        self.dialogue.has_said_goodbye || self.dialogue.has_failed
    }

    /// Cancels the running statement, unless its commit waits for a standby
    /// ([`crate::session::parts::CommitWatch`]). In a tunnel, any statement may commit.
    fn cancel(&mut self, server: &PooledConnection<Pgsql>) -> Result<(), Ending> {
        let is_running = self.dialogue.activity() == Activity::Running;
        let Some(key) = server.state.key.clone().filter(|_| is_running) else {
            return Ok(());
        };
        let watch = self.commit.get_or_insert_default();
        if watch.is_waiting() {
            return Err(Ending::Unknown(UNACKNOWLEDGED));
        }
        if self.cancel.is_none() {
            let may_go_on = watch.gate(self.session.entry());
            let asked = self
                .core
                .ask_before_cancel(key.clone(), std::future::ready(None));
            let runs_sql = self.kind != TunnelKind::Physical;
            let is_wanted = async move { !runs_sql || may_go_on(asked.await) };
            self.cancel = Some(send_cancel(&self.core.ctx, key, is_wanted));
        }
        Ok(())
    }

    /// A walsender notices by itself that its client has gone.
    fn abandon(&mut self, server: &PooledConnection<Pgsql>, ending: &Ending) {
        let is_gone = matches!(ending, Ending::Finished | Ending::ServerLost(_));
        if self.kind == TunnelKind::FastForward && !is_gone {
            let _is_left_alone = self.cancel(server);
        }
    }

    fn farewell(&self, ending: &Ending) -> Vec<u8> {
        error_of(ending, self.activity()).to_bytes()
    }
}

/// The error for a client whose tunnel ends during `activity`.
fn error_of(ending: &Ending, activity: Activity) -> ErrorFields {
    let error = match ending {
        Ending::Protocol(_) => NodeError::Malformed,
        Ending::Unknown(_) => NodeError::OutcomeUnknown,
        // The proxy has not read the statement, so it may have committed.
        _ if activity == Activity::Running => NodeError::OutcomeUnknown,
        Ending::Protected => NodeError::Forbidden,
        Ending::ServerLost(_) => NodeError::ConnectionLost,
        Ending::IdleTimeout => NodeError::IdleTimeout,
        Ending::IdleTransaction => NodeError::IdleTransactionTimeout,
        Ending::LongTransaction => NodeError::TransactionTimeout,
        Ending::Killed => NodeError::DedicatedKilled,
        _ => NodeError::MustReconnect,
    };
    ErrorFields::fatal(error.with(format!("terminating connection: {ending}")))
}
