//! The time limits of a statement that waits for a cache fill. A server's own clock starts only
//! when the statement arrives there, so after a wait the node enforces the server's limit, too.

use std::time::Duration;

/// The setting that limits a statement's time. The client expects the error of that setting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TimeoutKind {
    /// A rule's `timeout`, or `default_query_timeout`.
    Node,
    /// PostgreSQL's `statement_timeout`.
    Pgsql,
    /// MySQL's `max_execution_time`.
    Mysql,
    /// MariaDB's `max_statement_time`.
    Mariadb,
}

/// A time limit; the shorter one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Timeout {
    /// The time that a statement may take.
    pub limit: Duration,
    pub(super) kind: TimeoutKind,
}

impl Timeout {
    /// `None` for a limit of zero, which means no limit.
    pub(super) fn new(kind: TimeoutKind, limit: Duration) -> Option<Self> {
        (!limit.is_zero()).then_some(Self { limit, kind })
    }

    /// Parses a value that the server has accepted for the setting. Returns `None` if the value is
    /// zero or not understood.
    pub fn parse(kind: TimeoutKind, value: &str) -> Option<Self> {
        let value = value.trim();
        let number = value.trim_end_matches(char::is_alphabetic);
        let unit = match &value[number.len()..] {
            "" if kind == TimeoutKind::Mariadb => 1.0,
            "" | "ms" => 1e-3,
            "s" => 1.0,
            "min" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        let seconds = number.trim().parse::<f64>().ok()? * unit;
        Self::new(kind, Duration::try_from_secs_f64(seconds).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::TimeoutKind::{Mariadb, Mysql, Pgsql};
    use super::*;

    #[test]
    fn values_are_read_in_the_units_of_their_setting() {
        for (kind, value, millis) in [
            (Pgsql, "2000", Some(2000)),
            (Pgsql, "1.5 s", Some(1500)),
            (Pgsql, "2min", Some(120_000)),
            (Pgsql, "0", None),
            (Mysql, "250", Some(250)),
            (Mysql, "DEFAULT", None),
            (Mariadb, "0.25", Some(250)),
        ] {
            let limit = Timeout::parse(kind, value).map(|timeout| timeout.limit.as_millis());
            assert_eq!(limit, millis, "{value}");
        }
    }
}
