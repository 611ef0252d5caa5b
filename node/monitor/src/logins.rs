//! The monitor's logins to one server, which outlast the probes that began them. Otherwise a server
//! whose logins take longer than one check would stay silent for ever.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorumsql_servers::login_limits::LONGEST_LOGIN;
use quorumsql_servers::pool::ConnectError;
use tokio::time::Instant;

/// The age at which a second login begins, because the packets of the first may be lost.
const RETRY_AFTER: Duration = Duration::from_secs(3);

type Attempt<T> = LocalBoxFuture<'static, Result<T, ConnectError>>;

struct Login<T> {
    since: Instant,
    attempt: Attempt<T>,
}

/// At most two logins in progress.
pub(super) struct Logins<T> {
    newest: Option<Login<T>>,
    slow: Option<Login<T>>,
}

impl<T> Default for Logins<T> {
    fn default() -> Self {
        Self {
            newest: None,
            slow: None,
        }
    }
}

impl<T> Logins<T> {
    /// When the newest login began, until it has ended.
    pub(super) fn since(&self) -> Option<Instant> {
        self.newest.as_ref().map(|login| login.since)
    }

    /// Waits for the first outcome of a login, and `begin`s one if none is recent. The logins stay
    /// if the future is dropped.
    pub(super) async fn outcome(
        &mut self,
        begin: impl FnOnce() -> Attempt<T>,
    ) -> Result<T, ConnectError> {
        let is_older = |limit| move |login: &mut Login<T>| login.since.elapsed() >= limit;
        let overdue = self.newest.take_if(is_older(RETRY_AFTER));
        self.slow = self.slow.take().or(overdue);
        self.slow.take_if(is_older(LONGEST_LOGIN));
        let newest = self.newest.get_or_insert_with(|| Login {
            since: Instant::now(),
            attempt: begin(),
        });
        let of_slow = async {
            let outcome = self.slow.as_mut()?.attempt.as_mut().await;
            self.slow = None;
            // An old socket may fail because of an outage that is over.
            let is_answer = matches!(outcome, Ok(_) | Err(ConnectError::Server { .. }));
            is_answer.then_some(outcome)
        };
        let outcome = tokio::select! {
            biased;
            outcome = newest.attempt.as_mut() => outcome,
            Some(outcome) = of_slow => outcome,
        };
        *self = Self::default();
        outcome
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Probes until a login ends, and returns the seconds that it took and whether it succeeded.
    /// `script` has the seconds and the success of a login, by the second at which it begins.
    async fn first_outcome(script: fn(u64) -> (u64, bool)) -> (u64, bool) {
        let began = Instant::now();
        let mut logins = Logins::default();
        let begin = || -> Attempt<()> {
            let (seconds, succeeds) = script(began.elapsed().as_secs());
            Box::pin(async move {
                sleep(Duration::from_secs(seconds)).await;
                succeeds.then_some(()).ok_or(ConnectError::Timeout)
            })
        };
        for _ in 0..100 {
            if let Ok(outcome) = timeout(Duration::from_secs(1), logins.outcome(begin)).await {
                return (began.elapsed().as_secs(), outcome.is_ok());
            }
        }
        panic!("the server stays silent");
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_with_slow_logins_answers() {
        assert_eq!(first_outcome(|_| (10, true)).await, (10, true));
    }

    #[tokio::test(start_paused = true)]
    async fn lost_logins_do_not_delay_the_return_of_a_server() {
        let hang = |at| (if at < 60 { 1000 } else { 0 }, true);
        assert_eq!(first_outcome(hang).await, (60, true));
        let fail_late = |at| if at == 0 { (4, false) } else { (2, true) };
        assert_eq!(first_outcome(fail_late).await, (5, true));
    }
}
