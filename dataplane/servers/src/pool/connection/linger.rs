//! Closes a PostgreSQL connection, and waits until the server has closed its side too.
//!
//! A server finishes a running statement even after its client has gone, and closes the socket only
//! when the backend process exits. Until then, `PAUSE` must count the connection as open.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::{Link, driver};

/// How long to wait for a server to close a connection that runs no statement.
const GOODBYE_LIMIT: Duration = Duration::from_secs(2);
/// Most connections that one thread waits for. Further ones are closed without waiting.
const MAX_CLOSING: usize = 256;
/// Most bytes of an abandoned response that are read and discarded. After that the socket is
/// closed, which ends a server process that keeps writing.
const MAX_DISCARDED: usize = 1 << 20;

thread_local! {
    /// Counts the waiting tasks: each holds a clone.
    static CLOSING: Rc<()> = Rc::default();
}

/// Shuts down the output of `link`, and keeps `owner` alive in a background task until the server
/// closes the socket. After two seconds, the wait continues only while `may_run` says that a
/// statement may still be running.
#[cold]
pub fn close_and_wait<T: 'static>(
    mut owner: T,
    link: fn(&mut T) -> &mut Link,
    may_run: impl Fn() -> bool + 'static,
) {
    let place = CLOSING.with(Rc::clone);
    if Rc::strong_count(&place) > MAX_CLOSING {
        return;
    }
    link(&mut owner).end_output();
    driver::spawn(async move {
        let given_up = async {
            driver::sleep(GOODBYE_LIMIT).await;
            while may_run() {
                driver::sleep(GOODBYE_LIMIT).await;
            }
        };
        tokio::select! {
            () = discard_input(link(&mut owner)) => {}
            () = given_up => {}
        }
        drop(place);
    });
}

/// Waits, for at most two seconds, until the server closes a connection that has said goodbye.
pub(crate) async fn await_close(link: &mut Link) {
    tokio::select! {
        () = discard_input(link) => {}
        () = driver::sleep(GOODBYE_LIMIT) => {}
    }
}

async fn discard_input(link: &mut Link) {
    let mut discarded = 0;
    while discarded < MAX_DISCARDED {
        match link.recv().await {
            Ok(chunk) if !chunk.is_empty() => discarded += chunk.len(),
            _ => return,
        }
    }
}
