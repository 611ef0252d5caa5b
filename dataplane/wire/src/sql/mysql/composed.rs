//! Judges the strings from which dynamic SQL may be composed.
//!
//! MySQL lists no locks, temporary tables or changed settings to an ordinary account. So dynamic SQL
//! pins its session if one of its strings has a word that can begin such state.

use data_encoding::HEXLOWER_PERMISSIVE;

use super::files::unescape;
use super::functions;
use super::lexer::Lexer;
use crate::sql::ScanOptions;
use crate::sql::code::lower;
use crate::sql::token::Token;

/// The longest text that is read. A longer one counts as [`TextRisk::State`].
const MAX_TEXT: usize = 1 << 20;

/// The words that count wherever they stand.
const STATE_WORDS: [&str; 10] = [
    "atomic",
    "connection_id",
    "currval",
    "get_lock",
    "lastval",
    "nextval",
    "service_get_read_locks",
    "service_get_write_locks",
    "setval",
    "temporary",
];

/// The words that count as the first of a statement.
const STATE_VERBS: [&str; 8] = [
    "backup", "call", "execute", "flush", "handler", "prepare", "use", "xa",
];

/// The words after SET in the statements that have no `=`.
const SET_FORMS: [&str; 8] = [
    "character",
    "charset",
    "local",
    "names",
    "resource",
    "role",
    "session",
    "transaction",
];

/// The words after which a name before a parenthesis is a table or an index.
const BEFORE_RELATION: [&str; 9] = [
    "exists",
    "index",
    "insert",
    "into",
    "key",
    "references",
    "table",
    "view",
    "with",
];

/// The worst that a string can do as a part of a statement, apart from setting user variables.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum TextRisk {
    /// The string has no such word.
    #[default]
    None,
    /// The string may call a stored function.
    Call,
    /// The string may begin a lock, a temporary table, a setting or the like.
    State,
}

impl TextRisk {
    /// The risk of all strings in the text `sql`.
    #[must_use]
    pub fn of_strings(sql: &[u8], options: &ScanOptions) -> Self {
        if sql.len() > MAX_TEXT {
            return Self::State;
        }
        let risks = strings(sql, options).into_iter().map(|text| text.risk());
        risks.max().unwrap_or_default()
    }

    /// The risk of one value.
    #[must_use]
    pub fn of_value(value: &[u8]) -> Self {
        if value.len() > MAX_TEXT {
            return Self::State;
        }
        let text = Text {
            value: value.into(),
            is_appended: false,
        };
        text.risk()
    }
}

/// A string constant.
pub(super) struct Text {
    value: Vec<u8>,
    /// The string is joined to the end of another, so it begins no statement. This tells the SET of
    /// `CONCAT('UPDATE ', name, ' SET a = 1')` from a SET statement.
    is_appended: bool,
}

/// A word of a string. The string may begin or end between quotes, so quotes mean nothing here.
struct Word {
    /// In lower case, with any qualifier.
    name: Box<str>,
    has_parenthesis: bool,
}

impl Text {
    pub(super) fn risk(&self) -> TextRisk {
        let words = self.words();
        let has = |wanted: &[&str]| {
            (words.iter()).any(|word| word.name.split('.').any(|part| wanted.contains(&part)))
        };
        let is_block = self.value.contains(&b';') && has(&["end"]);
        let is_sequence = has(&["next", "previous"]) && has(&["value"]) && has(&["for"]);
        if has(&STATE_WORDS) || is_block || is_sequence || self.begins_state() {
            TextRisk::State
        } else if self.calls().is_empty() {
            TextRisk::None
        } else {
            TextRisk::Call
        }
    }

    fn begins_state(&self) -> bool {
        let mut lexer = Lexer::new(&self.value, true, false);
        let (Token::Word(_, verb), false) = (lexer.next(), self.is_appended) else {
            return false;
        };
        let second = match lexer.next() {
            Token::Word(_, word) => Some(lower(word)),
            _ => None,
        };
        // Search terms such as 'set of keys' are arguments too.
        let goes_on_with = |words: &[&str]| second.as_deref().is_none_or(|it| words.contains(&it));
        match &*lower(verb) {
            "set" => self.value.contains(&b'=') || goes_on_with(&SET_FORMS),
            "lock" => goes_on_with(&["instance", "table", "tables"]),
            verb => STATE_VERBS.contains(&verb),
        }
    }

    /// The stored functions that the string may call, as `name` or `schema.name`.
    pub(super) fn calls(&self) -> Vec<Box<str>> {
        let words = self.words();
        let earlier = std::iter::once("").chain(words.iter().map(|word| &*word.name));
        let is_call = |(word, before): &(&Word, &str)| {
            word.has_parenthesis
                && !BEFORE_RELATION.contains(before)
                && !functions::is_known(word.name.as_bytes())
        };
        let calls = words.iter().zip(earlier).filter(is_call);
        calls.map(|(word, _)| word.name.clone()).collect()
    }

    /// The names before a dot, which include all schemas that the string names.
    pub(super) fn qualifiers(&self) -> impl Iterator<Item = Box<str>> {
        let qualifier = |word: Word| {
            let (qualifier, _) = word.name.split_once('.')?;
            (!qualifier.is_empty()).then(|| qualifier.into())
        };
        self.words().into_iter().filter_map(qualifier)
    }

    fn words(&self) -> Vec<Word> {
        let is_letter =
            |byte: &u8| !byte.is_ascii() || byte.is_ascii_alphanumeric() || b"_$.`".contains(byte);
        let mut words = Vec::<Word>::new();
        for run in (self.value).chunk_by(|left, right| is_letter(left) == is_letter(right)) {
            if run.iter().all(is_letter) {
                words.push(Word {
                    name: lower(run).replace('`', "").into(),
                    has_parenthesis: false,
                });
            } else if let Some(word) = words.last_mut() {
                word.has_parenthesis = run.trim_ascii_start().starts_with(b"(");
            }
        }
        words.retain(|word| !word.name.is_empty());
        words
    }
}

/// The string constants of `sql`, including those in hexadecimal.
pub(super) fn strings(sql: &[u8], options: &ScanOptions) -> Vec<Text> {
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut texts = Vec::new();
    // For each open parenthesis, the commas until an argument is appended; `None` if none is.
    let mut commas_left: Vec<Option<u8>> = Vec::new();
    let mut previous = Token::End;
    loop {
        let token = lexer.next();
        let follows = |name: &[u8]| matches!(previous, Token::Word(_, word) if word.eq_ignore_ascii_case(name));
        let decoded = |digits| HEXLOWER_PERMISSIVE.decode(digits).ok();
        let mut value = None;
        match token {
            Token::End => return texts,
            Token::Symbol(b'(') if follows(b"concat") => commas_left.push(Some(1)),
            Token::Symbol(b'(') if follows(b"concat_ws") => commas_left.push(Some(2)),
            // A choice or a replacement within an appended argument is appended too.
            Token::Symbol(b'(') => {
                let outer = commas_left.last().copied().flatten();
                commas_left.push(outer.filter(|left| *left == 0));
            }
            Token::Symbol(b')') => drop(commas_left.pop()),
            Token::Symbol(b',') => {
                if let Some(Some(left)) = commas_left.last_mut() {
                    *left = left.saturating_sub(1);
                }
            }
            Token::String(digits) if follows(b"x") => value = decoded(digits),
            Token::String(inner) => {
                value = Some(unescape(inner, inner, sql[lexer.span().start], options));
            }
            Token::Number([b'0', b'x', digits @ ..]) => value = decoded(digits),
            _ => {}
        }
        let is_appended = commas_left.last() == Some(&Some(0)) || previous == Token::Symbol(b'|');
        texts.extend(value.map(|value| Text { value, is_appended }));
        previous = token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risk(sql: &str) -> TextRisk {
        TextRisk::of_strings(sql.as_bytes(), &ScanOptions::MYSQL)
    }

    #[test]
    fn a_word_that_can_begin_state_counts() {
        for sql in [
            r"CONCAT('CREATE\nTEMPORARY TABLE ', name)",
            "CONCAT('SELECT ', '`get_lock`(', name, ', 0)')",
            "CONCAT('SET ', name, ' = 1')",
            "CONCAT_WS(' ', 'SET', name)",
            "IF(a, 'SELECT 1', '/* zone */ set time_zone = 0')",
            "CALL run('LOCK TABLES t READ')",
            "CALL run(1, 'CALL p')",
            "'SELECT NEXT VALUE FOR s'",
            "'IF 1 THEN SET a = 1; END IF'",
            "_utf8mb4 x'786120737461727420276127'",
        ] {
            assert_eq!(risk(sql), TextRisk::State, "{sql}");
        }
    }

    #[test]
    fn queries_writes_and_search_terms_do_not() {
        for sql in [
            "CONCAT('UPDATE ', name, ' SET a = 1')",
            "CONCAT('UPDATE t', IF(a, ' SET a = 1', ' SET b = 1'))",
            "'UPDATE t' || ' SET a = 1'",
            "'INSERT INTO shop.t (a) SELECT COUNT(*) FROM u WHERE b IN (1) LOCK IN SHARE MODE'",
            "CALL search('set of keys', 'lock washer', temporary)",
        ] {
            assert_eq!(risk(sql), TextRisk::None, "{sql}");
        }
    }

    #[test]
    fn calls_and_schemas_are_found() {
        let sql = b"'SELECT `Lib`.f (1), g(), abs(1) FROM other.t'";
        let text = strings(sql, &ScanOptions::MYSQL).remove(0);
        assert_eq!(text.risk(), TextRisk::Call);
        assert_eq!(text.calls(), ["lib.f".into(), "g".into()]);
        assert!(text.qualifiers().eq(["lib".into(), "other".into()]));
    }
}
