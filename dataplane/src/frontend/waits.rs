//! The order of a statement's waits, in both protocols.
//!
//! | | It waits for | and meanwhile holds |
//! |---|---|---|
//! | 1 | its delay, and the **catalog** of stored code | nothing |
//! | 2 | the **cache fill** of an equal statement | nothing |
//! | 3 | the end of its database's **pause** | at most a fill, which only equal statements await |
//! | 4 | a place under the workload **limits** | the same |
//! | 5 | a connection of the **pool** | the same, and its place for at most [`AT_ONCE`] |
//!
//! Nothing waits while it holds what a running session needs. A statement that gets no connection
//! at once gives its place back. If the limits are full when its connection comes, it gives that
//! back and returns to step 4. A session with an open transaction or with locks skips steps 2 to 5,
//! because others may be waiting for it. A lone BEGIN opens nothing yet ([`super::begin`]).

use std::time::Duration;

use quorumsql_io::driver;
use quorumsql_policy::workload::Ticket;

/// Time for a login, or for an idle connection to come over from another worker.
const AT_ONCE: Duration = Duration::from_millis(250);

/// Step 5: awaits `acquire`. `has_spare` tells whether the pool has an idle connection or may open
/// one. The caller shows the ticket again afterwards.
pub(super) async fn for_connection<F: Future + Unpin>(
    ticket: Option<&mut Ticket>,
    has_spare: impl FnOnce() -> bool,
    mut acquire: F,
) -> F::Output {
    if let Some(ticket) = ticket {
        // Between a busy pool and a busy limit, a statement would otherwise never have both.
        if ticket.has_queued_again() || has_spare() {
            tokio::select! {
                biased;
                found = &mut acquire => return found,
                () = Box::pin(driver::sleep(AT_ONCE)) => {}
            }
        }
        ticket.withdraw();
    }
    acquire.await
}
