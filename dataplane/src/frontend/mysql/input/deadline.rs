//! The time for which a session waits for its client's next command.

use std::time::Duration;

use quorumsql_io::Link;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::Idle;
use crate::worker::session::SessionEntry;

/// Decides when a session's idle time begins.
#[derive(Default)]
pub(crate) struct IdleClock {
    /// The session works without a command of its client, so its idle time goes on.
    keeps_running: bool,
}

impl IdleClock {
    /// Lets the idle time go on through work that no command has caused, such as giving a
    /// connection back.
    pub(crate) fn keep_running(&mut self) {
        self.keeps_running = true;
    }

    #[inline]
    pub(crate) fn on_command(&mut self) {
        self.keeps_running = false;
    }

    /// Marks the session idle from the tick `now` on, unless its idle time goes on.
    #[inline]
    pub(crate) fn on_idle(&mut self, entry: &SessionEntry, now: u64, holds_connection: bool) {
        if std::mem::take(&mut self.keeps_running) {
            return;
        }
        let (_, ended) = entry.activity.replace((now, None));
        // Process lists show which statement has left a session with its connection.
        if !holds_connection {
            entry.last_statement.replace(None);
        } else if ended.is_some() {
            entry.last_statement.replace(ended);
        }
    }
}

/// The limit on waiting for a command.
#[inline]
pub(crate) fn idle_limit(core: &MysqlCore, state: &SessionState, idle: Idle) -> Duration {
    let limit = idle.limit(&core.ctx.config().mysql.variables);
    let own = state.wait_timeout().filter(|_| idle == Idle::Plain);
    own.filter(|own| *own < limit || limit.is_zero())
        .unwrap_or(limit)
}

/// Logs that a session ends because it has been `idle` for `limit`, in ProxySQL's words.
#[cold]
pub(crate) fn log_timeout(client: &Link, idle: Idle, limit: Duration) {
    let cause = match idle {
        Idle::InTransaction => "of (possible) transaction idle",
        Idle::Plain | Idle::WithSlot => "inactive",
    };
    tracing::warn!(
        "Killing client connection {} because {cause} for {}ms",
        client.peer_addr(),
        limit.as_millis()
    );
}
