//! Keeps the issuer's keys current.
//!
//! One task fetches them: on a schedule, so that a withdrawn key stops working, and when a token
//! fits no key, so that a new key works at once. Anybody can send such a token, so those fetches
//! have a budget. A request never runs a fetch itself, which its client could cancel by leaving.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Url;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::discovery::{fetch_keys, find_key_set};
use super::jwt::Key;
use super::urls::Urls;
use crate::auth_error::AuthError;

/// The time between two scheduled fetches.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The time until a failed fetch is repeated, and in which the budget earns one fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The fetches that a full budget allows at once.
const BURST: u32 = 3;
/// How long keys are trusted while every fetch fails. The issuer may have withdrawn them.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// The longest time of one fetch, with discovery.
const FETCH_TIME: Duration = Duration::from_secs(10);
/// How long a request waits for a fetch. A connection without a valid token lives for 10 s.
const WAIT_TIME: Duration = Duration::from_secs(5);
/// The most requests that wait for a fetch. Further ones are judged by the present keys.
const MAX_WAITING: usize = 256;

/// The issuer's keys. Dropping them ends their task.
pub(super) struct Keys {
    state: Arc<Mutex<State>>,
    /// The task drops each sender when the keys are as new as the budget allows.
    waiting: mpsc::Sender<oneshot::Sender<()>>,
}

#[derive(Default)]
struct State {
    /// The keys of the last successful fetch, and its time.
    fetched: Option<(Arc<[Key]>, Instant)>,
    error: String,
}

impl State {
    fn trusted(&self, now: Instant) -> Result<Arc<[Key]>, AuthError> {
        match &self.fetched {
            Some((keys, at)) if now - *at < MAX_AGE => Ok(keys.clone()),
            _ => Err(AuthError::NoKeys),
        }
    }

    /// Takes the outcome of a fetch. Returns whether the error has changed.
    fn note(&mut self, outcome: Result<Vec<Key>, String>, now: Instant) -> bool {
        let error = match &outcome {
            Ok(keys) if keys.is_empty() => "the issuer has no key of a supported algorithm".into(),
            Ok(_) => String::new(),
            Err(why) => why.clone(),
        };
        if let Ok(keys) = outcome {
            self.fetched = Some((keys.into(), now));
        }
        std::mem::replace(&mut self.error, error) != self.error
    }
}

impl Keys {
    /// Starts the task. `changed` is told when [`Self::error`] changes.
    pub(super) fn start(urls: Urls, changed: Arc<Notify>) -> Self {
        let (waiting, requests) = mpsc::channel(MAX_WAITING);
        let state = Arc::<Mutex<State>>::default();
        let fetcher = Fetcher {
            urls,
            key_set: None,
            state: state.clone(),
            changed,
        };
        quorumsql_tasks::spawn(fetcher.run(requests));
        Self { state, waiting }
    }

    /// The keys that are trusted now.
    pub(super) fn current(&self) -> Result<Arc<[Key]>, AuthError> {
        self.state.lock().trusted(Instant::now())
    }

    /// Asks for a fetch, and waits for it. Returns at once if the budget is used up.
    pub(super) async fn refresh(&self) {
        let (done, is_done) = oneshot::channel();
        if self.waiting.try_send(done).is_ok() {
            let _done_or_late = timeout(WAIT_TIME, is_done).await;
        }
    }

    /// Why the last fetch has failed; empty if it has not.
    pub(super) fn error(&self) -> String {
        self.state.lock().error.clone()
    }
}

struct Fetcher {
    urls: Urls,
    /// The `jwks_uri` of the last discovery.
    key_set: Option<Url>,
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

impl Fetcher {
    async fn run(mut self, mut requests: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut due = Instant::now();
        let mut budget = Budget { full_at: due };
        loop {
            let request = match timeout_at(due, requests.recv()).await {
                Ok(None) => return,
                Ok(request) => request,
                Err(_) => None,
            };
            let now = Instant::now();
            if now >= due {
                (self.key_set, due) = (None, now + REFRESH_INTERVAL);
            } else if !budget.take(now) {
                continue;
            }
            let outcome = timeout(FETCH_TIME, self.fetch()).await;
            let outcome = outcome.unwrap_or_else(|_| {
                let seconds = FETCH_TIME.as_secs();
                Err(format!(
                    "{} has not answered within {seconds} s",
                    self.urls.issuer
                ))
            });
            if outcome.is_err() {
                due = Instant::now() + RETRY_INTERVAL;
            }
            self.publish(outcome);
            // This fetch also serves the requests that have come while it ran.
            drop(request);
            for _ in 0..requests.len() {
                drop(requests.try_recv());
            }
        }
    }

    async fn fetch(&mut self) -> Result<Vec<Key>, String> {
        let url = match self.key_set.take() {
            Some(known) => known,
            None => find_key_set(&self.urls).await?,
        };
        let keys = fetch_keys(&url).await?;
        self.key_set = Some(url);
        Ok(keys)
    }

    fn publish(&self, outcome: Result<Vec<Key>, String>) {
        let mut state = self.state.lock();
        if !state.note(outcome, Instant::now()) {
            return;
        }
        match state.error.as_str() {
            "" => tracing::info!("the OAuth issuer's keys are fetched again"),
            why => tracing::warn!("cannot get the OAuth issuer's keys: {why}"),
        }
        self.changed.notify_one();
    }
}

/// Allows [`BURST`] fetches at once, and then one in each [`RETRY_INTERVAL`].
struct Budget {
    full_at: Instant,
}

impl Budget {
    fn take(&mut self, now: Instant) -> bool {
        let full_at = self.full_at.max(now) + RETRY_INTERVAL;
        let is_allowed = full_at <= now + RETRY_INTERVAL * BURST;
        if is_allowed {
            self.full_at = full_at;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_trusted_for_an_hour_after_a_fetch_and_never_without_one() {
        let start = Instant::now();
        let mut state = State::default();
        assert!(state.trusted(start).is_err());
        assert!(state.note(Err("refused".into()), start));
        assert!(state.trusted(start).is_err());
        state.note(Ok(Vec::new()), start);
        state.note(Err("refused".into()), start + MAX_AGE / 2);
        assert!(state.trusted(start + MAX_AGE / 2).is_ok());
        assert!(state.trusted(start + MAX_AGE).is_err());
    }

    #[test]
    fn the_budget_allows_a_burst_and_then_one_fetch_an_interval() {
        let start = Instant::now();
        let mut budget = Budget { full_at: start };
        let mut taken = |seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).filter(|_| budget.take(now)).count()
        };
        assert_eq!([taken(0), taken(9), taken(10), taken(999)], [3, 0, 1, 3]);
    }
}
