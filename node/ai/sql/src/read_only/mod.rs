//! Checks that a text is one statement that only reads.
//!
//! The safety of data does not depend on this check: the account, the read-only transaction and a
//! connection that carries one statement at a time refuse every write. The check gives a model a
//! clear error before anything runs, and refuses what those three barriers let through: locks,
//! sleeps, signals and access to files.

mod activity;
mod functions;
mod schemas;
#[cfg(test)]
mod tests;
mod tokens;

use quorumsql_ai_tool::{ErrorCode, ToolError, first_chars};
use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::{Dialect, LexemeKind};

pub use self::tokens::Tokens;
use crate::dialect::{dialect, is_schema_allowed};

/// Longest text of a statement.
pub const MAX_STATEMENT_BYTES: usize = 256 * 1024;

/// Deepest nesting of parentheses.
const MAX_NESTING: usize = 200;

/// How much of a caller's word an error repeats.
const MAX_QUOTED_CHARS: usize = 64;

const QUERY_VERBS: &[&str] = &["SELECT", "WITH", "TABLE", "VALUES"];

/// The options that may stand between EXPLAIN and its query. ANALYZE is missing because it runs the
/// query.
const EXPLAIN_OPTIONS: &[&str] = &[
    "FORMAT",
    "JSON",
    "TREE",
    "TEXT",
    "TRADITIONAL",
    "XML",
    "YAML",
    "EXTENDED",
    "VERBOSE",
    "COSTS",
    "SETTINGS",
    "TRUE",
    "FALSE",
    "ON",
    "OFF",
];

/// The allowed forms of MySQL's SHOW. The other forms reveal sessions, accounts or replication.
#[rustfmt::skip]
const SHOW_SUBJECTS: &[&[&str]] = &[
    &["DATABASES"], &["SCHEMAS"], &["TABLES"], &["COLUMNS"], &["FIELDS"], &["INDEX"], &["INDEXES"],
    &["KEYS"], &["CREATE", "TABLE"], &["CREATE", "VIEW"], &["TABLE", "STATUS"], &["VARIABLES"],
    &["STATUS"], &["COLLATION"], &["CHARSET"], &["CHARACTER", "SET"], &["ENGINES"], &["WARNINGS"],
    &["ERRORS"],
];

/// Clauses that lock rows or advance a sequence.
const REFUSED_PHRASES: &[&[&str]] = &[
    &["FOR", "UPDATE"],
    &["FOR", "SHARE"],
    &["FOR", "NO", "KEY", "UPDATE"],
    &["FOR", "KEY", "SHARE"],
    &["LOCK", "IN", "SHARE", "MODE"],
    &["NEXT", "VALUE", "FOR"],
    &["PROCEDURE", "ANALYSE"],
];

/// Optimizer hints that would lift the limits of the session.
const REFUSED_HINTS: [&str; 3] = ["SET_VAR", "MAX_EXECUTION_TIME", "RESOURCE_GROUP"];

/// PostgreSQL's system catalogs that show passwords, files or other users' connections.
#[rustfmt::skip]
const REFUSED_CATALOGUES: [&str; 8] = [
    "pg_authid", "pg_shadow", "pg_user_mapping", "pg_user_mappings", "pg_largeobject",
    "pg_stat_ssl", "pg_hba_file_rules", "pg_file_settings",
];

/// The kinds of statement that pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatementKind {
    /// SELECT, WITH, TABLE or VALUES.
    Query,
    /// SHOW, or DESCRIBE of a table.
    Show,
    /// EXPLAIN of a query, without ANALYZE.
    Explain,
}

/// A text that has passed the check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Statement<'a> {
    /// The statement from its first token to its last, without the final semicolon.
    pub text: &'a str,
    /// The kind of statement.
    pub kind: StatementKind,
}

/// Checks that `sql` is one statement that only reads, and only what `target` allows.
///
/// # Errors
/// `NOT_READ_ONLY`, `PARSE_ERROR`, `FORBIDDEN` or `LIMIT_EXCEEDED`, with what was found and where.
pub fn check_read_only<'a>(target: &Target, sql: &'a str) -> Result<Statement<'a>, ToolError> {
    if sql.len() > MAX_STATEMENT_BYTES {
        return Err(ToolError::limit_exceeded(
            "statement bytes",
            MAX_STATEMENT_BYTES,
        ));
    }
    let mut tokens = Tokens::new(dialect(target), sql);
    check_comments(&tokens)?;
    while tokens.follows_symbol(tokens.count(), b';') {
        tokens.list.pop();
    }
    let Some(end) = tokens.list.last().map(|last| last.span.end) else {
        return Err(unreadable(&tokens, 0, "there is no statement"));
    };
    check_structure(&tokens)?;
    let kind = statement_kind(&tokens)?;
    if kind == StatementKind::Explain && !target.allow_explain {
        return Err(explain_forbidden());
    }
    for at in 0..tokens.count() {
        let function = || functions::refused(target, &tokens, at);
        let what = refused_clause(&tokens, at).or_else(|| {
            function().map(|name| format!("function {}", first_chars(&name, MAX_QUOTED_CHARS)))
        });
        if let Some(what) = what {
            return Err(not_read_only(&what, tokens.offset(at)));
        }
    }
    check_objects(target, &tokens, kind)?;
    Ok(Statement {
        text: &sql[tokens.offset(0)..end],
        kind,
    })
}

/// Checks that `condition` cannot escape from parentheses that are put around it. The whole
/// statement must still pass [`check_read_only`].
pub fn check_condition(dialect: Dialect, condition: &str) -> Result<(), ToolError> {
    // An open quote or comment would swallow the final token.
    let text = format!("{condition}\n0");
    let tokens = Tokens::new(dialect, &text);
    let last = tokens.count().saturating_sub(1);
    if tokens.offset(last) != text.len() - 1 {
        return Err(unreadable(&tokens, 0, "a quote or comment is not closed"));
    }
    check_structure(&tokens)
}

/// The error for EXPLAIN on a target with `allow_explain = 0`.
pub fn explain_forbidden() -> ToolError {
    ToolError::new(ErrorCode::Forbidden, "this target has allow_explain = 0")
}

/// The error for a schema that the target's lists exclude.
pub fn schema_forbidden(name: &str) -> ToolError {
    let message = format!(
        "schema {} is not open to this target",
        first_chars(name, MAX_QUOTED_CHARS)
    );
    ToolError::new(ErrorCode::Forbidden, message).hint("list_schemas shows those that are")
}

/// Refuses executable comments and hints that lift limits. MySQL runs the text of some comments,
/// and versions differ in which.
fn check_comments(tokens: &Tokens<'_>) -> Result<(), ToolError> {
    if let Some(offset) = tokens.sql.find('\0') {
        return Err(unreadable(tokens, offset, "the text has a NUL character"));
    }
    if tokens.dialect == Dialect::Pgsql {
        return Ok(());
    }
    for (offset, gap) in tokens.gaps().filter(|(_, gap)| gap.contains("/*")) {
        if gap.contains("/*!") || gap.contains("/*M!") {
            return Err(not_read_only("executable comment", offset));
        }
        let upper = gap.to_ascii_uppercase();
        let hint = REFUSED_HINTS.iter().find(|hint| upper.contains(**hint));
        if let Some(hint) = hint.filter(|_| gap.contains("/*+")) {
            return Err(not_read_only(&format!("hint {hint}"), offset));
        }
    }
    Ok(())
}

/// Checks for a single statement, balanced parentheses, and no token that a server could read
/// differently.
fn check_structure(tokens: &Tokens<'_>) -> Result<(), ToolError> {
    let mut open = Vec::new();
    for (at, lexeme) in tokens.list.iter().enumerate() {
        let offset = lexeme.span.start;
        match lexeme.kind {
            LexemeKind::Symbol(b';') => return Err(not_read_only("second statement", offset)),
            LexemeKind::Symbol(b'(') if open.len() == MAX_NESTING => {
                return Err(ToolError::limit_exceeded("nested parentheses", MAX_NESTING));
            }
            LexemeKind::Symbol(b'(') => open.push(offset),
            LexemeKind::Symbol(b')') if open.pop().is_none() => {
                return Err(unreadable(tokens, offset, "a parenthesis was never opened"));
            }
            // MariaDB reads `\NINTO` as NULL and INTO.
            LexemeKind::Symbol(b'\\') => {
                return Err(unreadable(tokens, offset, "a backslash is outside quotes"));
            }
            LexemeKind::Word if has_unclear_exponent(tokens, at) => {
                return Err(unreadable(tokens, offset, "write an exponent as in 1.0e3"));
            }
            LexemeKind::Quoted if tokens.text(at).starts_with(['u', 'U']) => {
                return Err(unreadable(tokens, offset, "write the name without U&"));
            }
            _ => {}
        }
    }
    match open.pop() {
        Some(offset) => Err(unreadable(tokens, offset, "a parenthesis is not closed")),
        None => Ok(()),
    }
}

/// Whether MySQL takes the word's first letter for the exponent of the number before it. It reads
/// `1.e1FOR` as a number and FOR, and some versions skip `1.0e` altogether.
fn has_unclear_exponent(tokens: &Tokens<'_>, at: usize) -> bool {
    let has_point = tokens.follows_symbol(at, b'.');
    let number = tokens.list.get(at.wrapping_sub(1 + usize::from(has_point)));
    let touches_number = number.is_some_and(|number| {
        number.kind == LexemeKind::Number
            && number.span.end + usize::from(has_point) == tokens.offset(at)
    });
    let rest = tokens.text(at).strip_prefix(['e', 'E']);
    touches_number && rest.is_some_and(|rest| !rest.starts_with(char::is_alphabetic))
}

fn statement_kind(tokens: &Tokens<'_>) -> Result<StatementKind, ToolError> {
    let first = (0..).find(|at| !tokens.is_symbol(*at, b'(')).unwrap_or(0);
    if tokens.is_any(first, QUERY_VERBS) {
        Ok(StatementKind::Query)
    } else if tokens.is(0, "SHOW") {
        check_show(tokens).map(|()| StatementKind::Show)
    } else if tokens.is_any(0, &["EXPLAIN", "DESCRIBE", "DESC"]) {
        explain_kind(tokens)
    } else {
        Err(refused_kind(tokens, "", first))
    }
}

fn check_show(tokens: &Tokens<'_>) -> Result<(), ToolError> {
    let modifiers = ["FULL", "EXTENDED", "GLOBAL", "SESSION", "STORAGE"];
    let subject = (1..)
        .find(|at| !tokens.is_any(*at, &modifiers))
        .unwrap_or(1);
    let mut subjects = SHOW_SUBJECTS.iter();
    if tokens.dialect == Dialect::Pgsql || subjects.any(|words| tokens.is_phrase(subject, words)) {
        return Ok(());
    }
    Err(refused_kind(tokens, "SHOW ", subject))
}

fn explain_kind(tokens: &Tokens<'_>) -> Result<StatementKind, ToolError> {
    let is_option = |at: usize| {
        tokens.is_any(at, EXPLAIN_OPTIONS) || b"(),=".iter().any(|sign| tokens.is_symbol(at, *sign))
    };
    let subject = (1..).find(|at| !is_option(*at)).unwrap_or(1);
    if tokens.is_any(subject, QUERY_VERBS) {
        return Ok(StatementKind::Explain);
    }
    // `DESCRIBE [schema.]table [column]` is too short to hold another statement.
    let longest = if tokens.is_symbol(2, b'.') { 5 } else { 3 };
    let describes_table = tokens.dialect == Dialect::Mysql
        && tokens.is_name(1)
        && !tokens.is(1, "ANALYZE")
        && tokens.count() <= longest;
    if describes_table {
        return Ok(StatementKind::Show);
    }
    Err(refused_kind(tokens, "EXPLAIN ", subject))
}

fn refused_kind(tokens: &Tokens<'_>, prefix: &str, at: usize) -> ToolError {
    match tokens.name(at) {
        Some(word) => {
            let word = first_chars(&word, MAX_QUOTED_CHARS).to_ascii_uppercase();
            not_read_only(&format!("statement kind {prefix}{word}"), tokens.offset(at))
        }
        None => unreadable(tokens, tokens.offset(at), "a keyword is expected"),
    }
}

/// The clause that begins at `at`, if it writes, locks or assigns.
fn refused_clause(tokens: &Tokens<'_>, at: usize) -> Option<String> {
    if tokens.is_symbol(at, b':') && tokens.is_symbol(at + 1, b'=') {
        // In PostgreSQL, `:=` names a function's argument.
        return (tokens.dialect == Dialect::Mysql).then(|| "assignment :=".into());
    }
    if tokens.kind(at) != Some(LexemeKind::Word) {
        return None;
    }
    if is_nested_write(tokens, at) {
        let verb = tokens.text(at).to_ascii_uppercase();
        return Some(format!("statement kind {verb}"));
    }
    if tokens.is(at, "INTO") {
        return Some("clause INTO".into());
    }
    let mut phrases = REFUSED_PHRASES.iter();
    let phrase = phrases.find(|words| tokens.is_phrase(at, words))?;
    Some(format!("clause {}", phrase.join(" ")))
}

/// Whether a write begins at `at`, inside a WITH clause or after it. PostgreSQL does not reserve
/// these verbs, and MySQL has the functions `INSERT` and `REPLACE`, so the next words decide.
fn is_nested_write(tokens: &Tokens<'_>, at: usize) -> bool {
    if tokens.is_any(at, &["INSERT", "REPLACE", "MERGE"]) {
        return tokens.is(at + 1, "INTO");
    }
    if tokens.dialect == Dialect::Mysql {
        return tokens.is_any(at, &["UPDATE", "DELETE"]);
    }
    let begins_statement = tokens.follows_symbol(at, b'(') || tokens.follows_symbol(at, b')');
    // The longest way to SET is `UPDATE ONLY database.schema.table * AS t SET`.
    let updates = || tokens.is(at, "UPDATE") && (2..=10).any(|far| tokens.is(at + far, "SET"));
    begins_statement && (tokens.is_phrase(at, &["DELETE", "FROM"]) || updates())
}

fn check_objects(
    target: &Target,
    tokens: &Tokens<'_>,
    kind: StatementKind,
) -> Result<(), ToolError> {
    let mut places = schemas::of_query(tokens);
    if kind == StatementKind::Show && tokens.dialect == Dialect::Mysql {
        places.extend(schemas::of_show(tokens));
    }
    let mut schemas = places.into_iter().filter_map(|at| tokens.name(at));
    if let Some(name) = schemas.find(|name| !is_schema_allowed(target, name)) {
        return Err(schema_forbidden(&name));
    }
    let mut names = (0..tokens.count()).filter_map(|at| tokens.name(at));
    if tokens.dialect == Dialect::Pgsql
        && let Some(name) =
            names.find(|name| REFUSED_CATALOGUES.contains(&&*name.to_ascii_lowercase()))
    {
        let message = format!("{name} is not open to this target");
        return Err(ToolError::new(ErrorCode::Forbidden, message));
    }
    if let Some(name) = activity::refused(target, tokens) {
        let name = first_chars(&name, MAX_QUOTED_CHARS);
        let message = format!("{name} shows other agents' statements, and is not open");
        return Err(ToolError::new(ErrorCode::Forbidden, message)
            .hint("an admin can name it in the target's attribute allow_functions"));
    }
    Ok(())
}

fn not_read_only(what: &str, offset: usize) -> ToolError {
    ToolError::new(ErrorCode::NotReadOnly, format!("{what} is not allowed"))
        .hint("send one statement that only reads")
        .detail("what", what)
        .detail("offset", offset)
}

fn unreadable(tokens: &Tokens<'_>, offset: usize, problem: &str) -> ToolError {
    let before = tokens.sql.get(..offset).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let dialect = match tokens.dialect {
        Dialect::Mysql => "mysql",
        Dialect::Pgsql => "pgsql",
    };
    let message = format!("line {line}, column {column}: {problem}");
    ToolError::new(ErrorCode::ParseError, message)
        .detail("line", line)
        .detail("column", column)
        .detail("dialect", dialect)
}
