//! Lines in the node's log about refused clients, limited so that a flood of logins cannot fill it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// The period within which the limits below apply.
const PERIOD: Duration = Duration::from_secs(60);
/// The most client addresses that get lines in one period.
const CLIENTS: usize = 64;
/// The most lines for one address. Each line has a different reason, such as another user name.
const LINES: usize = 4;
/// The most bytes of a reason that are written.
const LENGTH: usize = 300;

/// Logs who was refused and why, once a minute for each client and reason. Refusals beyond the
/// limits are only counted.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<CurrentMinute>);

#[derive(Debug, Default)]
struct CurrentMinute {
    began: Option<Instant>,
    /// The hashes of the reasons that were logged, by client.
    logged: HashMap<Box<str>, Vec<u64>>,
    /// Refusals without a line.
    silent: u64,
}

impl RefusalLog {
    /// Logs a refusal. `client` is an address without its port. `reason` may contain the client's
    /// text, so it is logged as a field, which is quoted.
    pub fn log(&self, client: &str, reason: &str) {
        let end = (0..=reason.len().min(LENGTH))
            .rev()
            .find(|end| reason.is_char_boundary(*end))
            .unwrap_or(0);
        let reason = &reason[..end];
        if self.should_log(client, reason) {
            tracing::info!(client, reason, "client refused");
        }
    }

    /// Warns about a client that is not refused, under the same limits.
    pub fn warn(&self, client: &str, text: &'static str) {
        if self.should_log(client, text) {
            tracing::warn!(client, "{text}");
        }
    }

    fn should_log(&self, client: &str, reason: &str) -> bool {
        let (is_logged, silent) = self.0.lock().take(client, reason, Instant::now());
        if silent > 0 {
            tracing::info!(silent, "further clients were refused without a line");
        }
        is_logged
    }
}

impl CurrentMinute {
    /// Returns whether to log this refusal, and how many went unlogged in a minute that has ended.
    fn take(&mut self, client: &str, reason: &str, now: Instant) -> (bool, u64) {
        let mut silent = 0;
        if self
            .began
            .is_none_or(|began| now.saturating_duration_since(began) >= PERIOD)
        {
            silent = self.silent;
            *self = Self {
                began: Some(now),
                ..Self::default()
            };
        }
        if self.logged.len() < CLIENTS && !self.logged.contains_key(client) {
            self.logged.insert(client.into(), Vec::new());
        }
        let reason = xxh3_64(reason.as_bytes());
        let is_logged = match self.logged.get_mut(client) {
            Some(reasons) if reasons.len() < LINES && !reasons.contains(&reason) => {
                reasons.push(reason);
                true
            }
            _ => {
                self.silent += 1;
                false
            }
        };
        (is_logged, silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_instead_of_written() {
        let start = Instant::now();
        let mut minute = CurrentMinute::default();
        let mut lines = |client: &str, times: usize, at: Duration| {
            (0..times)
                .filter(|number| minute.take(client, &format!("user {number}"), start + at).0)
                .count()
        };
        assert_eq!(
            lines("a", 1000, Duration::ZERO),
            LINES,
            "one client that tries a thousand users"
        );
        assert_eq!(
            lines("b", 1, Duration::ZERO),
            1,
            "keeps no other out of the log"
        );
        let all: usize = (0..1000)
            .map(|client| lines(&client.to_string(), 10, Duration::ZERO))
            .sum();
        assert_eq!(all, (CLIENTS - 2) * LINES, "a thousand clients");
        assert_eq!(lines("a", 1, PERIOD / 2), 0);
        let silent = (1000 - LINES) + (10_000 - (CLIENTS - 2) * LINES) + 1;
        assert_eq!(
            minute.take("a", "user 0", start + PERIOD),
            (true, silent as u64)
        );
        assert_eq!(minute.take("a", "user 0", start + PERIOD), (false, 0));
    }
}
