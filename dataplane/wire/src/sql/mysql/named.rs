//! The names of the locks, temporary tables and user variables that a text is about. A server lists
//! none of them to every account.

use super::lexer::Lexer;
use super::user_variable_name;
use crate::sql::ScanOptions;
use crate::sql::token::Token;

/// The most tokens of a text that are inspected.
const MAX_TOKENS: usize = 4096;

/// A table as the text spells it, with its schema if it names one.
pub type TableName = (Option<Box<[u8]>>, Box<[u8]>);

/// The effect of one statement on temporary tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TemporaryTables {
    /// CREATE TEMPORARY TABLE.
    Create(TableName),
    /// DROP TABLE, which takes a temporary table before a real one of the same name.
    Drop(Vec<TableName>),
}

/// The longest expression that names a lock, in bytes.
const MAX_LOCK_NAME: usize = 1024;

/// The functions and introducers whose result stays the same while the session keeps its settings
/// and its schema.
const REPEATABLE: [&str; 16] = [
    "_binary",
    "_utf8mb4",
    "concat",
    "concat_ws",
    "crc32",
    "database",
    "hex",
    "left",
    "lower",
    "md5",
    "right",
    "sha1",
    "sha2",
    "substr",
    "substring",
    "upper",
];

/// The first argument of each GET_LOCK in a text, as an expression that can be evaluated again.
/// `parameter` gives the literal for a `?` by its index. Returns `None` if an argument may have
/// another value next time.
#[must_use]
pub fn lock_names(
    sql: &[u8],
    options: &ScanOptions,
    parameter: impl Fn(usize) -> Option<String>,
) -> Option<Vec<Box<str>>> {
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut names = Vec::new();
    let mut indexes = 0..;
    for _ in 0..MAX_TOKENS {
        match lexer.next() {
            Token::End => return (!lexer.is_ambiguous() && !names.is_empty()).then_some(names),
            Token::Symbol(b'?') => indexes.start += 1,
            Token::Word(_, word) | Token::Quoted(word)
                if word.eq_ignore_ascii_case(b"get_lock") =>
            {
                names.push(first_argument(sql, &mut lexer, || {
                    parameter(indexes.next()?)
                })?);
            }
            _ => {}
        }
    }
    None
}

fn first_argument(
    sql: &[u8],
    lexer: &mut Lexer<'_>,
    mut next_parameter: impl FnMut() -> Option<String>,
) -> Option<Box<str>> {
    (lexer.next() == Token::Symbol(b'(')).then_some(())?;
    let mut argument = String::new();
    let mut depth = 0_u32;
    let mut end = lexer.span().end;
    while argument.len() <= MAX_LOCK_NAME {
        let token = lexer.next();
        let span = lexer.span();
        if std::mem::replace(&mut end, span.end) < span.start {
            argument.push(' ');
        }
        let text = str::from_utf8(&sql[span]).ok()?;
        match token {
            Token::Symbol(b',') if depth == 0 => return Some(argument.trim().into()),
            Token::Symbol(b'?') => {
                argument += &next_parameter()?;
                continue;
            }
            Token::Symbol(b'(') => depth += 1,
            Token::Symbol(b')') => depth = depth.checked_sub(1)?,
            Token::Symbol(b',') | Token::String(_) => {}
            Token::Symbol(b'-') if sql.get(end).is_some_and(u8::is_ascii_digit) => {}
            Token::Number(digits) if digits.iter().all(u8::is_ascii_digit) => {}
            // Without a following parenthesis or string, the word is a column.
            Token::Word(..)
                if matches!(sql.get(end), Some(b'(' | b'\''))
                    && REPEATABLE
                        .iter()
                        .any(|word| text.eq_ignore_ascii_case(word)) => {}
            _ => return None,
        }
        argument += text;
    }
    None
}

/// The user variables that a text names, possibly with repeats; `None` if a name is not plain, or
/// the text is too long to tell.
#[must_use]
pub fn user_variables(sql: &[u8], options: &ScanOptions) -> Option<Vec<Box<str>>> {
    /// A bulk insert may count its rows in a variable, so the limit is higher than for other names.
    const MAX_TEXT: usize = 1 << 20;
    (sql.len() <= MAX_TEXT).then_some(())?;
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut names = Vec::new();
    loop {
        match lexer.next() {
            Token::End => return Some(names),
            Token::UserVariable => names.push(user_variable_name(&sql[lexer.span()])?),
            _ => {}
        }
    }
}

/// Reads the start of one statement; `None` if it neither creates a temporary table nor drops
/// tables.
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
    fn a_lock_is_named_by_what_can_be_evaluated_again() {
        for (sql, expected) in [
            (
                "SELECT GET_LOCK( 'a' , 0), get_lock('B c', 1)",
                Some("'a'|'B c'"),
            ),
            (
                "DO ?, GET_LOCK(?, ?), GET_LOCK(MD5(CONCAT('?', ?)), 0)",
                Some("1|MD5(CONCAT('?', 3))"),
            ),
            ("DO GET_LOCK('it''s'/* , */'\\'', 0)", Some("'it''s' '\\''")),
            ("DO GET_LOCK(md5, 0)", None),
            ("DO GET_LOCK(1st, 0)", None),
            ("DO GET_LOCK(@name, 0)", None),
            ("DO GET_LOCK('a', 0), GET_LOCK(UUID(), 0)", None),
            ("DO GET_LOCK('a'), 0", None),
            ("DO GET_LOCK('a", None),
        ] {
            let names = lock_names(sql.as_bytes(), &ScanOptions::MYSQL, |at| {
                Some(at.to_string())
            });
            assert_eq!(
                names.map(|names| names.join("|")).as_deref(),
                expected,
                "{sql}"
            );
        }
    }

    #[test]
    fn variables_are_named_unless_a_server_compares_them_by_a_collation() {
        let names = |sql: &str| user_variables(sql.as_bytes(), &ScanOptions::MYSQL);
        assert_eq!(
            names("SELECT '@no', @@port, @A := 1 INTO @`b`"),
            Some(vec!["a".into(), "b".into()])
        );
        assert_eq!(names("SELECT 1 INTO @ü"), None);
    }

    #[test]
    fn tables_are_named_as_spelled() {
        let t: TableName = (None, (*b"T").into());
        let u: TableName = (Some((*b"s").into()), (*b"u").into());
        let created = temporary_tables(b"create temporary table if not exists `T` (a int)");
        assert_eq!(created, Some(TemporaryTables::Create(t.clone())));
        assert_eq!(
            temporary_tables(b"DROP TABLE IF EXISTS T, s.u;"),
            Some(TemporaryTables::Drop(vec![t, u]))
        );
        assert_eq!(temporary_tables(b"CREATE TABLE t (a int)"), None);
    }
}
