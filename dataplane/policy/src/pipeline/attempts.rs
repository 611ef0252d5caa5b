//! How long a statement is delayed and how often it is retried, from the rule columns `delay`,
//! `retries` and `reconnect` and the variables that supply their defaults. The sessions decide
//! which statements are safe to retry at all.

use quorumsql_config::Variables;
use quorumsql_config::rules::{MAX_DELAY, RuleActions};

/// The kind of failure that left a statement unanswered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The connection was lost before the statement was sent.
    Unsent,
    /// The connection or server was lost during a statement that changes nothing.
    Lost,
    /// A read-only server rejected a write.
    Refused,
}

/// How many times a statement may be retried on another connection after `failure`.
pub fn retries(actions: Option<&RuleActions>, variables: &Variables, failure: Failure) -> u32 {
    let retries = actions.and_then(|actions| actions.retries);
    let retries = retries.unwrap_or(variables.query_retries);
    let reconnect = actions.and_then(|actions| actions.reconnect);
    match failure {
        // A dead pooled connection is not the statement's fault, so always retry once.
        Failure::Unsent => retries.max(1),
        Failure::Lost if reconnect.unwrap_or(variables.reconnect) => retries,
        Failure::Lost => 0,
        Failure::Refused => retries.min(1),
    }
}

/// Milliseconds that a statement waits before it takes a connection.
#[inline]
pub fn delay(actions: Option<&RuleActions>, variables: &Variables) -> u32 {
    match actions.and_then(|actions| actions.delay) {
        Some(delay) => delay.min(MAX_DELAY) as u32,
        None => variables.query_delay,
    }
}

/// Whether the statement asks for a newly opened connection (`create_new_connection`).
#[inline]
pub fn needs_new_connection(actions: Option<&RuleActions>) -> bool {
    actions.is_some_and(|actions| actions.new_connection == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_setting_lets_a_write_go_to_a_third_server() {
        for (rule, reconnect, variable, expected) in [
            (None, None, 1, [1, 1, 1]),
            (None, None, 0, [1, 0, 0]),
            (Some(5), None, 0, [5, 5, 1]),
            (Some(0), Some(true), 9, [1, 0, 0]),
            (Some(5), Some(false), 1, [5, 0, 1]),
        ] {
            let actions = RuleActions {
                retries: rule,
                reconnect,
                ..RuleActions::default()
            };
            let variables = Variables {
                query_retries: variable,
                ..Variables::default()
            };
            let allowed = [Failure::Unsent, Failure::Lost, Failure::Refused]
                .map(|failure| retries(Some(&actions), &variables, failure));
            assert_eq!(allowed, expected, "{rule:?} {reconnect:?} {variable}");
        }
    }
}
