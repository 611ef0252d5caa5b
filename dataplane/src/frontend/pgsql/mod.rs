//! Sessions of PostgreSQL clients. The folders are the steps of a request, in order:
//!
//! | Folder | Job |
//! |---|---|
//! | [`login`] | from the first byte to the first ReadyForQuery |
//! | [`input`] | the client's messages, the session's timer, and cancels |
//! | [`plan`] | where a request runs, and whether it may; answers without a server |
//! | [`acquire`] | getting, keeping and giving back a connection |
//! | [`send`] | the last checks, and the messages for the server |
//! | [`deferred`] | a BEGIN or savepoint that is answered at once, and sent with the next request |
//! | [`answer`] | relaying the answer, and applying it to the session |
//! | [`failure`] | errors, refusals, lost connections and retries |
//! | [`observe`] | logs, mirrors and process lists; any step may call it |
//! | [`tunnel`] | clients whose messages are not parsed |
//!
//! A step may call earlier steps. If it needs a later one, it returns a decision, and [`run`] acts
//! on that. The other files have the state that several steps share, which [`session`] composes.
//!
//! A session never waits itself: [`drive`] waits for it.
//! Messages that the server has not answered yet stand in one queue
//! ([`PendingResponses`](quorumsql_servers::backend::pgsql::pending::PendingResponses)), and only
//! their answers change the session's state.

mod acquire;
mod answer;
mod attached;
mod changes;
mod client;
mod connection;
mod deferred;
mod exchange;
mod failure;
mod input;
mod login;
mod observe;
mod phase;
mod plan;
mod request;
mod run;
mod send;
mod session;
mod state;
mod transaction;
mod tunnel;
mod worker;

use std::cell::RefCell;
use std::rc::Rc;

use quorumsql_io::{Link, driver};

use self::worker::PgsqlWorker;
use crate::frontend::drive::drive;
use crate::worker::WorkerContext;

/// The longest message other than a statement, its values or COPY data. The look-ahead in a batch
/// covers twice this length.
const SMALL_MESSAGE: usize = 64 * 1024;

/// Starts the task of a client.
pub(super) fn spawn(pending: PendingLogin) {
    driver::spawn(serve(Box::new(pending)));
}

#[cfg(test)]
pub(super) async fn logs_in(pending: PendingLogin) -> bool {
    login::log_in(Box::new(pending)).await.is_some()
}

/// Reads up to the startup packet. `None` = the client has gone, or only wanted to cancel.
pub(super) async fn await_startup(link: &mut Link, ctx: &Rc<WorkerContext>) -> Option<()> {
    login::first_packets(link, ctx).await.ok()?.map(drop)
}

/// Logs a client in and serves it until its session ends.
async fn serve(pending: Box<PendingLogin>) {
    if let Some(session) = Box::pin(login::log_in(pending))
        .await
        .map(|session| Rc::new(RefCell::new(*session)))
    {
        let rate = session.borrow().config().pgsql.variables.bytes_per_second;
        drive(session, super::pace::Pace::new(rate)).await;
    }
}

type PendingLogin = super::PendingLogin<PgsqlWorker>;

#[cfg(test)]
mod tests {
    use super::session::PgsqlSession;
    use super::*;

    fn size_of_future<F: Future>(_make: impl Fn(Box<PendingLogin>) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_waiting_client_is_cheap() {
        assert!(
            size_of_future(serve) <= 128,
            "{} bytes",
            size_of_future(serve)
        );
        // Includes the reference counts of the `Rc`: the whole must fit one allocator size class.
        let size = size_of::<RefCell<PgsqlSession>>() + 2 * size_of::<usize>();
        assert!(size <= 640, "{size} bytes");
    }
}
