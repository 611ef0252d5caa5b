//! Notices when the health checks need more time than their thread has. A check's answer then waits
//! behind the others, so its timeout says nothing about the server.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_host::own_file;
use tokio::time::{Instant, sleep};

use super::board::Board;

/// The time between two samples.
pub(super) const PERIOD: Duration = Duration::from_millis(500);

/// How long a thread has run, and how long it has waited for a core.
#[derive(Clone, Copy)]
struct ThreadTime {
    ran: Duration,
    waited: Duration,
}

impl ThreadTime {
    /// The format is in the kernel's `Documentation/scheduler/sched-stats.rst`.
    fn of_this_thread() -> Option<Self> {
        let text = own_file::read_to_string("/proc/thread-self/schedstat").ok()?;
        let mut fields = (text.split(' ')).map(|field| field.parse().map(Duration::from_nanos));
        Some(Self {
            ran: fields.next()?.ok()?,
            waited: fields.next()?.ok()?,
        })
    }

    /// Whether the thread was hardly ever idle in the `elapsed` time since `before`. A thread with
    /// little work does not count, because a busy machine must not put off a failover for ever.
    fn is_full_since(self, before: Self, elapsed: Duration) -> bool {
        let ran = self.ran.saturating_sub(before.ran);
        let waited = self.waited.saturating_sub(before.waited);
        ran >= elapsed / 10 && ran + waited >= elapsed * 9 / 10
    }
}

/// Tells `board` of each period in which the calling thread was full. A thread without probes has
/// no load, and is left asleep.
pub(super) async fn watch(board: Arc<Board>) {
    loop {
        let before = (ThreadTime::of_this_thread(), Instant::now());
        sleep(PERIOD).await;
        let now = (ThreadTime::of_this_thread(), Instant::now());
        if (now.0.zip(before.0))
            .is_some_and(|(own, then)| own.is_full_since(then, now.1 - before.1))
        {
            board.note_overload(now.1);
        } else {
            board.probe_started.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_full_if_it_has_much_work_and_is_never_idle() {
        let time = |ran, waited| ThreadTime {
            ran: Duration::from_millis(ran),
            waited: Duration::from_millis(waited),
        };
        for (now, is_full) in [
            (time(490, 0), true),
            (time(150, 340), true),
            (time(300, 50), false),
            (time(5, 490), false),
        ] {
            assert_eq!(now.is_full_since(time(0, 0), PERIOD), is_full);
        }
    }
}
