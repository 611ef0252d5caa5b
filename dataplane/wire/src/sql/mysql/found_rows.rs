//! Tells how a text changes `FOUND_ROWS()`, as observed on MariaDB and on MySQL 5.7 to 9.

use super::lexer::Lexer;
use crate::sql::ScanOptions;
use crate::sql::keyword::{Keyword, is_among};
use crate::sql::token::Token;

/// The words that may stand between a verb and its subject.
const MODIFIERS: &str = "extended full global ignore local low_priority quick session";
/// The subjects of SHOW that a server answers with a SELECT of its own.
const SELECTING_SHOWS: &str = "character charset collation columns count databases events fields \
    index indexes keys schemas status table tables triggers variables";
const OTHER_SHOWS: &str = "create errors grants processlist warnings";

/// The value of `FOUND_ROWS()` after a text has succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FoundRows {
    /// The value from before the text.
    #[default]
    Unchanged,
    /// The number of rows in the last result.
    Returned,
    /// The rows returned plus those that an offset has [skipped](skipped_rows).
    WithOffset,
    /// The rows of a UNION without LIMIT. MariaDB also counts those beyond `sql_select_limit`.
    Union,
    /// A new value that the response does not show.
    Unreported,
    /// DO, which sets the value only on MySQL.
    Do,
    /// UPDATE, which may set the value on MySQL.
    Update,
    /// The text runs statements that it does not show, as CALL does.
    Indirect,
    /// The value may or may not have changed.
    Unknown,
}

impl FoundRows {
    /// Whether the value no longer depends on earlier texts, on any server.
    pub(super) fn is_replaced(self) -> bool {
        matches!(
            self,
            Self::Returned | Self::WithOffset | Self::Union | Self::Unreported
        )
    }

    /// The value after one more statement in the same text.
    pub(super) fn then(self, next: Self) -> Self {
        match (self, next) {
            (_, Self::Returned | Self::Union) => next,
            _ if self.is_replaced() || next.is_replaced() => Self::Unreported,
            (Self::Indirect, _) | (_, Self::Indirect) => Self::Indirect,
            (Self::Unchanged, only) | (only, Self::Unchanged) => only,
            _ if self == next => next,
            _ => Self::Unknown,
        }
    }
}

/// The clauses of one statement that decide its [`FoundRows`].
#[derive(Debug, Default)]
pub(super) struct Clauses<'a> {
    verb: Option<Keyword>,
    /// The first word after the verb and its [`MODIFIERS`].
    subject: &'a [u8],
    /// A SELECT follows the verb, at any depth.
    has_select: bool,
    /// A SELECT follows the verb outside parentheses.
    has_outer_select: bool,
    /// A LIMIT, OFFSET or FETCH at any depth.
    has_limit: bool,
    has_outer_limit: bool,
    has_offset: bool,
    /// The query is a set operation, or stands in parentheses.
    is_union: bool,
    /// The query's count differs from the rows that it returns, or it returns none.
    hides_count: bool,
    /// A SET, ORDER BY or RETURNING has ended the tables of a write.
    is_past_tables: bool,
    /// A JOIN, a USING or a comma stands among these tables.
    has_several_tables: bool,
    is_after_offset: bool,
}

impl<'a> Clauses<'a> {
    /// Takes the statement's next token. `is_start` is true until the verb has been read.
    pub(super) fn on_token(&mut self, token: Token<'a>, depth: u32, is_start: bool) {
        let is_outer = depth == 0;
        let is_after_offset = std::mem::take(&mut self.is_after_offset);
        match token {
            Token::Word(verb, _) if is_start => {
                *self = Self {
                    verb: Some(verb),
                    is_union: !is_outer,
                    ..Self::default()
                };
            }
            Token::Word(keyword, text) => self.on_word(keyword, text, is_outer),
            // Without a value, `offset` is a name.
            Token::Number(_) | Token::Symbol(b'?') if is_after_offset => {
                self.has_limit = true;
                self.has_offset |= is_outer;
            }
            Token::Symbol(b',') if is_outer => {
                self.has_offset |= self.has_outer_limit;
                self.has_several_tables |= !self.is_past_tables;
            }
            _ => {}
        }
    }

    fn on_word(&mut self, keyword: Keyword, text: &'a [u8], is_outer: bool) {
        if self.subject.is_empty() && !is_among(text, MODIFIERS) {
            self.subject = text;
        }
        let is = |word: &str| text.eq_ignore_ascii_case(word.as_bytes());
        match keyword {
            Keyword::Select => {
                self.has_select = true;
                self.has_outer_select |= is_outer;
            }
            Keyword::Table => self.has_select |= self.inserts(),
            Keyword::Fetch => {
                self.has_limit = true;
                self.hides_count |= is_outer;
            }
            Keyword::SqlCalcFoundRows | Keyword::Into | Keyword::Procedure => {
                self.hides_count = true
            }
            Keyword::Unknown if is("limit") => {
                self.has_limit = true;
                self.has_outer_limit |= is_outer;
            }
            Keyword::Unknown if is("offset") => self.is_after_offset = true,
            Keyword::Set => self.is_past_tables = true,
            Keyword::Unknown if is_outer => {
                self.is_past_tables |= is("order") || is("returning");
                self.has_several_tables |= is("join") || is("straight_join") || is("using");
                self.is_union |= is("union") || is("except") || is("intersect");
                self.hides_count |= self.has_outer_limit && is("examined");
            }
            _ => {}
        }
    }

    pub(super) fn inserts(&self) -> bool {
        matches!(self.verb, Some(Keyword::Insert | Keyword::Replace))
    }

    /// Judges a statement that is not a block and defines no routine. `is_query` is true if its
    /// main clause is a query.
    pub(super) fn found_rows(&self, is_query: bool) -> FoundRows {
        let subject_is = |words| is_among(self.subject, words);
        match self.verb.unwrap_or(Keyword::Unknown) {
            Keyword::Select | Keyword::Table | Keyword::With if is_query => self.of_query(),
            Keyword::Call | Keyword::Execute => FoundRows::Indirect,
            Keyword::Show if subject_is(SELECTING_SHOWS) => FoundRows::Returned,
            Keyword::Show if subject_is(OTHER_SHOWS) => FoundRows::Unchanged,
            Keyword::Grant | Keyword::Revoke => FoundRows::Unchanged,
            _ if self.inserts() && self.has_outer_select => FoundRows::Unreported,
            _ if self.has_select => FoundRows::Unknown,
            Keyword::Do => FoundRows::Do,
            // A write to several tables runs as a SELECT.
            Keyword::Update | Keyword::Delete if self.has_several_tables => FoundRows::Unknown,
            Keyword::Delete if !subject_is("from") => FoundRows::Unknown,
            Keyword::Update => FoundRows::Update,
            Keyword::Explain
            | Keyword::Describe
            | Keyword::Desc
            | Keyword::Show
            | Keyword::Values
            | Keyword::With
            | Keyword::Help => FoundRows::Unknown,
            _ => FoundRows::Unchanged,
        }
    }

    /// Whether a statement that begins with DESCRIBE or EXPLAIN, and has no further verb, lists the
    /// columns of a table.
    pub(super) fn describes_table(&self) -> bool {
        !is_among(self.subject, "table values format")
    }

    fn of_query(&self) -> FoundRows {
        if self.hides_count || self.is_union && self.has_limit {
            FoundRows::Unreported
        } else if self.is_union {
            FoundRows::Union
        } else if self.has_offset {
            FoundRows::WithOffset
        } else {
            FoundRows::Returned
        }
    }
}

/// The offset of a query, as its text gives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offset {
    /// A literal number of rows.
    Rows(u64),
    /// The `?` with this index.
    Parameter(usize),
}

/// The offset of a query with [`FoundRows::WithOffset`].
#[must_use]
pub fn skipped_rows(sql: &[u8], options: &ScanOptions) -> Option<Offset> {
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let is = |token: Token<'_>, word: &[u8]| matches!(token, Token::Word(_, text) if text.eq_ignore_ascii_case(word));
    let mut depth = 0_u32;
    let mut parameters = 0_usize;
    let mut last = [Token::End; 2];
    let offset = loop {
        let token = lexer.next();
        parameters += usize::from(token == Token::Symbol(b'?'));
        match token {
            Token::End => return None,
            Token::Symbol(b'(') => depth += 1,
            Token::Symbol(b')') => depth = depth.saturating_sub(1),
            _ if depth > 0 => {}
            Token::Symbol(b',') if is(last[0], b"limit") => break last[1],
            Token::Number(_) | Token::Symbol(b'?') if is(last[1], b"offset") => break token,
            _ => {}
        }
        last = [last[1], token];
    };
    match offset {
        Token::Number(digits) => str::from_utf8(digits).ok()?.parse().ok().map(Offset::Rows),
        Token::Symbol(b'?') => Some(Offset::Parameter(parameters - 1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::{StatementFacts, scan_mysql};

    #[test]
    fn clauses_decide_what_is_counted() {
        use FoundRows::{
            Indirect, Returned, Unchanged, Union, Unknown, Unreported, Update, WithOffset,
        };
        for (sql, expected) in [
            ("SELECT a, offset FROM t ORDER BY a, b LIMIT 3", Returned),
            (
                "SELECT * FROM (SELECT 1 UNION SELECT 2 LIMIT 1, 1) t",
                Returned,
            ),
            ("SET STATEMENT a = 1, b = 2 FOR SELECT 1", Returned),
            ("SHOW FULL TABLES", Returned),
            ("DESC t", Returned),
            ("SELECT a FROM t LIMIT ?, 3", WithOffset),
            (
                "WITH x AS (SELECT 1) SELECT * FROM x LIMIT 3 OFFSET 5",
                WithOffset,
            ),
            ("SELECT 1 UNION SELECT 2", Union),
            ("SELECT 1 UNION SELECT 2 LIMIT 1", Unreported),
            ("(SELECT a FROM t LIMIT 4, 2)", Unreported),
            ("INSERT INTO t SELECT 1", Unreported),
            ("SELECT 1; SHOW WARNINGS", Unreported),
            ("INSERT INTO t VALUES (1), (2)", Unchanged),
            ("DELETE FROM t", Unchanged),
            ("CREATE PROCEDURE p() SELECT 1", Unchanged),
            ("BEGIN; UPDATE t SET a = 1, b = 2; COMMIT", Update),
            ("CALL p(); COMMIT", Indirect),
            ("UPDATE t, u SET a = 1", Unknown),
            ("DELETE t FROM t JOIN u", Unknown),
            ("EXPLAIN SELECT 1", Unknown),
        ] {
            let mut facts = StatementFacts::new();
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            assert_eq!(facts.found_rows, expected, "{sql}");
        }
    }

    #[test]
    fn the_offset_is_that_of_the_outer_query() {
        for (sql, expected) in [
            ("SELECT offset, 1 FROM t LIMIT 5, 3", Some(Offset::Rows(5))),
            (
                "SELECT (SELECT 1 LIMIT 2, 1) LIMIT 1 OFFSET 4294967296",
                Some(Offset::Rows(1 << 32)),
            ),
            ("SELECT ? LIMIT ?, ?", Some(Offset::Parameter(1))),
            (
                "SELECT ? LIMIT ? OFFSET ? FOR UPDATE",
                Some(Offset::Parameter(2)),
            ),
            ("SELECT 1 LIMIT 1 FOR UPDATE OF a, b", None),
        ] {
            let skipped = skipped_rows(sql.as_bytes(), &ScanOptions::MYSQL);
            assert_eq!(skipped, expected, "{sql}");
        }
    }
}
