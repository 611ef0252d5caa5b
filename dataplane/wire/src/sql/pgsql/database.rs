//! Finds statements that PostgreSQL refuses while other sessions are connected to a database.

use super::lexer::Lexer;
use crate::sql::token::Token;

/// PostgreSQL cuts names off at this length.
const LONGEST_NAME: usize = 63;

/// The database that must have no other connections, because the statement drops, renames, moves or
/// copies it.
#[must_use]
pub fn exclusive_database(sql: &[u8]) -> Option<String> {
    let mut lexer = Lexer::new(sql, false);
    let tokens = std::iter::from_fn(|| {
        Some(lexer.next()).filter(|token| !matches!(token, Token::End | Token::Symbol(b';')))
    });
    let mut tokens = tokens.filter(|token| *token != Token::Symbol(b'='));
    let verb = tokens.next()?;
    let object = tokens.next()?;
    let first = tokens.next()?;
    if !is(object, "database") {
        None
    } else if is(verb, "drop") {
        name(if is(first, "if") {
            tokens.nth(1)?
        } else {
            first
        })
    } else if is(verb, "alter") {
        name(first).filter(|_| {
            tokens
                .take(2)
                .any(|token| is(token, "rename") || is(token, "tablespace"))
        })
    } else if is(verb, "create") {
        let template = tokens.skip_while(|token| !is(*token, "template")).nth(1);
        template
            .filter(|token| !is(*token, "default"))
            .map_or(Some("template1".into()), name)
    } else {
        None
    }
}

pub(super) fn is(token: Token<'_>, word: &str) -> bool {
    matches!(token, Token::Word(_, text) if text.eq_ignore_ascii_case(word.as_bytes()))
}

fn name(token: Token<'_>) -> Option<String> {
    let name = match token {
        Token::Word(_, text) => str::from_utf8(text).ok()?.to_ascii_lowercase(),
        Token::Quoted(text) => str::from_utf8(text).ok()?.replace("\"\"", "\""),
        Token::String(text) => str::from_utf8(text).ok()?.replace("''", "'"),
        _ => return None,
    };
    (name.len() <= LONGEST_NAME).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_database_must_be_unused() {
        for (sql, expected) in [
            ("DROP DATABASE Shop", Some("shop")),
            (
                "/* x */ drop database if exists \"Te\"\"st\" with (force);",
                Some("Te\"st"),
            ),
            ("CREATE DATABASE a", Some("template1")),
            ("CREATE DATABASE a TEMPLATE DEFAULT", Some("template1")),
            (
                "CREATE DATABASE a WITH OWNER = me TEMPLATE = 'B'",
                Some("B"),
            ),
            ("CREATE DATABASE template TEMPLATE \"b\"", Some("b")),
            ("ALTER DATABASE a RENAME TO b", Some("a")),
            ("ALTER DATABASE a SET TABLESPACE fast", Some("a")),
            ("ALTER DATABASE a SET work_mem = 1", None),
            ("DROP TABLE database", None),
            ("DROP DATABASE", None),
        ] {
            assert_eq!(
                exclusive_database(sql.as_bytes()).as_deref(),
                expected,
                "{sql}"
            );
        }
    }
}
