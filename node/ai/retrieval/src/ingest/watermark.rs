//! The conditions on a watermark column. Pure.

use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_ai_sql::key::{Column, MAX_CLOCK_SHIFT};
use quorumsql_ai_sql::raw::ValueKind;
use quorumsql_ai_sql::time::parse_time;

/// The condition for settled values: no later write gets a lower watermark.
pub(super) fn settled(mark: &Column) -> String {
    let column = &mark.sql;
    match (mark.kind, local_clock(mark.syntax)) {
        (ValueKind::Timestamp, _) => {
            format!(
                "{column} IS NOT NULL AND {} <= UNIX_TIMESTAMP() - 1",
                mark.operand()
            )
        }
        (ValueKind::TimestampTz, _) => format!("{column} <= now() - {}", seconds(1)),
        (ValueKind::Datetime, Some(clock)) => format!("{column} <= {clock} - {}", seconds(1)),
        _ => format!("{column} IS NOT NULL"),
    }
}

/// The condition for the rows from `from` on, and those that may have committed late.
pub(super) fn overlapping(mark: &Column, from: Option<&str>, overlap: i64) -> String {
    let column = &mark.sql;
    // MySQL does not calculate with a zero date.
    let is_date = |text: &&str| mark.kind != ValueKind::Datetime || !text.contains("-00");
    let Some(from) = from.filter(is_date) else {
        return format!("{column} IS NOT NULL");
    };
    let literal = mark.literal(from);
    let start = match (mark.kind, local_clock(mark.syntax), from.parse::<i128>()) {
        (ValueKind::Timestamp, ..) => {
            return mark.compare_moment(">=", parse_time(from).unwrap_or(0) - overlap * 1_000_000);
        }
        (ValueKind::TimestampTz, ..) => format!("{literal}::timestamptz - {}", seconds(overlap)),
        (ValueKind::Datetime, Some(clock), _) => {
            let time = match mark.syntax {
                Syntax::Mysql => format!("CAST({literal} AS DATETIME(6))"),
                _ => format!("{literal}::timestamp"),
            };
            // A watermark ahead of the clock was taken in another zone, up to a day to the east.
            format!(
                "CASE WHEN {time} > {clock} THEN {time} - INTERVAL '1' DAY ELSE {time} END - {}",
                seconds(overlap)
            )
        }
        (ValueKind::Integer | ValueKind::Decimal, _, Ok(number)) => {
            number.saturating_sub(overlap.into()).to_string()
        }
        _ => literal,
    };
    format!("{column} >= {start}")
}

/// The server's local time. Around a change of daylight saving this is winter time, so that neither
/// the repeated hour nor a late commit from before the skipped hour falls behind a watermark.
fn local_clock(syntax: Syntax) -> Option<String> {
    let mut clocks = Vec::new();
    for shift in [-MAX_CLOCK_SHIFT, MAX_CLOCK_SHIFT].map(seconds) {
        match syntax {
            // The global zone counts too: a target's `time_zone` does not change the clock by which
            // applications write.
            Syntax::Mysql => clocks.extend(["session", "global"].map(|scope| {
                format!("CONVERT_TZ(UTC_TIMESTAMP(6) + {shift}, '+00:00', @@{scope}.time_zone) - {shift}")
            })),
            Syntax::Pgsql => clocks.push(format!("(now() + {shift})::timestamp - {shift}")),
            Syntax::Sqlite(_) => return None,
        }
    }
    Some(format!("LEAST({})", clocks.join(", ")))
}

fn seconds(count: i64) -> String {
    format!("INTERVAL '{count}' SECOND")
}
