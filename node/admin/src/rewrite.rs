//! Rewrites the syntax that SQLite lacks: `@@name`, `main.runtime_t`, and PostgreSQL's casts and catalog operators.

use std::borrow::Cow;

use data_encoding::HEXLOWER_PERMISSIVE;
use quorumsql_sql::Face;
use quorumsql_sql::engine::EngineError;
use quorumsql_sql::functions::{ClientFacts, register};
use quorumsql_sql::lexer::{Kind, Token, tokens};
use quorumsql_store::tables::Schema;
use quorumsql_wire::sql::quote;
use rusqlite::Connection;

use super::tables::{TableSchema, virtual_tables};

/// A statement for SQLite.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rewritten {
    pub(crate) sql: String,
    /// The statement selects only one variable, which is unknown, so the result must have no row.
    pub(crate) nothing: bool,
}

/// A table without rows. `\d+` calls the elements of an array `x`.
pub(crate) const NO_ROWS: &str = "(SELECT NULL AS x WHERE 0)";

/// Whether users see the table in `main` although the table is created in TEMP.
fn is_made_in_temp(name: &str) -> bool {
    virtual_tables(Schema::newest())
        .iter()
        .any(|table| table.place == TableSchema::Temp && table.name.eq_ignore_ascii_case(name))
}

/// Rewrites `sql`; `variable` gives the values of `@@` names.
pub(crate) fn statement(
    sql: &str,
    face: Face,
    variable: impl Fn(&str) -> Option<String>,
) -> Rewritten {
    let found = tokens(sql);
    let catalog = face == Face::Pgsql && sql.to_ascii_lowercase().contains("pg_catalog");
    let mut rewriter = Rewriter {
        sql,
        found: &found,
        at: 0,
        copied: 0,
        out: String::with_capacity(sql.len()),
        unknown: 0,
        variables: 0,
    };
    while rewriter.at < found.len() {
        let replaced = rewriter.variable(&variable)
            || rewriter.main_runtime()
            || (catalog && rewriter.catalog())
            || (face == Face::Pgsql && rewriter.cast());
        if !replaced {
            rewriter.at += 1;
        }
    }
    let tail = &sql[rewriter.copied..];
    rewriter.out.push_str(tail);
    Rewritten {
        nothing: rewriter.variables == 1 && rewriter.unknown == 1 && found.len() <= 4,
        sql: rewriter.out,
    }
}

/// Rewrites `main.t` to `stats.t`, because a stats account's `main` is the schema `stats`.
pub(crate) fn main_as_stats(sql: &str) -> String {
    let mut out = sql.to_owned();
    for name in tokens(sql)
        .windows(3)
        .rev()
        .filter(|name| name[1].is_sign('.') && name[0].unquoted().eq_ignore_ascii_case("main"))
    {
        let table = name[2].unquoted().to_ascii_lowercase();
        if table.starts_with("stats_") || table == "global_variables" {
            out.replace_range(name[0].start..name[0].end(), "\"stats\"");
        }
    }
    out
}

struct Rewriter<'a> {
    sql: &'a str,
    found: &'a [Token<'a>],
    at: usize,
    copied: usize,
    out: String,
    unknown: usize,
    variables: usize,
}

impl<'a> Rewriter<'a> {
    fn token(&self, offset: usize) -> Option<&'a Token<'a>> {
        self.found.get(self.at + offset)
    }

    /// Replaces the next `count` tokens by `text`.
    fn replace(&mut self, count: usize, text: &str) -> bool {
        let (Some(first), Some(last)) = (self.token(0), self.token(count.saturating_sub(1))) else {
            return false;
        };
        self.out.push_str(&self.sql[self.copied..first.start]);
        self.out.push_str(text);
        self.copied = last.end();
        self.at += count;
        true
    }

    /// Replaces `@@name` by the value. A result column keeps `@@name` as heading.
    fn variable(&mut self, value: impl Fn(&str) -> Option<String>) -> bool {
        let Some(token) = self
            .token(0)
            .filter(|token| token.kind == Kind::SystemVariable)
        else {
            return false;
        };
        let literal =
            value(token.text).map_or_else(|| "NULL".to_owned(), |text| quote::string(&text));
        self.variables += 1;
        self.unknown += usize::from(literal == "NULL");
        let before = self.at.checked_sub(1).and_then(|at| self.found.get(at));
        let starts = before.is_some_and(|token| token.is("SELECT") || token.is_sign(','));
        let ends = self.token(1).is_none_or(|next| {
            next.is_sign(',') || next.is_sign(';') || next.is("LIMIT") || next.is("FROM")
        });
        let name = if starts && ends {
            format!(" AS {}", quote::pgsql_identifier(token.text))
        } else {
            String::new()
        };
        self.replace(1, &format!("{literal}{name}"))
    }

    /// `main.runtime_t` → `temp.runtime_t`.
    fn main_runtime(&mut self) -> bool {
        let is_main = self
            .token(0)
            .is_some_and(|token| token.is_name() && token.unquoted().eq_ignore_ascii_case("main"));
        let dotted = self.token(1).is_some_and(|token| token.is_sign('.'));
        let made = || {
            self.token(2)
                .is_some_and(|token| token.is_name() && is_made_in_temp(&token.unquoted()))
        };
        is_main && dotted && made() && self.replace(1, "temp")
    }

    /// `x::type` → `x`.
    fn cast(&mut self) -> bool {
        let colons = self.token(0).is_some_and(|token| token.is_sign(':'))
            && self.token(1).is_some_and(|token| token.is_sign(':'));
        if !colons || !self.token(2).is_some_and(Token::is_name) {
            return false;
        }
        let qualified = self.token(3).is_some_and(|token| token.is_sign('.'));
        let mut count = if qualified { 5 } else { 3 };
        while self
            .token(count)
            .is_some_and(|token| token.kind == Kind::Name && token.text == "[]")
        {
            count += 1;
        }
        self.replace(count, "")
    }

    /// The number of tokens from the opening parenthesis at `offset` through the closing parenthesis.
    fn call_length(&self, offset: usize) -> Option<usize> {
        parenthesized(self.found.get(self.at + offset..)?)
    }

    /// Whether the token `back` places before the current one is `word`.
    fn follows(&self, back: usize, word: &str) -> bool {
        self.at
            .checked_sub(back)
            .is_some_and(|at| self.found[at].is(word))
    }

    /// `FROM pg_catalog.f(…) [AS] alias(columns)` becomes a table without rows: psql calls such
    /// functions only about objects that do not exist here.
    fn table_function(&mut self) -> Option<bool> {
        let mut length = 3 + self.call_length(3)?;
        let has_as = self.token(length).is_some_and(|token| token.is("AS"));
        let alias_at = length + usize::from(has_as);
        let mut table = NO_ROWS.to_owned();
        if let Some(alias) = self
            .token(alias_at)
            .filter(|token| token.is_name() && !token.is("WHERE") && !token.is("ON"))
            && let Some(columns) = self.call_length(alias_at + 1)
        {
            table = format!("{table} {}", alias.text);
            length = alias_at + 1 + columns;
        }
        Some(self.replace(length, &table))
    }

    /// Rewrites the PostgreSQL syntax that psql's catalog queries use.
    fn catalog(&mut self) -> bool {
        let sign =
            |offset: usize, sign: char| self.token(offset).is_some_and(|token| token.is_sign(sign));
        let word =
            |offset: usize, word: &str| self.token(offset).is_some_and(|token| token.is(word));
        let is_call = sign(3, '(');
        if word(0, "OPERATOR") && sign(1, '(') && word(2, "pg_catalog") && sign(3, '.') {
            // OPERATOR ( pg_catalog . ~ )
            return self.replace(6, "REGEXP");
        }
        if word(0, "COLLATE") && word(1, "pg_catalog") && sign(2, '.') {
            return self.replace(4, "");
        }
        if word(0, "pg_catalog") && sign(1, '.') {
            let is_table = self.follows(1, "JOIN")
                || (self.follows(1, "FROM") && !self.follows(2, "DISTINCT"));
            if is_call && (is_table || word(2, "generate_series") || word(2, "unnest")) {
                return self.table_function().unwrap_or(false);
            }
            // SQLite has no schemas for functions, nor for the type in a CAST.
            if is_call || self.follows(1, "AS") {
                return self.replace(2, "");
            }
        }
        if word(0, "LATERAL") {
            return self.replace(1, "");
        }
        let is_subscript = self.token(0).is_some_and(|token| {
            token.text.starts_with('[')
                && token.start > 0
                && !self.sql[..token.start].ends_with(' ')
        });
        if is_subscript {
            return self.replace(1, "");
        }
        // ARRAY(SELECT …) and = ANY (…) can become plain subqueries, because these arrays have at most one element
        // here.
        if (word(0, "array") || word(0, "any")) && sign(1, '(') {
            return self.replace(1, "");
        }
        if sign(0, '!') && sign(1, '~') {
            return self.replace(2, " NOT REGEXP ");
        }
        if sign(0, '~') {
            return self.replace(1, " REGEXP ");
        }
        let prefix = usize::from(word(1, "E"));
        if let Some(pattern) = self
            .token(1 + prefix)
            .filter(|token| word(0, "LIKE") && token.kind == Kind::String)
            && !word(2 + prefix, "ESCAPE")
        {
            // Tab completion asks for 'mysql\_s%', and SQLite's LIKE has no default escape character.
            let pattern = if prefix == 1 {
                pattern.text.replace(r"\\", r"\")
            } else {
                pattern.text.to_owned()
            };
            return self.replace(2 + prefix, &format!(r"LIKE {pattern} ESCAPE '\'"));
        }
        if word(0, "E")
            && self
                .token(1)
                .is_some_and(|token| token.kind == Kind::String)
        {
            return self.replace(1, "");
        }
        false
    }
}

/// The number of tokens from the opening parenthesis at the start of `found` through the closing parenthesis.
pub(crate) fn parenthesized(found: &[Token<'_>]) -> Option<usize> {
    found.first().filter(|token| token.is_sign('('))?;
    let mut depth = 0_usize;
    let last = found.iter().position(|token| {
        depth = depth + usize::from(token.is_sign('(')) - usize::from(token.is_sign(')'));
        depth == 0
    })?;
    Some(last + 1)
}

/// Functions that are evaluated before a write leaves this node. The leader lacks some of these functions, and neither
/// clear passwords nor clock readings belong in the log.
const EVALUATED: [&str; 7] = [
    "mysql_native_password",
    "caching_sha2_password",
    "from_unixtime",
    "now",
    "utc_timestamp",
    "unix_timestamp",
    "current_user",
];

/// Replaces calls of [`EVALUATED`] that have only literal arguments by the results.
pub(crate) fn evaluate_functions(sql: &str, client: &ClientFacts) -> Result<String, EngineError> {
    let found = tokens(sql);
    let calls: Vec<(usize, usize)> = (0..found.len())
        .filter_map(|at| call_of(&found, at).map(|end| (found[at].start, end)))
        .collect();
    if calls.is_empty() {
        return Ok(sql.to_owned());
    }
    let connection = Connection::open_in_memory()?;
    register(&connection, client)?;
    let mut out = String::with_capacity(sql.len());
    let mut copied = 0;
    for (start, end) in calls {
        out.push_str(&sql[copied..start]);
        let literal: String =
            connection.query_row(&format!("SELECT quote({})", &sql[start..end]), [], |row| {
                row.get(0)
            })?;
        out.push_str(&literal);
        copied = end;
    }
    out.push_str(&sql[copied..]);
    Ok(out)
}

/// The end offset of a call of [`EVALUATED`] with literal arguments that begins at token `at`.
fn call_of(found: &[Token<'_>], at: usize) -> Option<usize> {
    EVALUATED.iter().find(|name| found[at].is(name))?;
    found.get(at + 1).filter(|token| token.is_sign('('))?;
    for token in &found[at + 2..] {
        match token.kind {
            Kind::String | Kind::DoubleQuoted | Kind::Number => {}
            Kind::Sign if token.is_sign(',') || token.is_sign('-') => {}
            Kind::Sign if token.is_sign(')') => return Some(token.end()),
            _ => return None,
        }
    }
    None
}

/// Turns the hex literals that stand for strings back into strings. Under NO_BACKSLASH_ESCAPES,
/// Connector/J sends `x'…'` for a string that it would otherwise escape (`StringValueEncoder`).
/// MySQL stores that as text, but SQLite as a BLOB, which equals no text.
pub(crate) fn hex_strings(sql: &str) -> Cow<'_, str> {
    if !sql.contains("x'") {
        return Cow::Borrowed(sql);
    }
    let mut out = String::new();
    let mut copied = 0;
    for pair in tokens(sql).windows(2) {
        let prefix = pair[0];
        let digits = pair[1];
        let is_hex = prefix.is("x") && digits.kind == Kind::String && prefix.end() == digits.start;
        if is_hex && let Some(text) = escaped_text(&digits.unquoted()) {
            out.push_str(&sql[copied..prefix.start]);
            out.push_str(&quote::string(&text));
            copied = digits.end();
        }
    }
    Cow::Owned(out + &sql[copied..])
}

/// The text with these hex `digits`, if a driver would escape it and a literal can hold it.
fn escaped_text(digits: &str) -> Option<String> {
    let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let is_escaped = text.contains(['\\', '\'', '"', '\n', '\r', '\x1a']);
    (is_escaped && !text.contains('\0')).then_some(text)
}

/// `$n` → `?n`: SQLite numbers `$2, $1` by their first appearance, PostgreSQL's clients by the digits.
pub(crate) fn numbered_parameters(sql: &str) -> String {
    let mut out = String::with_capacity(sql.len());
    let mut copied = 0;
    for token in tokens(sql)
        .iter()
        .filter(|token| token.kind == Kind::Parameter && token.text.starts_with('$'))
    {
        out.push_str(&sql[copied..token.start]);
        out.push('?');
        copied = token.start + 1;
    }
    out.push_str(&sql[copied..]);
    out
}

/// Substitutes the parameters of an admin command as quoted strings. `value` takes the position, from 0.
pub(crate) fn with_parameters(sql: &str, mut value: impl FnMut(usize) -> String) -> String {
    let mut out = String::new();
    let mut copied = 0;
    let mut count = 0;
    for token in tokens(sql)
        .iter()
        .filter(|token| token.kind == Kind::Parameter)
    {
        let position = match token
            .text
            .strip_prefix('$')
            .and_then(|digits| digits.parse::<u16>().ok())
        {
            Some(number @ 1..) => usize::from(number - 1),
            _ if token.text == "?" => count,
            _ => continue,
        };
        out.push_str(&sql[copied..token.start]);
        out.push_str(&quote::string(&value(position)));
        (copied, count) = (token.end(), count + 1);
        if count == MAX_COMMAND_PARAMETERS {
            break;
        }
    }
    out + &sql[copied..]
}

/// No command has this many parameters. The limit keeps a long value from being copied without bound.
const MAX_COMMAND_PARAMETERS: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(sql: &str, face: Face) -> Rewritten {
        statement(sql, face, |name| match name {
            "@@a" => Some("it's".into()),
            "@@mysql-b" => Some("2".into()),
            _ => None,
        })
    }

    #[test]
    fn variables_become_literals_with_their_names() {
        for (sql, expected, nothing) in [
            (
                "SELECT @@a, @@mysql-b LIMIT 1",
                "SELECT 'it''s' AS \"@@a\", '2' AS \"@@mysql-b\" LIMIT 1",
                false,
            ),
            ("SELECT @@a AS x", "SELECT 'it''s' AS x", false),
            (
                "select concat(@@a, ' ')",
                "select concat('it''s', ' ')",
                false,
            ),
            ("SELECT @@none", "SELECT NULL AS \"@@none\"", true),
            (
                "SELECT * FROM main.runtime_mysql_users, \"main\" . mysql_users",
                "SELECT * FROM temp.runtime_mysql_users, \"main\" . mysql_users",
                false,
            ),
        ] {
            assert_eq!(
                rewritten(sql, Face::Mysql),
                Rewritten {
                    sql: expected.into(),
                    nothing
                },
                "{sql}"
            );
        }
    }

    #[test]
    fn catalog_queries_lose_what_sqlite_does_not_know() {
        for (sql, expected) in [
            (
                "SELECT pg_catalog.pg_table_is_visible(c.oid) FROM pg_catalog.pg_class c WHERE n.nspname !~ '^pg_toast'",
                "SELECT pg_table_is_visible(c.oid) FROM pg_catalog.pg_class c WHERE n.nspname  NOT REGEXP  '^pg_toast'",
            ),
            (
                "SELECT 1 FROM pg_catalog.pg_class WHERE c.relname OPERATOR(pg_catalog.~) '^(t)$' COLLATE pg_catalog.default",
                "SELECT 1 FROM pg_catalog.pg_class WHERE c.relname REGEXP '^(t)$' ",
            ),
            (
                "SELECT c.oid::pg_catalog.regclass, 1::int",
                "SELECT c.oid, 1",
            ),
            (
                "SELECT CAST(1 AS pg_catalog.text) FROM pg_catalog.f() a(b, c) JOIN pg_catalog.g(1) d",
                "SELECT CAST(1 AS text) FROM (SELECT NULL AS x WHERE 0) a JOIN (SELECT NULL AS x WHERE 0) d",
            ),
        ] {
            assert_eq!(rewritten(sql, Face::Pgsql).sql, expected, "{sql}");
        }
    }

    #[test]
    fn calls_with_literals_become_values_before_a_write_leaves() {
        let client = ClientFacts {
            user: "admin".into(),
            host: "::1".into(),
            ..ClientFacts::default()
        };
        for (sql, expected) in [
            (
                "INSERT INTO mysql_users (username, password) VALUES ('now()', MYSQL_NATIVE_PASSWORD( 'secret' ))",
                "INSERT INTO mysql_users (username, password) VALUES ('now()', '*14E65567ABDB5135D0CFD9A70B3032C179A49EE7')",
            ),
            (
                "UPDATE t SET comment = current_user() || from_unixtime(0)",
                "UPDATE t SET comment = 'admin@::1' || '1970-01-01 00:00:00'",
            ),
            (
                "UPDATE t SET a = mysql_native_password(password)",
                "UPDATE t SET a = mysql_native_password(password)",
            ),
        ] {
            assert_eq!(evaluate_functions(sql, &client).unwrap(), expected, "{sql}");
        }
    }

    #[test]
    fn only_the_hex_literals_of_escaped_strings_become_strings() {
        assert_eq!(hex_strings("SELECT x'5C27', 1"), r"SELECT '\''', 1");
        let others = "SELECT x'41', x'5CFF', x'5C00', x '5C', 'x''5C''', max'5C', x'5";
        assert_eq!(hex_strings(others), others);
    }

    #[test]
    fn dollar_parameters_are_numbered() {
        assert_eq!(
            numbered_parameters("UPDATE t SET a=$2, b='$1' WHERE c=$1"),
            "UPDATE t SET a=?2, b='$1' WHERE c=?1"
        );
    }

    #[test]
    fn any_text_is_rewritten_without_panic() {
        bolero::check!().with_type::<String>().for_each(|sql| {
            let _ = rewritten(sql, Face::Pgsql);
            let _ = rewritten(&format!("pg_catalog.{sql}"), Face::Pgsql);
        });
    }
}
