//! Assignments of literals to user variables, such as `SET @user_id = 42`.

use std::sync::Arc;

use data_encoding::HEXUPPER;

use crate::sql::ScanOptions;
use crate::sql::mysql::files::unescape;
use crate::sql::mysql::lexer::{Lexer, is_value};
use crate::sql::token::Token;

/// The longest name that MySQL accepts.
const MAX_NAME: usize = 64;
/// Integers with up to this many digits fit a signed BIGINT.
const MAX_DIGITS: usize = 18;
/// The tokens of the longest literal: `_latin1 X 'e9' COLLATE latin1_bin`.
const MAX_TOKENS: usize = 5;

/// The assignment of a literal to a user variable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserAssignment {
    /// The variable's name in lower case, without the `@`. It needs no quotes.
    pub name: Box<str>,
    /// `None` stands for NULL.
    pub value: Option<UserLiteral>,
}

/// The value of a user variable.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct UserLiteral {
    /// An expression with the literal's value, type and collation under any quoting mode. Its
    /// strings are in the character set of the client that sent them.
    pub sql: Arc<[u8]>,
    /// A name for the literal's type. Literals of different types have different names.
    pub type_name: Box<str>,
    /// Every server accepts the literal without a warning.
    pub(super) is_always_valid: bool,
}

impl UserLiteral {
    /// A value that a server has shown, as the expression `sql`.
    #[must_use]
    pub fn shown(sql: &str, type_name: &str) -> Self {
        checked_by_server(sql, type_name)
    }
}

/// The name in `@name`, quoted or not; `None` unless it is plain ASCII. Servers compare other names
/// by a collation.
#[must_use]
pub fn user_variable_name(written: &[u8]) -> Option<Box<str>> {
    let name = match written.strip_prefix(b"@")? {
        [open @ (b'`' | b'\'' | b'"'), name @ .., close] if open == close => name,
        name => name,
    };
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_$.".contains(byte);
    let is_valid = (1..=MAX_NAME).contains(&name.len()) && name.iter().all(is_plain);
    is_valid.then(|| String::from_utf8_lossy(name).to_ascii_lowercase().into())
}

/// A token of a literal.
enum Part {
    /// A word or number, in lower case.
    Word(String),
    /// A string's value, and whether it stood in single quotes.
    Text(Vec<u8>, bool),
    Sign(char),
}

/// Reads the assignment of `value` to `name`; `None` if the value is not a literal.
pub(super) fn assignment(
    name: Box<str>,
    value: &[u8],
    backslash_escapes: bool,
) -> Option<UserAssignment> {
    let value = match &parts(value, backslash_escapes)?[..] {
        [Part::Word(word)] if word == "null" => None,
        [literal @ .., Part::Word(word), Part::Word(collation)] if word == "collate" => {
            let literal = literal_of(literal)?;
            let clause = format!(" COLLATE {collation}");
            Some(UserLiteral {
                sql: [&*literal.sql, clause.as_bytes()].concat().into(),
                type_name: format!("{}{clause}", literal.type_name).into(),
                is_always_valid: false,
            })
        }
        literal => Some(literal_of(literal)?),
    };
    Some(UserAssignment { name, value })
}

fn parts(value: &[u8], backslash_escapes: bool) -> Option<Vec<Part>> {
    let options = ScanOptions {
        backslash_escapes,
        ..ScanOptions::MYSQL
    };
    let mut lexer = Lexer::new(value, backslash_escapes, false);
    let mut parts = Vec::new();
    while parts.len() <= MAX_TOKENS {
        parts.push(match lexer.next() {
            Token::End => return Some(parts),
            Token::Word(_, word) | Token::Number(word) if word.is_ascii() => {
                Part::Word(String::from_utf8_lossy(word).to_ascii_lowercase())
            }
            // A string without its closing quote is shorter.
            Token::String(inner) if lexer.span().len() == inner.len() + 2 => {
                let quote = value[lexer.span().start];
                Part::Text(unescape(inner, inner, quote, &options), quote == b'\'')
            }
            Token::Symbol(sign @ (b'-' | b'+')) => Part::Sign(sign.into()),
            _ => return None,
        });
    }
    None
}

fn literal_of(parts: &[Part]) -> Option<UserLiteral> {
    match parts {
        [Part::Word(word)] if word == "true" => number("", "1"),
        [Part::Word(word)] if word == "false" => number("", "0"),
        [Part::Word(digits)] => number("", digits),
        [Part::Sign(sign), Part::Word(digits)] => number(&sign.to_string(), digits),
        // Under ANSI_QUOTES, a server refuses double quotes here.
        [Part::Text(text, is_single_quoted)] => Some(UserLiteral {
            sql: string(text).into(),
            type_name: "string".into(),
            is_always_valid: *is_single_quoted && text.is_ascii(),
        }),
        [Part::Word(charset), rest @ ..] if charset.starts_with('_') => {
            let bytes = match rest {
                [Part::Text(text, _)] => hex(text),
                _ => binary(rest)?,
            };
            Some(checked_by_server(&format!("{charset} {bytes}"), charset))
        }
        [Part::Word(prefix), Part::Text(text, _)] if prefix == "n" && text.is_ascii() => {
            let sql = format!("_utf8mb3 {}", hex(text));
            Some(checked_by_server(&sql, "_utf8mb3"))
        }
        _ => Some(checked_by_server(&binary(parts)?, "_binary")),
    }
}

fn checked_by_server(sql: &str, type_name: &str) -> UserLiteral {
    UserLiteral {
        sql: sql.as_bytes().into(),
        type_name: type_name.into(),
        is_always_valid: false,
    }
}

fn number(sign: &str, digits: &str) -> Option<UserLiteral> {
    if !digits.starts_with(|first: char| first.is_ascii_digit()) || !is_value(digits.as_bytes()) {
        return None;
    }
    let sql = format!("{sign}{digits}");
    let is_short = digits.len() <= MAX_DIGITS;
    let is_binary = digits.starts_with("0x") || digits.starts_with("0b");
    let (type_name, is_always_valid) = match () {
        () if is_binary && sign.is_empty() => ("_binary", false),
        () if is_binary => return None,
        () if digits.contains('e') => ("double", false),
        () if digits.contains('.') => ("decimal", is_short),
        () if is_short => ("bigint", true),
        // The value decides between BIGINT, BIGINT UNSIGNED and DECIMAL.
        () => match (sql.parse::<i64>(), sql.parse::<u64>()) {
            (Ok(_), _) => ("bigint", true),
            (_, Ok(_)) => ("bigint unsigned", true),
            _ => ("decimal", false),
        },
    };
    Some(UserLiteral {
        is_always_valid,
        ..checked_by_server(&sql, type_name)
    })
}

/// The literal `X'41'`, `B'1'` or `0x41`.
fn binary(parts: &[Part]) -> Option<String> {
    match parts {
        [Part::Word(digits)] if digits.starts_with("0x") && is_value(digits.as_bytes()) => {
            Some(digits.clone())
        }
        [Part::Word(prefix), Part::Text(digits, true)]
            if matches!(prefix.as_str(), "x" | "b") && digits.iter().all(u8::is_ascii_hexdigit) =>
        {
            Some(format!("{prefix}'{}'", String::from_utf8_lossy(digits)))
        }
        _ => None,
    }
}

fn hex(bytes: &[u8]) -> String {
    format!("x'{}'", HEXUPPER.encode(bytes))
}

/// An expression for the string `value` that means the same with and without NO_BACKSLASH_ESCAPES.
fn string(value: &[u8]) -> Vec<u8> {
    let mut quoted = vec![b'\''];
    for &byte in value {
        quoted.push(byte);
        if matches!(byte, b'\'' | b'\\') {
            quoted.push(byte);
        }
    }
    quoted.push(b'\'');
    if !value.contains(&b'\\') {
        return quoted;
    }
    // Without escapes, this halves the doubled backslashes. With escapes, it changes nothing.
    [&b"REPLACE("[..], &quoted, br",'\\',RIGHT('\\',1))"].concat()
}

#[cfg(test)]
mod tests {
    use crate::sql::mysql::set::{MysqlSet, read};

    /// The expression that restores `value`, and whether a server must run the SET.
    fn restored(value: &str, backslash_escapes: bool) -> Option<(String, bool)> {
        let sql = format!("SET @`A.b` := {value}");
        let MysqlSet::Settings(changes) = read(sql.as_bytes(), backslash_escapes) else {
            return None;
        };
        let assignment = &changes.user_variables[0];
        assert_eq!(&*assignment.name, "a.b");
        let literal = assignment.value.as_ref();
        let sql = literal.map_or("NULL".into(), |value| String::from_utf8_lossy(&value.sql));
        Some((sql.into_owned(), changes.asks))
    }

    #[test]
    fn literals_are_followed() {
        for (value, sql, asks) in [
            ("42", "42", false),
            ("- /* c */ 1.50", "-1.50", false),
            ("TRUE", "1", false),
            ("null", "NULL", false),
            ("1E3", "1e3", true),
            (r"'it\'s'", "'it''s'", false),
            ("\"a\"", "'a'", true),
            ("'ü'", "'ü'", true),
            (r"'a\\'", r"REPLACE('a\\','\\',RIGHT('\\',1))", false),
            ("X'4a'", "x'4a'", true),
            ("_latin1'a' COLLATE b", "_latin1 x'61' COLLATE b", true),
        ] {
            assert_eq!(restored(value, true), Some((sql.into(), asks)), "{value}");
        }
        assert_eq!(restored(r"'a\'", false), restored(r"'a\\'", true));
    }

    #[test]
    fn other_values_are_not() {
        for value in [
            "1 + 0", "@b", "?", "now", "NOW()", "(1)", "'a' 'b'", "'open", "-'1'", "1a", "",
        ] {
            assert_eq!(restored(value, true), None, "{value}");
        }
        for (sql, expected) in [
            ("SET @a = NOW(), @b = 1", MysqlSet::UserVariables),
            ("SET @a = NOW(), time_zone = 'UTC'", MysqlSet::Untracked),
            ("SET @ü = 1", MysqlSet::Untracked),
        ] {
            assert_eq!(read(sql.as_bytes(), true), expected, "{sql}");
        }
    }
}
