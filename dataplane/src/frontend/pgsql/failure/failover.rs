//! A writer that refuses writes, or answers none.

use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_io::driver;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::AckWait;
use quorumsql_wire::pgsql::backend::TransactionStatus;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::input::cancel::{ASK_LIMIT, ask_ack_wait};
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::{Rejection, Stake};

/// The facts about the request in flight, which the writer has refused as read-only.
pub(crate) fn rejection_of(server: &AttachedServer) -> Rejection {
    let is_open = server.conn.status == TransactionStatus::InTransaction && !server.request.ends;
    let stake = match server.conn.status {
        _ if server.pins.has_state() => Stake::State,
        TransactionStatus::Idle => Stake::Nothing,
        _ => Stake::Transaction,
    };
    Rejection {
        stake,
        // On a primary, the transaction itself may be READ ONLY.
        is_doomed: is_open && server.conn.state.reported("in_hot_standby") == Some("on"),
        // A primary becomes a standby only by a restart, which ends the session's state anyway.
        is_demoted: false,
        may_retry: server.may_retry(Failure::Refused),
    }
}

/// Asks the server why it answers no writes, unless another session is already asking.
pub(crate) fn explain_stall(conn: &Connection, core: &PgsqlCore) {
    if conn.claim_stall_inquiry()
        && let Some(key) = &conn.state.key
    {
        let ctx = Rc::clone(&core.ctx);
        let key = key.clone();
        let account = core.account.clone();
        let row = Arc::clone(conn.row());
        driver::spawn(async move {
            let wait =
                ask_ack_wait(&ctx, &key, account.credentials(), ready(None), ASK_LIMIT).await;
            if wait.is_ok_and(|wait| wait >= AckWait::Others) {
                row.note_missing_acks();
            }
        });
    }
}
