//! When a statement is sent, and how often: `delay`, `retries` and `reconnect` of its rules, with
//! the variables behind them. Which statements may run again at all is for the sessions to say.

use quorumsql_config::Variables;
use quorumsql_config::rules::{MAX_DELAY, RuleActions};

/// What has kept a statement from its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Its connection was lost before it was sent.
    Unsent,
    /// It changes nothing, and its connection or server was lost.
    Lost,
    /// It is a write that a read-only server has refused.
    Refused,
}

/// How often a statement may go to another connection after such a failure.
pub fn retries(actions: Option<&RuleActions>, variables: &Variables, failure: Failure) -> u32 {
    let retries = actions.and_then(|actions| actions.retries);
    let retries = retries.unwrap_or(variables.query_retries);
    let reconnect = actions.and_then(|actions| actions.reconnect);
    match failure {
        // A pooled connection that has died is no fault of the statement.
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

/// Whether a statement asks for a connection that no other has used.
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
