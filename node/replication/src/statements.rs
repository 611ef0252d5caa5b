//! Turns the texts of running statements into digest texts, because alerts and the history must
//! hold no values.

use quorumsql_config::Protocol;
use quorumsql_topology::promotion::LongStatement;
use quorumsql_wire::sql::{ScanOptions, StatementClass, StatementFacts, scan_mysql, scan_pgsql};

use crate::connection::Row;
use crate::error::ExecutorError;

/// The most statements that are read from one server.
pub(crate) const MAX_STATEMENTS: usize = 32;
/// The most characters that are read of a statement.
pub(crate) const MAX_READ: usize = 2048;
/// The most characters that are shown of a digest text.
const MAX_SHOWN: usize = 200;

/// Converts rows with the columns `id`, `account` and `statement`. Reads go last, because they hold
/// up less; the order of the rows stays otherwise.
pub(crate) fn long_statements(
    protocol: Protocol,
    rows: &[Row],
) -> Result<Vec<LongStatement>, ExecutorError> {
    let mut statements = Vec::new();
    for row in rows {
        let (class, digest_text) = digest(protocol, row.text("statement"));
        let statement = LongStatement {
            session: row.number("id")?,
            account: row.text("account").into(),
            digest_text,
        };
        statements.push((class == StatementClass::Read, statement));
    }
    statements.sort_by_key(|(is_read, _)| *is_read);
    Ok(statements
        .into_iter()
        .map(|(_, statement)| statement)
        .collect())
}

fn digest(protocol: Protocol, text: &str) -> (StatementClass, String) {
    // Whether a backslash escapes a quote depends on the session's settings, which are unknown
    // here. A wrong guess would take values for code, so the text ends at the first backslash.
    let certain = text.split('\\').next().unwrap_or_default();
    let mut facts = StatementFacts::new();
    match protocol {
        Protocol::Mysql => scan_mysql(certain.as_bytes(), &ScanOptions::MYSQL, &mut facts),
        Protocol::Pgsql => scan_pgsql(certain.as_bytes(), &ScanOptions::PGSQL, &mut facts),
    }
    let whole = String::from_utf8_lossy(&facts.digest_text);
    let printable = whole.chars().filter(|character| !character.is_control());
    let mut shown: String = printable.take(MAX_SHOWN).collect();
    let is_cut = certain.len() < text.len() || shown.len() < whole.len();
    if is_cut && !shown.ends_with("...") {
        shown += "...";
    }
    (facts.class, shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_is_shown_under_any_way_of_quoting() {
        let common = [
            "UPDATE t SET a = 'secret' WHERE b = 4711",
            "UPDATE t /* secret */ SET a = 1 -- secret",
            r"UPDATE t SET a = 'C:\', b = 'secret', c = 'x'",
            r"UPDATE t SET a = 'it\'s secret'",
            "UPDATE t SET a = 'cut in the secret",
            "UPDATE t SET a = 1 /* cut in the secret",
        ];
        let mysql = [
            r#"UPDATE t SET a = "secret", b = 0x4711"#,
            "UPDATE t SET `it's` = 'secret'",
        ];
        let pgsql = [
            "UPDATE t SET a = $x$secret$x$, b = $$cut in the secret",
            r#"UPDATE t SET "it's" = 'secret'"#,
        ];
        for (protocol, own) in [(Protocol::Mysql, mysql), (Protocol::Pgsql, pgsql)] {
            for text in common.iter().chain(&own) {
                let (_, shown) = digest(protocol, text);
                let has_value = shown.contains("secret") || shown.contains("4711");
                assert!(shown.starts_with("UPDATE t SET") && !has_value, "{shown}");
            }
        }
    }

    #[test]
    fn writes_come_before_longer_reads() {
        let rows = [("1", "SELECT a FROM t"), ("2", "DELETE FROM t WHERE a < 5")]
            .map(|(id, statement)| Row::from_iter([("id", id), ("statement", statement)]));
        let statements = long_statements(Protocol::Mysql, &rows).unwrap();
        assert_eq!(statements[0].digest_text, "DELETE FROM t WHERE a < ?");
        assert_eq!(statements[1].session, 1);
    }
}
