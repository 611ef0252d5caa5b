//! Masks the literals of a statement, because spans go to systems that must not see the database's
//! data.
//!
//! The digest text is not safe for this. Like ProxySQL's, it keeps the contents of `/*! … */`, and
//! mistakes a quote inside a quoted identifier for the start of a string.

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};

/// Replaces each string and number with `?`, and drops comments. Stops at an escaped quote or at
/// invalid UTF-8, because from there on the session's SQL mode or character set decides where a
/// literal ends.
pub(super) fn without_literals(protocol: Protocol, sql: &[u8]) -> String {
    let dialect = match protocol {
        Protocol::Mysql => Dialect::Mysql,
        Protocol::Pgsql => Dialect::Pgsql,
    };
    let sql = sql.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let (mut out, mut end) = (String::with_capacity(sql.len()), 0);
    for lexeme in lexemes(dialect, sql) {
        if lexeme.span.start > end && !out.is_empty() {
            out.push(' ');
        }
        end = lexeme.span.end;
        let Some(token) = sql.get(lexeme.span) else {
            break;
        };
        let is_value = matches!(lexeme.kind, LexemeKind::String | LexemeKind::Number);
        out.push_str(if is_value { "?" } else { token });
        if token.contains("\\'") || token.contains("\\\"") {
            out.push_str(" ...");
            break;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_is_left() {
        use Protocol::{Mysql, Pgsql};
        for (protocol, sql, expected) in [
            (
                Mysql,
                &b"/* s */ SELECT a,  0x1F, x'1F', \"s\" FROM t WHERE b=-1.5e3 # s"[..],
                "SELECT a, ?, x?, ? FROM t WHERE b=-?",
            ),
            (Mysql, b"SELECT /*!50000 's' */, 1", "SELECT ? , ?"),
            (Mysql, b"SELECT `it's`, 's'", "SELECT `it's`, ?"),
            (Mysql, b"SELECT 'a\\', 's', 's'", "SELECT ? ..."),
            (Mysql, b"SELECT a\xbf`, 's'", "SELECT a"),
            (Mysql, b"SELECT 'cut off", "SELECT ?"),
            (
                Pgsql,
                b"SELECT \"it's\", $1, $a$s$a$, E's' -- s",
                "SELECT \"it's\", $1, ?, ?",
            ),
            (Pgsql, b"SELECT 'a\\' s'", "SELECT ? ..."),
        ] {
            assert_eq!(without_literals(protocol, sql), expected);
        }
    }

    #[test]
    fn a_string_is_hidden_whatever_it_holds_and_wherever_it_is_cut() {
        bolero::check!()
            .with_type::<(String, bool, u8)>()
            .for_each(|(value, escapes, cut)| {
                let mut value = value.replace('\'', "''");
                if *escapes {
                    value = value.replace('\\', "\\\\").replace("''", "\\'");
                }
                let sql = format!("SELECT '{value}', 'secret', '{value}secret'");
                let sql = &sql.as_bytes()[..sql.len().saturating_sub(usize::from(*cut % 16))];
                for protocol in [Protocol::Mysql, Protocol::Pgsql] {
                    assert!(!without_literals(protocol, sql).contains("secret"));
                }
            });
    }
}
