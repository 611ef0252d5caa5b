//! Parses and prints times in the forms that database servers use. Pure.

use chrono::{DateTime, Months, NaiveDate};

/// MySQL's `TIMESTAMP` of 0.
const ZERO: &str = "0000-00-00 00:00:00";

/// The microseconds since 1970 of a time in RFC 3339, or of a date or a timestamp as a server
/// prints it. Without an offset it is in UTC.
pub fn parse_time(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let [year, month, day] = numbers(date, '-', [9999, 12, 31])?;
    let (clock, offset) = time.split_at(time.find(['Z', 'z', '+', '-']).unwrap_or(time.len()));
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let [microseconds] = numbers(&format!("{fraction:0<6.6}"), '.', [999_999])?;
    let seconds_of = |text| numbers(text, ':', [23, 59, 60]).map(|[h, m, s]| h * 3600 + m * 60 + s);
    let east = match offset.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => 0,
        Some(("+", offset)) => seconds_of(offset)?,
        Some(("-", offset)) => -seconds_of(offset)?,
        Some(_) => return None,
    };
    // MySQL can store a month of 0 and a day beyond its month, and its year 0 has no leap day.
    let december = NaiveDate::from_ymd_opt(year as i32 - 1, 12, 1)?;
    let first = december.checked_add_months(Months::new(month as u32))?;
    let days = i64::from(first.to_epoch_days()) + day - 1 + i64::from(year == 0 && month <= 2);
    let seconds = days * 86_400 + seconds_of(clock)? - east;
    (day > 0).then_some(seconds * 1_000_000 + microseconds)
}

/// Parses up to `N` numbers, each within its bound. Missing numbers are 0.
fn numbers<const N: usize>(text: &str, separator: char, bounds: [u32; N]) -> Option<[i64; N]> {
    let mut numbers = [0; N];
    for (at, part) in text.split(separator).enumerate() {
        let number: u32 = part.parse().ok()?;
        *numbers.get_mut(at)? = (number <= bounds[at]).then_some(number)?.into();
    }
    Some(numbers)
}

/// Splits a timestamp before its offset, which may be empty.
pub fn split_offset(text: &str) -> (&str, &str) {
    let clock = text.find(':').unwrap_or(text.len());
    let offset = text[clock..].find(['Z', 'z', '+', '-']);
    text.split_at(offset.map_or(text.len(), |at| clock + at))
}

/// Converts a timestamp to UTC, without an offset and with the same fractional digits. `None` for
/// values such as `infinity`.
pub(crate) fn in_utc(text: &str) -> Option<String> {
    let time = DateTime::from_timestamp(parse_time(text)?.div_euclid(1_000_000), 0)?;
    let (local, _) = split_offset(text);
    let fraction = local.find('.').map_or("", |at| &local[at..]);
    Some(format!("{}{fraction}", time.naive_utc()))
}

/// A MySQL `TIMESTAMP` in UTC, without its fraction.
pub fn mysql_timestamp(seconds: u32) -> String {
    let time = DateTime::from_timestamp(seconds.into(), 0).filter(|_| seconds != 0);
    time.map_or(ZERO.into(), |time| time.naive_utc().to_string())
}

/// Appends the offset to `local`, which is `seconds` after 1970. In UTC none is appended.
pub(crate) fn with_offset(local: &str, seconds: i64) -> String {
    let east = parse_time(local).map_or(0, |time| time.div_euclid(1_000_000) - seconds);
    let sign = if east < 0 { '-' } else { '+' };
    let size = east.abs();
    match (size / 3600, size / 60 % 60, size % 60) {
        (0, 0, 0) => local.into(),
        (hours, minutes, 0) => format!("{local}{sign}{hours:02}:{minutes:02}"),
        (hours, minutes, seconds) => format!("{local}{sign}{hours:02}:{minutes:02}:{seconds:02}"),
    }
}
