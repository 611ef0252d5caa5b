//! How long one login to a server may take.
//!
//! `connect_timeout_server` tells a silent host from one that answers. A login takes many round
//! trips, and the server may ask LDAP or wake from sleep meanwhile, so the limit grows as the login
//! advances.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorumsql_config::Variables;
use quorumsql_io::Ticker;

/// The longest login, unless `connect_timeout_server` is longer. A server's reverse lookup alone
/// can take 10 s.
pub const LONGEST_LOGIN: Duration = Duration::from_secs(30);
/// The most round trips after the first answer: TLS, authentication and the first queries.
const ROUND_TRIPS: u32 = 10;

/// How far a login has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The socket is not connected yet.
    Connecting,
    /// The host has accepted the connection, as it also does for a frozen server.
    Connected,
    /// The server's first answer has come after this time.
    Answered(Duration),
}

/// The time limits of one login, each counted from its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoginLimits {
    connect: Duration,
    first_answer: Duration,
    whole: Duration,
}

struct Progress {
    began: Instant,
    stage: Cell<Stage>,
}

tokio::task_local! {
    /// The progress of the login that is being polled. Pools, lookups and probes reach the two
    /// protocols' logins through many layers, none of which has a use for it.
    static PROGRESS: Rc<Progress>;
}

/// Notes that the present login has connected its socket.
pub(crate) fn note_connected() {
    let _unguarded = PROGRESS.try_with(|progress| {
        if progress.stage.get() == Stage::Connecting {
            progress.stage.set(Stage::Connected);
        }
    });
}

/// Notes that the present login has heard from its server.
pub(crate) fn note_answer() {
    let _unguarded = PROGRESS.try_with(|progress| {
        if progress.stage.get() == Stage::Connected {
            let waited = progress.began.elapsed();
            progress.stage.set(Stage::Answered(waited));
        }
    });
}

impl LoginLimits {
    /// For a caller that can turn to another server. Only distance extends the limit.
    pub fn brief(variables: &Variables) -> Self {
        let timeout = variables.connect_timeout_server;
        Self {
            connect: timeout,
            first_answer: timeout,
            whole: timeout,
        }
    }

    /// For a caller that has no better server. Each of the server's recent `timeouts` doubles the
    /// waits. The first login leaves a statement half its time for another attempt.
    pub fn patient(variables: &Variables, timeouts: u32) -> Self {
        let timeout = variables.connect_timeout_server;
        let factor = 2_u32.saturating_pow(timeouts);
        let whole = timeout.max(variables.connect_timeout_server_max / 2);
        Self {
            connect: timeout,
            // Capped, because a balancer may soon lead new connections to a server that answers.
            first_answer: timeout.saturating_mul(factor).min(whole),
            whole: whole.saturating_mul(factor),
        }
    }

    fn at(self, stage: Stage) -> Duration {
        let limit = match stage {
            Stage::Connecting => self.connect,
            Stage::Connected => self.first_answer,
            Stage::Answered(after) => self.whole.max(self.connect + after * ROUND_TRIPS),
        };
        limit.min(LONGEST_LOGIN).max(self.connect)
    }

    /// Runs `login` within the limits.
    ///
    /// # Errors
    /// The stage in which the time ran out.
    pub async fn guard<T>(
        self,
        ticker: &Ticker,
        login: impl Future<Output = T> + Unpin,
    ) -> Result<T, Stage> {
        let progress = Rc::new(Progress {
            began: Instant::now(),
            stage: Cell::new(Stage::Connecting),
        });
        let mut login = pin!(PROGRESS.scope(Rc::clone(&progress), login));
        let mut waited = Duration::ZERO;
        let mut limit = self.connect;
        loop {
            if let Ok(outcome) = ticker.guard(limit - waited, login.as_mut()).await {
                return Ok(outcome);
            }
            waited = limit;
            limit = self.at(progress.stage.get());
            if limit <= waited {
                return Err(progress.stage.get());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_signs_of_life_and_the_lack_of_another_server_extend_the_limit() {
        let ms = Duration::from_millis;
        let variables = Variables {
            connect_timeout_server: ms(1000),
            connect_timeout_server_max: ms(10_000),
            ..Variables::default()
        };
        let stages = [
            Stage::Connecting,
            Stage::Connected,
            Stage::Answered(ms(1)),
            Stage::Answered(ms(600)),
        ];
        for (limits, expected) in [
            (LoginLimits::brief(&variables), [1000, 1000, 1010, 7000]),
            (
                LoginLimits::patient(&variables, 0),
                [1000, 1000, 5000, 7000],
            ),
            (
                LoginLimits::patient(&variables, 2),
                [1000, 4000, 20_000, 20_000],
            ),
            (
                LoginLimits::patient(&variables, 99),
                [1000, 5000, 30_000, 30_000],
            ),
        ] {
            assert_eq!(stages.map(|stage| limits.at(stage)), expected.map(ms));
        }
    }
}
