//! Keys and watermarks: their stored texts, and the conditions that find their rows. Pure.
//!
//! A stored text never depends on the session. A `TIMESTAMP` or `timestamptz` is stored as a
//! session in UTC prints it.

use data_encoding::HEXUPPER;

use crate::dialect::Syntax;
use crate::raw::{Cell, ValueKind};
use crate::time::{in_utc, parse_time, with_offset};

/// An upper bound of the shift of a clock for daylight saving, in seconds.
pub const MAX_CLOCK_SHIFT: i64 = 3 * 3600;
/// The most OR terms in one pair of parentheses. SQLite limits the depth of an expression to 1,000.
const GROUP_KEYS: usize = 50;

/// The text of a key: its only value, or a JSON array of its values.
pub fn join(values: &[String]) -> String {
    match values {
        [only] => only.clone(),
        several => serde_json::json!(several).to_string(),
    }
}

/// Splits a key's text into its values. Returns none unless the key has exactly `columns` values.
pub fn split(key: &str, columns: usize) -> Vec<String> {
    if columns == 1 {
        return vec![key.into()];
    }
    let values: Option<Vec<String>> = serde_json::from_str(key).ok();
    values
        .filter(|all| all.len() == columns)
        .unwrap_or_default()
}

/// The stored text of a value that is not binary.
pub fn stored_text(text: &str, kind: ValueKind) -> String {
    let utc = match kind {
        ValueKind::Timestamp => in_utc(text),
        ValueKind::TimestampTz => in_utc(text).map(|time| time + "+00"),
        _ => None,
    };
    utc.unwrap_or_else(|| text.into())
}

/// A column whose type is known.
#[derive(Clone, Debug)]
pub struct Column {
    /// The quoted name.
    pub sql: String,
    /// How the values are compared and decoded.
    pub kind: ValueKind,
    /// How the server reads literals.
    pub syntax: Syntax,
}

impl Column {
    /// `sql` is the quoted name. Only MySQL's `TIMESTAMP` depends on the session's zone, so that
    /// type name counts as a `Datetime` on other servers.
    pub fn new(syntax: Syntax, sql: String, kind: ValueKind) -> Self {
        let kind = match (kind, syntax) {
            (ValueKind::Timestamp, Syntax::Pgsql | Syntax::Sqlite(_))
            | (ValueKind::TimestampTz, Syntax::Sqlite(_)) => ValueKind::Datetime,
            _ => kind,
        };
        Self { sql, kind, syntax }
    }

    /// The expression that selects the column for [`Self::read`]. A `TIMESTAMP` comes with its
    /// seconds since 1970: MySQL prints no offset, so the text alone is ambiguous when clocks go
    /// back.
    pub fn selection(&self) -> String {
        match self.kind {
            ValueKind::Timestamp => format!("CONCAT({}, '/', FLOOR({}))", self.sql, self.operand()),
            _ => self.sql.clone(),
        }
    }

    /// Decodes a cell of [`Self::selection`]: the value as the server prints it, with the offset
    /// added to a `TIMESTAMP`.
    pub fn read(&self, cell: Cell) -> Cell {
        if let (ValueKind::Timestamp, Cell::Bytes(bytes)) = (self.kind, &cell)
            && let Some((local, seconds)) = String::from_utf8_lossy(bytes).split_once('/')
            && let Ok(seconds) = seconds.parse()
        {
            return Cell::Bytes(with_offset(local, seconds).into());
        }
        cell
    }

    /// The stored text of a selected value; `None` for NULL and for text that is not UTF-8.
    pub fn text(&self, cell: Cell) -> Option<String> {
        let Cell::Bytes(bytes) = self.read(cell) else {
            return None;
        };
        let text = std::str::from_utf8(&bytes).ok();
        Some(match (self.kind, self.syntax) {
            // Indexes store this text, so its case must not change.
            (ValueKind::Binary, _) => HEXUPPER.encode(&bytes),
            // MySQL pads only under PAD_CHAR_TO_FULL_LENGTH, and never in the binary log.
            (ValueKind::Padded, Syntax::Mysql) => text?.trim_end_matches(' ').into(),
            _ => stored_text(text?, self.kind),
        })
    }

    /// The expression for ORDER BY. An `ENUM` sorts by its number, but compares as text.
    pub fn order(&self) -> String {
        match self.kind {
            ValueKind::Enumeration => format!("CONCAT({})", self.sql),
            _ => self.sql.clone(),
        }
    }

    /// The column, or the seconds since 1970 of a `TIMESTAMP`.
    pub fn operand(&self) -> String {
        match self.kind {
            ValueKind::Timestamp => format!("IFNULL(UNIX_TIMESTAMP({}), 0)", self.sql),
            _ => self.sql.clone(),
        }
    }

    /// A literal for the stored `text`. Numbers stay unquoted: MySQL would compare a quoted number
    /// as a double, which rounds a large key.
    pub fn literal(&self, text: &str) -> String {
        let digits = text.strip_prefix('-').unwrap_or(text).replacen('.', "", 1);
        let is_number = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        match self.kind {
            ValueKind::Integer | ValueKind::Decimal if is_number => text.into(),
            ValueKind::Binary if text.bytes().all(|it| it.is_ascii_hexdigit()) => {
                format!("X'{text}'")
            }
            _ => self.syntax.text(text),
        }
    }

    /// The condition `column operator value`, for `=`, `>` and `>=`.
    pub fn compare(&self, operator: &str, value: &str) -> String {
        let left = if operator == "=" {
            self.sql.clone()
        } else {
            self.order()
        };
        match self.kind {
            ValueKind::Timestamp => self.compare_moment(operator, parse_time(value).unwrap_or(0)),
            _ => format!("{left} {operator} {}", self.literal(value)),
        }
    }

    /// Compares a `TIMESTAMP` with microseconds since 1970. The comparison in seconds is the exact
    /// one. The added bounds in local time let the server use an index, and are wider near a change
    /// of the clock.
    pub fn compare_moment(&self, operator: &str, microseconds: i64) -> String {
        let column = &self.sql;
        let microseconds = microseconds.max(0);
        let seconds = microseconds / 1_000_000;
        let fraction = microseconds % 1_000_000;
        let exact = format!("{} {operator} {seconds}.{fraction:06}", self.operand());
        // Beyond this range FROM_UNIXTIME may give NULL.
        if !(MAX_CLOCK_SHIFT..i64::from(i32::MAX) - MAX_CLOCK_SHIFT).contains(&seconds) {
            return format!("{exact} AND {column} IS NOT NULL");
        }
        let local = |shift: i64| {
            format!(
                "FROM_UNIXTIME({}.{fraction:06}) - INTERVAL {shift} SECOND",
                seconds + shift
            )
        };
        let clocks = [-MAX_CLOCK_SHIFT, MAX_CLOCK_SHIFT].map(local).join(", ");
        let from = format!("{exact} AND {column} >= LEAST({clocks})");
        match operator {
            "=" => format!("{from} AND {column} <= GREATEST({clocks})"),
            _ => from,
        }
    }
}

/// The columns that identify or order rows; at least one.
#[derive(Clone, Debug)]
pub struct Key(pub Vec<Column>);

impl Key {
    fn each(&self, expression: impl Fn(&Column) -> String, separator: &str) -> String {
        self.0
            .iter()
            .map(expression)
            .collect::<Vec<_>>()
            .join(separator)
    }

    /// The select list whose cells [`Self::text`] reads.
    pub fn selection(&self) -> String {
        self.each(Column::selection, ", ")
    }

    /// The ORDER BY list.
    pub fn order(&self) -> String {
        self.each(Column::order, ", ")
    }

    /// The condition that no column of the key is NULL.
    pub fn not_null(&self) -> String {
        self.each(|column| format!("{} IS NOT NULL", column.sql), " AND ")
    }

    /// Consumes the cells of [`Self::selection`], and returns the key's stored text.
    pub fn text(&self, cells: &mut impl Iterator<Item = Cell>) -> Option<String> {
        let values = self.0.iter().map(|column| column.text(cells.next()?));
        Some(join(&values.collect::<Option<Vec<_>>>()?))
    }

    /// Splits a key's stored text into one value for each column.
    pub fn values(&self, key: &str) -> Vec<String> {
        split(key, self.0.len())
    }

    /// The condition for the rows that have one of `keys`, which must not be empty.
    pub fn among(&self, keys: &[String]) -> String {
        if let [only] = &self.0[..]
            && only.kind != ValueKind::Timestamp
        {
            let literals: Vec<_> = keys.iter().map(|key| only.literal(key)).collect();
            return format!("{} IN ({})", only.sql, literals.join(", "));
        }
        let equals = |key: &String| {
            let parts = self.0.iter().zip(self.values(key));
            let parts = parts.map(|(column, value)| column.compare("=", &value));
            parts
                .reduce(|all, part| all + " AND " + &part)
                .unwrap_or("1 = 0".into())
        };
        let any = |all: Vec<String>| format!("({})", all.join(" OR "));
        any(keys
            .chunks(GROUP_KEYS)
            .map(|keys| any(keys.iter().map(equals).collect()))
            .collect())
    }

    /// The condition for the rows that sort after the row with `values`, in [`Self::order`].
    pub fn after(&self, values: &[String]) -> String {
        let parts = self.0.iter().zip(values);
        // PostgreSQL uses an index only for a row comparison, and MySQL only for the form with OR.
        if self.0[0].syntax == Syntax::Pgsql {
            let literals: Vec<_> = parts.map(|(column, value)| column.literal(value)).collect();
            return format!("({}) > ({})", self.order(), literals.join(", "));
        }
        parts.rfold(String::new(), |rest, (column, value)| {
            let greater = column.compare(">", value);
            if rest.is_empty() {
                return greater;
            }
            format!("({greater} OR {} AND {rest})", column.compare("=", value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_text_does_not_depend_on_the_session() {
        use Syntax::{Mysql, Pgsql};
        use ValueKind::{Binary, Padded, Timestamp, TimestampTz};
        #[rustfmt::skip]
        let cases = [
            (Mysql, Timestamp, "2025-11-02 01:30:00.50/1762061400", "2025-11-02 05:30:00.50"),
            (Mysql, Timestamp, "2025-11-02 01:30:00/1762065000", "2025-11-02 06:30:00"),
            (Mysql, Timestamp, "0000-00-00 00:00:00/0", "0000-00-00 00:00:00"),
            (Pgsql, TimestampTz, "2026-01-01 05:00:00.25+05:30", "2025-12-31 23:30:00.25+00"),
            (Pgsql, TimestampTz, "1800-01-01 00:53:28.5+00:53:28", "1800-01-01 00:00:00.5+00"),
            (Pgsql, TimestampTz, "-infinity", "-infinity"),
            (Pgsql, Timestamp, "2026-01-01 05:00:00", "2026-01-01 05:00:00"),
            (Mysql, Padded, "a  ", "a"),
            (Pgsql, Padded, "a  ", "a  "),
            (Mysql, Binary, "ä\0", "C3A400"),
        ];
        for (syntax, kind, selected, stored) in cases {
            let column = Column::new(syntax, "c".into(), kind);
            assert_eq!(column.text(Cell::Bytes(selected.into())).unwrap(), stored);
        }
        let column = Column::new(Mysql, "c".into(), ValueKind::Text);
        assert_eq!(column.text(Cell::Bytes(vec![0xff])), None);
    }
}
