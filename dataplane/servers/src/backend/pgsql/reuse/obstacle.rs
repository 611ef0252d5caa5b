//! The reasons against a kept plan, and the tests of a text. Sessions and `EXPLAIN RULES` both ask here.

use quorumsql_wire::sql::{Dialect, LexemeKind, StatementFacts, lexemes};

use super::built_in::uses_only_listed;
use super::template::has_only_keys;
use crate::backend::pgsql::prepared::TIME_LITERALS;
use crate::pool::pipelining::is_lone_read;
use crate::sharing::Catalog;

/// The longest text that keeps a plan.
const MAX_TEXT: usize = 16 * 1024;

/// The words, besides those that begin with `pg_`, whose meaning differs in a named statement.
/// Literals of the `reg` types become OIDs when they are parsed, and each message of the extended
/// protocol sets the statement's time anew.
const VOLATILE_WORDS: [&str; 13] = [
    "current_query",
    "regclass",
    "regcollation",
    "regconfig",
    "regdictionary",
    "regnamespace",
    "regoper",
    "regoperator",
    "regproc",
    "regprocedure",
    "regrole",
    "regtype",
    "statement_timestamp",
];

/// Why a text does not keep a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    /// See [`may_qualify`].
    #[error("it is not one plain read of a table, of up to 16 kB and with built-in functions only")]
    NoPlainRead,
    /// One plan for all values may be much worse than a value's own.
    #[error("it has a parameter that is neither compared with a column by = or IN, nor a LIMIT")]
    Parameters,
    /// The server turns such a literal into a constant when it parses the text.
    #[error("a string may stand for the present time, as 'now' does")]
    TimeLiteral,
    /// The node does not read such strings as the server does.
    #[error("it has an escape, a line break in a string, or bytes that are not UTF-8")]
    UnreadString,
    /// The answer may show the named statement, or depend on when it was parsed.
    #[error("it asks about the server or its catalog")]
    AsksServer,
    /// Nothing proves that the read has no effect.
    #[error("the database's stored code has not been read")]
    UnreadCatalog,
    /// See [`Catalog::may_freeze_settings`].
    #[error("an IMMUTABLE function of the database reads a setting")]
    FrozenSettings,
    /// See [`Catalog::may_plan_with_code`].
    #[error("it may reach a row security policy, an SQL function or an IMMUTABLE function")]
    PlannedCode,
    /// The meaning of such a name may change without an end of the plan.
    #[error(
        "it has a function, cast, collation or field that is not known to be safe in a kept plan"
    )]
    NotListed,
    /// The text of a view fails the same tests as a read's own.
    #[error(
        "one of its views has a function, cast or string that is not known to be safe in a kept plan"
    )]
    View,
    /// A new table could hide one that the plan uses, and the server would keep that plan.
    #[error("the search_path has more than one existing schema")]
    SearchPath,
    /// The server keeps a plan when its user stops to bypass the policies.
    #[error("one of its tables has row security")]
    RowSecurity,
    /// The plans of partitions are large, and those of other relations do not show their conditions.
    #[error(
        "it reads a partitioned, inherited, foreign, temporary or system table, or a materialized view"
    )]
    SpecialTable,
    /// The server turns a label into a constant, and keeps that when the label is renamed.
    #[error("it has a string, and one of its tables has a column of an enum or a similar type")]
    Label,
    /// The server's plan has a step that is not listed, or a table that the text does not name.
    #[error("its plan has a step that is not known to be safe, such as a function scan")]
    UnknownStep,
    /// One value may need another plan than the rest.
    #[error("its values do not select rows by unique keys, so one plan may not suit them all")]
    NoUniqueKey,
    /// The plan would take too much of the server's memory.
    #[error("its plan would take over 1 MB, or it reads more than 32 tables and views")]
    TooLarge,
    /// The server sends such a notice only when it parses the text.
    #[error("the server sends a notice about its text")]
    Notice,
    /// The client's own text has run instead.
    #[error("it has failed as a prepared statement")]
    Failed,
}

/// Whether a text is a lone read that is not too long. Cheap enough for every statement.
#[inline]
pub fn may_qualify(sql: &[u8], facts: &StatementFacts) -> bool {
    is_lone_read(facts) && sql.len() <= MAX_TEXT
}

impl Obstacle {
    /// The first reason against a plan for `sql` in a database with this `catalog`.
    pub fn find(sql: &[u8], facts: &StatementFacts, catalog: Option<&Catalog>) -> Option<Self> {
        if !may_qualify(sql, facts) {
            return Some(Self::NoPlainRead);
        }
        Self::in_text(sql).or_else(|| match catalog.filter(|catalog| catalog.is_read()) {
            None => Some(Self::UnreadCatalog),
            Some(catalog) if catalog.may_freeze_settings() => Some(Self::FrozenSettings),
            Some(catalog) => {
                (catalog.may_plan_with_code(&facts.names)).then_some(Self::PlannedCode)
            }
        })
    }

    pub(super) fn in_text(sql: &[u8]) -> Option<Self> {
        let Some(sql) = str::from_utf8(sql).ok().filter(|sql| !sql.contains('\\')) else {
            return Some(Self::UnreadString);
        };
        let mut before = None;
        let mut has_parameters = false;
        let tokens: Vec<_> = lexemes(Dialect::Pgsql, sql).collect();
        for lexeme in &tokens {
            let text = sql
                .get(lexeme.span.clone())
                .unwrap_or(sql)
                .to_ascii_lowercase();
            let is_query = ["select", "with", "table", "("].contains(&&*text);
            let names_moment = |moment: &&str| text.contains(*moment);
            // A string goes on after a line break, and `U&` brings its own escapes.
            let is_disguised = text.starts_with("u&") || text.contains(['\n', '\r']);
            has_parameters |= lexeme.kind == LexemeKind::Symbol(b'$');
            match lexeme.kind {
                _ if before.is_none() && !is_query => return Some(Self::NoPlainRead),
                LexemeKind::String | LexemeKind::Quoted if is_disguised => {
                    return Some(Self::UnreadString);
                }
                LexemeKind::String if before == Some(LexemeKind::String) => {
                    return Some(Self::UnreadString);
                }
                LexemeKind::String if TIME_LITERALS.iter().any(names_moment) => {
                    return Some(Self::TimeLiteral);
                }
                LexemeKind::Word | LexemeKind::Quoted if asks_server(text.trim_matches('"')) => {
                    return Some(Self::AsksServer);
                }
                kind => before = Some(kind),
            }
        }
        if has_parameters && !has_only_keys(sql) {
            return Some(Self::Parameters);
        }
        (!uses_only_listed(sql, &tokens)).then_some(Self::NotListed)
    }
}

pub(super) fn has_string(sql: &str) -> bool {
    lexemes(Dialect::Pgsql, sql).any(|token| token.kind == LexemeKind::String)
}

fn asks_server(word: &str) -> bool {
    word.starts_with("pg_") && word != "pg_catalog" || VOLATILE_WORDS.contains(&word)
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_pgsql};

    use super::Obstacle::*;
    use super::*;

    #[test]
    fn what_keeps_a_text_from_reusing_its_plan() {
        let long = format!("SELECT '{}' FROM t", "x".repeat(MAX_TEXT));
        for (sql, expected) in [
            // These pass all tests of the text.
            ("SELECT known, now() FROM t WHERE a = 'b';", UnreadCatalog),
            ("/* a */ (TABLE \"t\")", UnreadCatalog),
            (
                "WITH a AS (TABLE t)\nSELECT pg_catalog.count(*) FROM a",
                UnreadCatalog,
            ),
            ("SELECT * FROM t WHERE a = $1", UnreadCatalog),
            ("SELECT 1", NoPlainRead),
            ("TABLE t; TABLE t", NoPlainRead),
            ("SELECT * FROM t FOR UPDATE", NoPlainRead),
            ("SELECT * INTO u FROM t", NoPlainRead),
            ("SELECT mine(a) FROM t", NoPlainRead),
            ("SELECT nextval('s') FROM t", NoPlainRead),
            ("WITH a AS (DELETE FROM t RETURNING *) TABLE a", NoPlainRead),
            ("EXPLAIN SELECT * FROM t", NoPlainRead),
            ("COPY (SELECT * FROM t) TO STDOUT", NoPlainRead),
            ("FETCH 1 FROM c", NoPlainRead),
            (&long, NoPlainRead),
            ("SELECT * FROM t WHERE a > $1", Parameters),
            ("SELECT * FROM t WHERE a = 'sad'::mood", NotListed),
            ("SELECT * FROM t WHERE a < 'NOW()'", TimeLiteral),
            ("SELECT * FROM t WHERE a <@ $$[today,)$$", TimeLiteral),
            ("SELECT * FROM t WHERE a < E'n\\157w'", UnreadString),
            ("SELECT * FROM t WHERE a < 'no'\n'w'", UnreadString),
            (
                "SELECT * FROM t WHERE a < U&'n!006fw' UESCAPE '!'",
                UnreadString,
            ),
            ("SELECT * FROM \"pg_cursors\"", AsksServer),
            ("SELECT 'a'::REGROLE FROM t", AsksServer),
            ("SELECT statement_timestamp() = now() FROM t", AsksServer),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            let found = Obstacle::find(sql.as_bytes(), &facts, None);
            assert_eq!(found, Some(expected), "{sql}");
        }
    }
}
