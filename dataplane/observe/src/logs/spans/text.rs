//! Masks the literals of a statement, because spans go to systems that must not see the database's
//! data.
//!
//! Unlike the digest text, the result keeps the statement's signs and lists, and never has comments.

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{LexemeKind, StatementFacts, lexemes};

use super::MAX_TEXT;
use crate::statement::dialect_of;

/// Replaces each string and number with `?`, and drops comments. Stops at an escaped quote or at a
/// character that is not UTF-8, because from there on the session's SQL mode or character set
/// decides where a literal ends. `sql` is the start of the text that `facts` describe.
pub(super) fn without_literals(protocol: Protocol, sql: &[u8], facts: &StatementFacts) -> String {
    let sql = readable_part(sql, facts);
    let mut out = String::with_capacity(sql.len());
    let mut end = 0;
    let mut follows_number = false;
    for lexeme in lexemes(dialect_of(protocol), sql) {
        let touches = lexeme.span.start == end;
        if !touches && !out.is_empty() {
            out.push(' ');
        }
        end = lexeme.span.end;
        let Some(token) = sql.get(lexeme.span) else {
            break;
        };
        out.push_str(match lexeme.kind {
            LexemeKind::String | LexemeKind::Number => "?",
            // PostgreSQL's lexer splits `0x1F` and `1_000`, as servers before 16 do.
            LexemeKind::Word if protocol == Protocol::Pgsql && follows_number && touches => "",
            // The host of an account.
            _ if token.starts_with("@'") || token.starts_with("@\"") => "@?",
            _ => token,
        });
        follows_number = lexeme.kind == LexemeKind::Number;
        if token.contains("\\'") || token.contains("\\\"") {
            out.push_str(" ...");
            break;
        }
    }
    out
}

/// The part of a statement that can be lexed without knowing its session's character set.
fn readable_part<'a>(sql: &'a [u8], facts: &'a StatementFacts) -> &'a str {
    let digest_text = &facts.digest_text;
    let part = if facts.is_uncertain {
        &digest_text[..digest_text.len().min(MAX_TEXT)]
    } else if !sql.is_ascii() && str::from_utf8(digest_text).is_err() {
        // A name in GBK or SJIS may pass for UTF-8 with a backtick. The digest text was made in the
        // session's character set, and then is no UTF-8.
        sql.split(|byte| !byte.is_ascii())
            .next()
            .unwrap_or_default()
    } else {
        sql
    };
    part.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{Encoding, ScanOptions};

    use super::*;
    use crate::statement::StatementCache;

    fn masked(protocol: Protocol, sql: &[u8], encoding: Encoding) -> String {
        let facts = StatementCache::new(protocol).scan(sql, &ScanOptions::MYSQL, |_| encoding);
        without_literals(protocol, sql, &facts)
    }

    #[test]
    fn a_backtick_within_a_character_ends_no_name() {
        let sql = "SELECT `中`, 'a`secret', '`'";
        assert_eq!(
            masked(Protocol::Mysql, sql.as_bytes(), Encoding::Plain),
            "SELECT `中`, ?, ?"
        );
        let sql = "SELECT `中``, 'a`secret', '`'";
        assert_eq!(
            masked(Protocol::Mysql, sql.as_bytes(), Encoding::Gbk),
            "SELECT `"
        );
    }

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
            (Mysql, b"SELECT 'a\\', 's', 's'", "SELECT ..."),
            (Mysql, b"SELECT 'a\\'', 's'", "SELECT ? ..."),
            (Mysql, b"SELECT 'O'Brien', 's'", "SELECT ..."),
            (Mysql, b"DROP USER 's'@'s', a@'s'", "DROP USER ?@?, a@?"),
            (Pgsql, b"SELECT 0x1F, 1_000, 0b1 a", "SELECT ?, ?, ? a"),
            (Mysql, b"SELECT a\xbf`, 's'", "SELECT a"),
            (Mysql, b"SELECT 'cut off", "SELECT ..."),
            (
                Pgsql,
                b"SELECT \"it's\", $1, $a$s$a$, E's' -- s",
                "SELECT \"it's\", $1, ?, ?",
            ),
            (Pgsql, b"SELECT 'a\\' s'", "SELECT ? ..."),
        ] {
            assert_eq!(masked(protocol, sql, Encoding::Plain), expected);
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
                    let text = without_literals(protocol, sql, &StatementFacts::new());
                    assert!(!text.contains("secret"));
                }
            });
    }
}
