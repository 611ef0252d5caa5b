//! Closes a PostgreSQL connection, and waits until its server has done so, too.
//!
//! A server runs a statement to its end though its client has gone, and closes the socket only when
//! the process exits. Until then the connection counts for PAUSE.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::{Link, driver};

/// Time for a server to end a connection on which nothing runs.
const GOODBYE_LIMIT: Duration = Duration::from_secs(2);
/// Connections that one thread waits for. Further ones are just closed.
const MAX_CLOSING: usize = 256;
/// Bytes of an abandoned answer that are read. Then the socket is closed, which ends a server
/// process that keeps writing.
const MAX_DISCARDED: usize = 1 << 20;

thread_local! {
    /// Each waiting task has a clone.
    static CLOSING: Rc<()> = Rc::default();
}

/// Keeps `owner` until the server has closed its `link`. After [`GOODBYE_LIMIT`], the wait goes on
/// only while a statement `may_run`.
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

async fn discard_input(link: &mut Link) {
    let mut discarded = 0;
    while discarded < MAX_DISCARDED {
        match link.recv().await {
            Ok(chunk) if !chunk.is_empty() => discarded += chunk.len(),
            _ => return,
        }
    }
}
