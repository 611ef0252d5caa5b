//! Sessions of MySQL clients.
//!
//! ```text
//! login ─► Idle ── command ─► answered here (input, plan)
//!           ▲  └─ statement ─► run: plan … acquire ─► send ─────────────────► Running
//!           │                       └─ Dialogue: a wait, or connect and align ─┘  │
//!           └── run: settle ◄── relay, as the server's bytes arrive ◄─────────────┘
//! ```
//! A [`session`] handles one command at a time; later commands stay unread. The folders are the steps
//! of a [`request`], in order:
//!
//! | Folder | Step |
//! |---|---|
//! | [`login`] | From the greeting to the first command, and a change of user |
//! | [`input`] | The client's packets and commands, the idle limit, and KILL ([`input::cancel`]) |
//! | [`plan`] | Routing, local answers, stored code, the cache and workload limits |
//! | [`acquire`] | Getting, preparing, keeping and giving back a connection |
//! | [`send`] | The last checks ([`send::checks`]), and the write to the server |
//! | [`answer`] | The relay, and what the answer changes in the session |
//! | [`failure`] | Refusals, server errors, lost connections and retries |
//! | [`observe`] | Logs, mirrors and process lists |
//! | [`tunnel`] | The binary log, and `fast_forward` |
//!
//! A step may use earlier steps, and may ask any feature of the session's [`state`]. It does not
//! run a later step: it returns a decision, such as an [`obstacle`], and [`run`] acts on that.

mod acquire;
mod answer;
mod client;
mod failure;
mod input;
mod login;
mod observe;
mod obstacle;
mod phase;
mod plan;
mod reply;
mod request;
mod run;
mod running;
mod send;
mod session;
mod side_connection;
mod state;
mod tunnel;

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::intern::Interner;
use quorumsql_io::driver;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::backend::mysql::prepared::StatementText;

use crate::frontend::PendingLogin;
use crate::frontend::drive::drive;
use crate::frontend::pace::Pace;
use crate::session::parts::last_id::Writes;
use crate::session::parts::{Mirror, SessionCore};
use login::greeting::VersionSummary;
use observe::mirror::MysqlCopy;
use plan::sharing::Parked;
use session::MysqlSession;

/// How long an internal query, or the reset of a connection, may take.
const RESET_LIMIT: Duration = Duration::from_secs(1);

/// How long a check may take. A session ends without its answer, so a busy server must have time.
const CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Starts the task of a client.
pub(super) fn spawn(pending: PendingLogin<MysqlWorker>) {
    driver::spawn(serve(Box::pin(login::log_in(pending))));
}

#[cfg(test)]
pub(super) async fn logs_in(pending: PendingLogin<MysqlWorker>) -> bool {
    login::log_in(pending).await.is_some()
}

/// The state that the MySQL sessions of one worker share.
#[derive(Default)]
pub(crate) struct MysqlWorker {
    /// The texts of prepared statements.
    texts: RefCell<Interner<StatementText>>,
    versions: RefCell<VersionSummary>,
    mirror: Mirror<MysqlCopy>,
    writes: RefCell<Writes>,
}

pub(crate) type MysqlCore = SessionCore<Mysql, Parked>;

/// Serves one client until its session ends. The login is boxed to keep the task of a waiting
/// session small.
async fn serve(login: std::pin::Pin<Box<impl Future<Output = Option<Box<MysqlSession>>>>>) {
    let Some(session) = login.await.map(|session| Rc::new(RefCell::new(*session))) else {
        return;
    };
    let rate = session.borrow().core.variables().bytes_per_second;
    drive(session, Pace::new(rate)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_session_is_small() {
        let size = size_of_val(&serve(Box::pin(std::future::ready(None))));
        assert!(size <= 128, "{size}");
        assert!(
            size_of::<MysqlSession>() <= 1024,
            "{}",
            size_of::<MysqlSession>()
        );
    }
}
