//! The names of the locks and temporary tables that a text is about, so that a session knows when
//! the last one is gone.

use super::lexer::Lexer;
use crate::sql::code::{Cursor, Word};
use crate::sql::token::Token;

/// Tokens of a text that are looked at.
const MAX_TOKENS: usize = 4096;

/// A table as the text spells it, with its schema if it names one.
pub type TableName = (Option<Box<[u8]>>, Box<[u8]>);

/// What one statement does to temporary tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TemporaryTables {
    /// CREATE TEMPORARY TABLE.
    Create(TableName),
    /// DROP TABLE, which takes a temporary table before a real one of the same name.
    Drop(Vec<TableName>),
}

/// The names that a text gives to GET_LOCK; `None` = one is no plain literal.
#[must_use]
pub fn lock_names(sql: &[u8]) -> Option<Vec<Box<str>>> {
    // Without these, all modes read the text alike.
    if sql.contains(&b'\\') || sql.contains(&b'"') || sql.len() > MAX_TOKENS {
        return None;
    }
    let mut lexer = Lexer::new(sql, false, false);
    let words = Word::all(|| lexer.next());
    let calls = (0..words.len()).filter(|at| words[*at].name() == Some("get_lock"));
    calls
        .map(|at| {
            let here = Cursor { words: &words, at };
            let Word::String(name) = here.get(2) else {
                return None;
            };
            let is_plain = name
                .iter()
                .all(|byte| (b' '..=b'~').contains(byte) && *byte != b'\'');
            (is_plain && here.is(1, b'(') && here.is(3, b','))
                .then(|| String::from_utf8_lossy(name).into())
        })
        .collect()
}

/// Reads the start of one statement; `None` = it is neither of the two.
#[must_use]
pub fn temporary_tables(sql: &[u8]) -> Option<TemporaryTables> {
    let mut lexer = Lexer::new(sql, true, false);
    let next =
        || Some(lexer.next()).filter(|token| !matches!(token, Token::End | Token::Symbol(b';')));
    let tokens: Vec<_> = std::iter::from_fn(next).take(MAX_TOKENS).collect();
    let mut rest = &tokens[..];
    let mut skip = |words: &[&str]| {
        let is_word = |(word, token): (&&str, &Token<'_>)| matches!(token, Token::Word(_, text) if text.eq_ignore_ascii_case(word.as_bytes()));
        let is_there = rest.len() >= words.len() && words.iter().zip(rest).all(is_word);
        rest = &rest[if is_there { words.len() } else { 0 }..];
        is_there
    };
    if skip(&["create", "temporary", "table"]) {
        skip(&["if", "not", "exists"]);
        return table(rest).map(TemporaryTables::Create);
    }
    (skip(&["drop", "temporary", "table"]) || skip(&["drop", "table"])).then_some(())?;
    skip(&["if", "exists"]);
    let tables = rest.split(|token| *token == Token::Symbol(b','));
    tables
        .map(table)
        .collect::<Option<_>>()
        .map(TemporaryTables::Drop)
}

fn table(tokens: &[Token<'_>]) -> Option<TableName> {
    let name = |token: &Token<'_>| match token {
        Token::Word(_, text) | Token::Quoted(text) => Some((*text).into()),
        _ => None,
    };
    match tokens {
        [schema, Token::Symbol(b'.'), own, ..] => Some((Some(name(schema)?), name(own)?)),
        [own, ..] => Some((None, name(own)?)),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_literals_name_a_lock() {
        assert_eq!(
            lock_names(b"SELECT GET_LOCK('a', 0), get_lock('B c', 1)"),
            Some(vec!["a".into(), "B c".into()])
        );
        for sql in [
            "DO GET_LOCK(?, 0)",
            "DO GET_LOCK('a' 'b', 0)",
            "DO GET_LOCK('it''s', 0)",
            "DO GET_LOCK(name, 0)",
        ] {
            assert_eq!(lock_names(sql.as_bytes()), None, "{sql}");
        }
    }

    #[test]
    fn tables_are_named_as_spelled() {
        let (t, u): (TableName, TableName) = (
            (None, (*b"T").into()),
            (Some((*b"s").into()), (*b"u").into()),
        );
        let created = temporary_tables(b"create temporary table if not exists `T` (a int)");
        assert_eq!(created, Some(TemporaryTables::Create(t.clone())));
        assert_eq!(
            temporary_tables(b"DROP TABLE IF EXISTS T, s.u;"),
            Some(TemporaryTables::Drop(vec![t, u]))
        );
        assert_eq!(temporary_tables(b"CREATE TABLE t (a int)"), None);
    }
}
