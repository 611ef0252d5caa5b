//! The reasons against a kept plan, and the tests of a text. Sessions and `EXPLAIN RULES` both ask here.

use quorumsql_wire::sql::{Dialect, LexemeKind, StatementClass, StatementFacts, lexemes};

use super::built_in::uses_only_listed;
use super::outline::Outline;
use super::tokens::Tokens;
use super::write::{self, WriteKind};
use crate::backend::pgsql::prepared::TIME_LITERALS;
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
    #[error(
        "it is not one plain read or write of a table, of up to 16 kB and with built-in functions only"
    )]
    NotPlain,
    /// A literal that became a parameter could be stored as another value, and logs would lack it.
    #[error("it is a write without parameters")]
    LiteralWrite,
    /// See `write`.
    #[error(
        "it is no INSERT of one row, and no UPDATE or DELETE of one table by = or IN, or a value has a condition"
    )]
    ComplexWrite,
    /// Their effects would be committed before a write without a row is verified.
    #[error("it writes to a view, or to a table with a rule or a statement-level trigger")]
    StatementTrigger,
    /// The server refuses a value of the original before it takes the number, and one of a kept plan
    /// afterwards. Later rows would then get other ids.
    #[error("a column's default may take a number from a sequence")]
    Sequence,
    /// Such an execution costs a second round trip.
    #[error("it has lately found no row to write")]
    NoRow,
    /// See [`Template::has_failing_cast`](super::Template::has_failing_cast).
    #[error("it casts a parameter to a type that may not take its value")]
    FailingCast,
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
        "it uses a partitioned, inherited, foreign, temporary or system table, or a materialized view"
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

/// Whether a text is one read or write of a table, has no other effect, and is not too long. Cheap
/// enough for every statement.
#[inline]
pub fn may_qualify(sql: &[u8], facts: &StatementFacts) -> bool {
    let uses_table = match facts.class {
        StatementClass::Read => facts.names_table && !facts.writes,
        StatementClass::LockingRead => facts.names_table,
        StatementClass::Write => true,
        _ => false,
    };
    let is_plain = facts.effects.is_empty() && facts.statements == 1 && !facts.is_uncertain;
    uses_table && is_plain && sql.len() <= MAX_TEXT
}

impl Obstacle {
    /// The first reason against a plan for `sql` in a database with this `catalog`.
    pub fn find(sql: &[u8], facts: &StatementFacts, catalog: Option<&Catalog>) -> Option<Self> {
        let has_write_verb = || ["INSERT", "UPDATE", "DELETE"].contains(&&*facts.verb());
        if !may_qualify(sql, facts) || facts.class == StatementClass::Write && !has_write_verb() {
            return Some(Self::NotPlain);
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
        let tokens = Tokens::of(sql);
        let is_write = WriteKind::of(&tokens).is_some();
        for lexeme in &tokens.all {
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
                _ if before.is_none() && !is_query && !is_write => return Some(Self::NotPlain),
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
        let lacks_outline = has_parameters && Outline::of(sql).is_none();
        // The columns behind a write's table would look like the arguments of a function.
        let start = match write::target(&tokens).filter(|_| is_write) {
            Some(_) if !has_parameters => return Some(Self::LiteralWrite),
            Some(_) if lacks_outline => return Some(Self::ComplexWrite),
            Some((_, last)) => last + 1,
            None if lacks_outline => return Some(Self::Parameters),
            None => 0,
        };
        (!uses_only_listed(sql, &tokens.all[start..])).then_some(Self::NotListed)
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
            ("SELECT * FROM t FOR UPDATE", UnreadCatalog),
            (
                "INSERT INTO s.t (a, b) VALUES ($1, now()) ON CONFLICT (a) DO NOTHING",
                UnreadCatalog,
            ),
            ("UPDATE t SET a = $1 WHERE id = $2", UnreadCatalog),
            ("UPDATE t SET a = 1 WHERE id = 2", LiteralWrite),
            ("INSERT INTO t VALUES ($1), ($2)", ComplexWrite),
            ("INSERT INTO t VALUES ($1, 'now')", TimeLiteral),
            ("SELECT 1", NotPlain),
            ("TABLE t; TABLE t", NotPlain),
            ("SELECT * INTO u FROM t", NotPlain),
            ("SELECT mine(a) FROM t", NotPlain),
            ("SELECT nextval('s') FROM t", NotPlain),
            ("WITH a AS (DELETE FROM t RETURNING *) TABLE a", NotPlain),
            ("EXPLAIN SELECT * FROM t", NotPlain),
            ("COPY (SELECT * FROM t) TO STDOUT", NotPlain),
            ("FETCH 1 FROM c", NotPlain),
            (&long, NotPlain),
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
