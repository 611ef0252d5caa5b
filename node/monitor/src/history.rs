//! The recent probes of one server: rows of the `monitor.*_log` tables, and a log line when a check starts or stops
//! failing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorumsql_config::ServerAddress;
use quorumsql_runtime::{RoleCheck, Target};
use quorumsql_topology::{GaleraFacts, GroupFacts, ServerFacts};
use rusqlite::types::Value as SqlValue;

use super::check::{Check, CheckAnswer, ProbeResult, Sign};

/// The most rows of one table, however long `monitor_history` is. Rows take memory, and every
/// SELECT copies them.
const TABLE_ROWS: usize = 100_000;
/// The lower and upper bound of one server's share of rows in one table.
const SERVER_ROWS: (usize, usize) = (10, 10_000);

/// The recent probes by the name of the check, oldest first.
#[derive(Default)]
pub(super) struct History(BTreeMap<&'static str, VecDeque<LogRow>>);

#[derive(Clone)]
pub(super) struct LogRow {
    /// Microseconds since 1970.
    start_us: u64,
    /// The duration in microseconds; 0 if the probe failed.
    success_us: u64,
    reading: Reading,
    error: Option<Arc<str>>,
    /// Whether the probe failed for lack of an answer.
    is_silent: bool,
}

/// The columns in which the tables differ.
#[derive(Clone, Copy)]
enum Reading {
    Nothing,
    /// `read_only` or `repl_lag`.
    Number(Option<u64>),
    Group {
        viable: bool,
        read_only: bool,
        queue: u64,
    },
    /// The flags in the order of the columns.
    Galera {
        flags: [bool; 6],
        state: u8,
        queue: u64,
        queue_max: u64,
    },
}

impl History {
    /// Adds a row, and drops the rows that are too old or exceed this server's share among
    /// `servers`.
    pub(super) fn add(&mut self, target: &Target, result: &ProbeResult, servers: usize) {
        let rows = self.0.entry(result.check.name()).or_default();
        let error = result
            .answer
            .as_ref()
            .err()
            .map(|failure| failure.text.as_str());
        let is_silent = result.sign() == Some(Sign::Silent);
        let was_silent = rows.back().is_some_and(|row| row.is_silent);
        let error = match rows.back().and_then(|row| row.error.as_ref()) {
            before if before.map(|text| &**text) == error => before.cloned(),
            _ => {
                // A server that stays silent is logged once, though the texts of timeouts differ.
                if !(is_silent && was_silent) {
                    log(target, result);
                }
                error.map(Arc::from)
            }
        };
        // The time is part of the key, and the wall clock may go back.
        let earliest = rows.back().map_or(0, |row| row.start_us + 1);
        let start_us =
            micros(result.time.duration_since(UNIX_EPOCH).unwrap_or_default()).max(earliest);
        let schedule = result.check.schedule(target);
        let oldest = start_us.saturating_sub(micros(
            target
                .settings
                .history
                .max(schedule.interval.saturating_mul(schedule.tolerated + 1)),
        ));
        let most = (TABLE_ROWS / servers).clamp(SERVER_ROWS.0, SERVER_ROWS.1);
        while rows.len() >= most || rows.front().is_some_and(|row| row.start_us < oldest) {
            rows.pop_front();
        }
        let success_us = match result.answer {
            Ok(CheckAnswer::Ping(took)) => micros(took),
            Ok(_) => micros(result.took),
            Err(_) => 0,
        };
        rows.push_back(LogRow {
            start_us,
            success_us,
            reading: Reading::of(result),
            error,
            is_silent,
        });
    }

    /// Drops the rows of the checks that `target` lacks.
    pub(super) fn retarget(&mut self, target: &Target) {
        self.0
            .retain(|name, _| Check::all(target).any(|check| check.name() == *name));
    }

    pub(super) fn rows(&self, check: &str) -> VecDeque<LogRow> {
        self.0.get(check).cloned().unwrap_or_default()
    }
}

fn log(target: &Target, result: &ProbeResult) {
    let server = &target.server.1;
    let check = result.check.name();
    let Err(failure) = &result.answer else {
        return tracing::info!(%server, check, "check succeeds again");
    };
    let consequence = match (result.check, failure.sign) {
        (Check::Connect, _) => "nothing follows from this check",
        (Check::Lag, _) => "the last reading stays in force",
        (_, Sign::Answered) => {
            "the server runs and keeps its role and status; check monitor_username, monitor_password and their privileges"
        }
        (_, Sign::Local) => "the fault is on this node, which abstains",
        (Check::Role(_), Sign::Refused | Sign::Silent) => {
            "if it goes on failing, this node shuns the server and votes it down"
        }
        _ => "this node shuns the server when monitor_ping_max_failures pings in a row have failed",
    };
    tracing::warn!(%server, check, error = failure.text, "check failed; {consequence}");
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

impl Reading {
    /// The columns for a probe. A failed probe gets the columns' defaults.
    fn of(result: &ProbeResult) -> Self {
        match (&result.answer, result.check) {
            (Ok(CheckAnswer::Role(ServerFacts::Galera(facts), _)), _) => Self::of_galera(facts),
            (Ok(CheckAnswer::Role(ServerFacts::Group(facts), _)), _) => Self::of_group(facts),
            (Ok(CheckAnswer::Role(facts, _)), _) => Self::Number(facts.read_only().map(u64::from)),
            (Ok(CheckAnswer::Lag(lag)), _) => Self::Number(*lag),
            (Ok(CheckAnswer::LagAtMost(lag)), _) => Self::Number(Some(*lag)),
            (Ok(CheckAnswer::Instances(_, lag_ms)), _) => Self::Number(lag_ms.map(|it| it / 1000)),
            (_, Check::Role(RoleCheck::Galera)) => Self::of_galera(&GaleraFacts {
                read_only: true,
                ..GaleraFacts::default()
            }),
            (_, Check::Role(RoleCheck::Group)) => Self::of_group(&GroupFacts {
                read_only: true,
                ..GroupFacts::default()
            }),
            (_, Check::Role(RoleCheck::ReadOnly(_)) | Check::Lag) => Self::Number(None),
            (_, Check::Ping | Check::Connect) => Self::Nothing,
        }
    }

    fn of_galera(facts: &GaleraFacts) -> Self {
        let flags = [
            facts.primary,
            facts.read_only,
            facts.desync,
            facts.rejects_queries,
            facts.donor_rejects_queries,
            facts.maintenance,
        ];
        Self::Galera {
            flags,
            state: facts.local_state,
            queue: facts.recv_queue,
            queue_max: facts.recv_queue_max,
        }
    }

    fn of_group(facts: &GroupFacts) -> Self {
        Self::Group {
            viable: facts.is_viable(),
            read_only: facts.read_only,
            queue: facts.applier_queue,
        }
    }
}

impl LogRow {
    /// The row's values, in the order of the table's columns.
    pub(super) fn values(&self, server: &ServerAddress) -> Vec<SqlValue> {
        let integer = |number: u64| SqlValue::Integer(number.try_into().unwrap_or(i64::MAX));
        let text = |text: &str| SqlValue::Text(text.into());
        let flag = |on: bool| text(if on { "YES" } else { "NO" });
        let error = self.error.as_deref().map_or(SqlValue::Null, text);
        let mut values = vec![
            text(&server.host),
            integer(server.port.into()),
            integer(self.start_us),
            integer(self.success_us),
        ];
        match self.reading {
            Reading::Nothing => values.push(error),
            Reading::Number(number) => {
                values.extend([number.map_or(SqlValue::Null, integer), error])
            }
            Reading::Group {
                viable,
                read_only,
                queue,
            } => values.extend([flag(viable), flag(read_only), integer(queue), error]),
            Reading::Galera {
                flags: [primary, read_only, others @ ..],
                state,
                queue,
                queue_max,
            } => {
                values.extend([
                    flag(primary),
                    flag(read_only),
                    integer(queue),
                    integer(state.into()),
                ]);
                values.extend(others.map(flag));
                values.extend([error, integer(queue_max)]);
            }
        }
        values
    }
}
