//! Looks at the places of the computed parts in a text that is run.

use super::Findings;
use super::text::{ANY_NAME, ANY_VALUE, FOREIGN, MARKS};
use crate::sql::code::{Cursor, Word};
use crate::sql::keyword::is_among;
use crate::sql::pgsql::lexer::Lexer;

/// The words before a name that a list of columns or parameters may follow.
const BEFORE_LIST: &str =
    "analyze as copy exists function into of only procedure references table view with";

pub(super) fn judge(text: &str, findings: &mut Findings) {
    let mut lexer = Lexer::new(text.as_bytes(), false);
    let words = Word::all(text.as_bytes(), || lexer.next_with_span());
    let mut clauses = Clauses::default();
    let mut protected = 0;
    for here in Cursor::all(&words) {
        clauses.follow(here);
        protected += protected_parts(here);
        findings.runs_foreign_code |= clauses.is_computed_code(here);
        findings.lists_statements |= clauses.may_list_statements(here);
    }
    findings.runs_foreign_code |= protected < text.matches(FOREIGN).count();
}

/// The number of quoted texts in the token `here` whose quotes work. Within other quotes, or in a
/// comment, they do not.
fn protected_parts(here: Cursor<'_>) -> usize {
    match here.string(0).filter(|_| here.text()[0] != b'$') {
        Some(inside) => String::from_utf8_lossy(inside).matches(ANY_VALUE).count(),
        None => here.word(0).matches(ANY_NAME).count(),
    }
}

/// What precedes a word in its statement.
#[derive(Default)]
struct Clauses {
    has_from: bool,
    has_join: bool,
    /// The last tokens are a name after a word of [`BEFORE_LIST`], or after the ON of an index.
    is_before_list: bool,
}

impl Clauses {
    fn follow(&mut self, here: Cursor<'_>) {
        if here.is(-1, b';') {
            *self = Self::default();
        }
        self.has_from |= here.word(0) == "from";
        self.has_join |= here.word(0) == "join";
        let begins_name =
            is_among(here.word(-1), BEFORE_LIST) || here.word(-1) == "on" && !self.has_join;
        let continues_name = self.is_before_list && (here.is(0, b'.') || here.is(-1, b'.'));
        self.is_before_list = begins_name && here.name(0).is_some() || continues_name;
    }

    /// Whether a computed name acts as code here: as a command, or as the name of a function.
    fn is_computed_code(&self, here: Cursor<'_>) -> bool {
        let is_called = here.is(1, b'(') && !self.is_before_list;
        here.name(0).is_some_and(|name| name.contains(MARKS)) && (here.is(-1, b';') || is_called)
    }

    fn may_list_statements(&self, here: Cursor<'_>) -> bool {
        const VIEW: &str = "pg_prepared_statements";
        let Some(name) = here.name(0).filter(|_| !here.is(1, b'.')) else {
            return false;
        };
        let start = name.split(MARKS).next().unwrap_or_default();
        let end = name.rsplit(MARKS).next().unwrap_or_default();
        let fits = name.contains(MARKS) && VIEW.starts_with(start) && VIEW.ends_with(end);
        let before = if here.is(-1, b'.') { -3 } else { -1 };
        let is_read = match here.word(before) {
            "from" => here.word(before - 1) != "delete",
            "table" => !is_among(here.word(before - 1), "alter create drop lock truncate"),
            "copy" | "join" | "only" | "using" => true,
            _ => self.has_from && (here.is(before, b',') || here.is(before, b'(')),
        };
        name == VIEW || fits && is_read
    }
}
