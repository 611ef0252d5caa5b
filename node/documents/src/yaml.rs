//! Reads and writes documents as YAML, and as JSON, which is a subset of YAML.
//!
//! Anchors, aliases, tags and empty values are refused. An unquoted password that begins with `&`,
//! `*`, `!` or `#` looks like one of these, and would leave the account without a password.

use std::borrow::Cow;
use std::cell::Cell;
use std::iter;

use quorumsql_host::escape::one_line;
use quorumsql_host::user_file::{FOREIGN, NOT_UTF8, line_at};
use saphyr_parser::{BufferedInput, Event, Parser, ScalarStyle};

use super::limits::{Budget, Excess};
use super::tree::{MAX_DEPTH, Tree, check_unique};
use super::{Document, DocumentError, Lines};

/// The most punctuation marks that the parser may read without yielding a value. The parser buffers
/// a whole `[…]` or `{…}` for as long as that could turn out to be a key.
const MAX_LOOK_AHEAD: usize = 1_000_000;

/// Reads a document in YAML or JSON.
pub fn parse(text: &str) -> Result<Document, DocumentError> {
    parse_with_lines(text).map(|(document, _)| document)
}

/// Reads a document, and records line numbers for the errors of a plan.
pub fn parse_with_lines(text: &str) -> Result<(Document, Lines), DocumentError> {
    read(text, false)
}

/// Refuses bytes that were not UTF-8 in a user's file, except in comments.
pub fn check_encoding(text: &str) -> Result<(), DocumentError> {
    if text.contains(FOREIGN) {
        read(text, true)?;
    }
    Ok(())
}

fn read(text: &str, refuses_foreign: bool) -> Result<(Document, Lines), DocumentError> {
    let text = join_surrogates(text.trim_start_matches('\u{feff}'));
    let look_ahead = Cell::new(0);
    let input = with_document_start(&text).take_while(|sign| {
        look_ahead.set(look_ahead.get() + usize::from(sign.is_ascii_punctuation()));
        look_ahead.get() <= MAX_LOOK_AHEAD
    });
    let mut reader = YamlReader {
        parser: Parser::new_from_iter(input),
        look_ahead: &look_ahead,
        refuses_foreign,
        line: 1,
        lines: Lines::default(),
        budget: Budget::default(),
    };
    let sections = match reader.tree(0)? {
        Some(Tree::Group(sections)) => sections,
        other => {
            let empty = if other.is_none() { "it is empty; " } else { "" };
            return Err(DocumentError::syntax(
                1,
                format!(
                    "the document: {empty}expected sections such as mysql_servers and mysql_variables"
                ),
            ));
        }
    };
    if reader.tree(0)?.is_some() {
        return Err(reader.error("a file holds one document"));
    }
    let lines = reader.lines;
    let document = Document::from_sections(sections).map_err(|error| lines.locate(error))?;
    Ok((document, lines))
}

/// Joins surrogate pairs. JSON escapes a character beyond U+FFFF as two halves (`\ud83d\ude00`),
/// which YAML refuses.
fn join_surrogates(text: &str) -> Cow<'_, str> {
    let may_have_halves = text.contains("\\ud") || text.contains("\\uD");
    if !may_have_halves || serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
        return Cow::Borrowed(text);
    }
    let half = |text: &str, at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let mut joined = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        let halves = half(rest, at).zip(half(rest, at + 6));
        let whole = halves.and_then(|(high, low)| char::decode_utf16([high, low]).next()?.ok());
        if let Some(whole) = whole.filter(|whole| whole.len_utf16() == 2) {
            joined.push_str(&rest[..at]);
            joined.push(whole);
            rest = &rest[at + 12..];
        } else {
            // In valid JSON, an ASCII character follows a backslash.
            joined.push_str(&rest[..at + 2]);
            rest = &rest[at + 2..];
        }
    }
    Cow::Owned(joined + rest)
}

/// Puts `--- ` before the `{` of a JSON document. No key can follow that marker, so the parser does
/// not look ahead to the end of the file.
fn with_document_start(text: &str) -> impl Iterator<Item = char> {
    let is_preamble =
        |line: &&str| matches!(line.trim(), "" | "---") || line.trim().starts_with('#');
    let preamble = text.split_inclusive('\n').take_while(is_preamble);
    let start = preamble.map(str::len).sum();
    let (lines, marker, rest) = if text[start..].trim_start().starts_with('{') {
        (line_at(text, start) - 1, "--- ", &text[start..])
    } else {
        (0, "", text)
    };
    iter::repeat_n('\n', lines)
        .chain(marker.chars())
        .chain(rest.chars())
}

struct YamlReader<'a, I: Iterator<Item = char>> {
    parser: Parser<'a, BufferedInput<I>>,
    /// Punctuation marks read since the last event. The input ends when there are too many.
    look_ahead: &'a Cell<usize>,
    refuses_foreign: bool,
    line: usize,
    lines: Lines,
    budget: Budget,
}

impl<'a, I: Iterator<Item = char>> YamlReader<'a, I> {
    /// The next value; `None` at the end of the list, group or file.
    fn tree(&mut self, depth: usize) -> Result<Option<Tree>, DocumentError> {
        if depth > MAX_DEPTH {
            return Err(self.error("nested too deeply"));
        }
        while let Some(event) = self.next_event()? {
            if depth == 2 && matches!(event, Event::MappingStart(..)) {
                self.lines.note_row(self.line);
            }
            return Ok(Some(match event {
                Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
                Event::StreamEnd | Event::SequenceEnd | Event::MappingEnd => break,
                // The text is copied, because the parser reserves over 100 bytes even for one letter.
                Event::Scalar(text, style, 0, None) => self.scalar(String::from(&*text), style)?,
                Event::SequenceStart(0, None) => self.list(depth + 1)?,
                Event::MappingStart(0, None) => self.group(depth + 1)?,
                _ => return Err(self.error("anchors, aliases and tags are not supported; quote a value that begins with &, * or !")),
            }));
        }
        Ok(None)
    }

    fn next_event(&mut self) -> Result<Option<Event<'a>>, DocumentError> {
        let next = self.parser.next().transpose();
        if self.look_ahead.replace(0) > MAX_LOOK_AHEAD {
            return Err(self.error(&format!(
                "the next row, value or comment has more than {MAX_LOOK_AHEAD} punctuation marks; \
                 begin a long […] on the line of its name"
            )));
        }
        let next =
            next.map_err(|error| DocumentError::syntax(error.marker().line(), error.info()))?;
        Ok(next.map(|(event, span)| {
            self.line = span.start.line();
            event
        }))
    }

    fn scalar(&self, text: String, style: ScalarStyle) -> Result<Tree, DocumentError> {
        match (style, text.as_str()) {
            (ScalarStyle::Plain, "") => {
                Err(self.error("a value is missing; write null, \"\" or [] if that is meant"))
            }
            (ScalarStyle::Plain, "null" | "Null" | "NULL" | "~") => Ok(Tree::Null),
            _ if self.refuses_foreign && text.contains(FOREIGN) => Err(self.error(NOT_UTF8)),
            _ => Ok(Tree::Text(text)),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Tree, DocumentError> {
        let mut items = Vec::new();
        while let Some(item) = self.tree(depth)? {
            self.budget
                .add_rows(1)
                .map_err(|excess| self.exceeds(&excess))?;
            if depth == 2 && !matches!(item, Tree::Group(_)) {
                self.lines.note_row(self.line);
            }
            items.push(item);
        }
        Ok(Tree::List(items))
    }

    fn group(&mut self, depth: usize) -> Result<Tree, DocumentError> {
        let line = self.line;
        let mut members = Vec::new();
        while let Some(key) = self.tree(depth)? {
            let Tree::Text(name) = key else {
                return Err(self.error("expected name: value"));
            };
            self.budget
                .add_value(members.len())
                .map_err(|excess| self.exceeds(&excess))?;
            self.lines.note_name(depth - 1, &name, self.line);
            let value = self.tree(depth)?;
            members.push((
                name,
                value.ok_or_else(|| self.error("expected name: value"))?,
            ));
        }
        check_unique(&members, line)?;
        members.shrink_to_fit();
        Ok(Tree::Group(members))
    }

    fn exceeds(&self, excess: &Excess) -> DocumentError {
        self.error(&excess.to_string())
    }

    fn error(&self, problem: &str) -> DocumentError {
        DocumentError::syntax(self.line, problem)
    }
}

/// Writes a document as YAML, with one line for each row and variable, so that a line diff shows
/// the changes.
pub fn write(document: &Document) -> String {
    let sections = document.sections();
    if sections.is_empty() {
        return "{}\n".into();
    }
    let mut text = String::new();
    for (name, tree) in sections {
        text += &format!("{name}:");
        match tree {
            Tree::Group(members) => {
                text.extend(members.iter().map(|member| format!("\n  {}", pair(member))))
            }
            Tree::List(rows) if !rows.is_empty() => {
                text.extend(rows.iter().map(|row| format!("\n  - {}", inline(row))))
            }
            other => text += &format!(" {}", inline(&other)),
        }
        text.push('\n');
    }
    text
}

/// Writes a document as JSON.
pub fn write_json(document: &Document) -> String {
    let text = serde_json::to_string_pretty(&Tree::Group(document.sections()));
    let text = text.expect("all keys are texts");
    text.lines()
        .map(|line| format!("{}\n", printable(line)))
        .collect()
}

fn pair((name, tree): &(String, Tree)) -> String {
    format!("{name}: {}", inline(tree))
}

fn inline(tree: &Tree) -> String {
    match tree {
        Tree::Group(members) => format!(
            "{{{}}}",
            members.iter().map(pair).collect::<Vec<_>>().join(", ")
        ),
        other => printable(&serde_json::to_string(other).expect("all keys are texts")),
    }
}

/// Escapes the characters that JSON leaves unescaped and YAML forbids. One of them, DEL, occurs in the
/// salts of `caching_sha2` hashes.
fn printable(json: &str) -> String {
    one_line(json)
        .replace('\u{fffe}', "\\ufffe")
        .replace('\u{ffff}', "\\uffff")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_spelling() {
        let text = "mysql_variables: {have_ssl: no}\nscheduler: []\nmysql_users:\n- username: 1e3\n  password: 007\n  active: 1\n  comment: ~";
        let expected = "mysql_variables:\n  have_ssl: \"no\"\nmysql_users:\n  \
                        - {username: \"1e3\", password: \"007\", active: 1, comment: null}\nscheduler: []\n";
        assert_eq!(write(&parse(text).unwrap()), expected);
    }

    #[test]
    fn a_short_value_takes_little_memory() {
        let document = parse("mysql_users: [{username: a}]").unwrap();
        let value = document.tables["mysql_users"][0]["username"].as_ref();
        assert!(value.unwrap().capacity() <= 8);
    }

    #[test]
    fn any_text_survives_writing_and_reading() {
        let survives = |text: &String| {
            let row = [("password".to_owned(), Some(text.clone()))].into();
            let document = Document {
                tables: [("mysql_users".into(), vec![row])].into(),
                ..Document::default()
            };
            assert_eq!(parse(&write(&document)).unwrap(), document);
            assert_eq!(parse(&write_json(&document)).unwrap(), document);
        };
        survives(&"\u{7f}\u{9f}\u{feff}\u{fffe}\u{ffff}".to_owned());
        bolero::check!().with_type::<String>().for_each(survives);
    }

    #[test]
    fn letter_case_and_foreign_comments_make_no_difference() {
        let clean = "pgsql_variables:\n  ssl_p2s_mode: verify_ca\n  have_ssl: true\nmysql_query_rules:\n- {rule_id: 1, flagIN: 2}\n";
        let saved = clean.to_ascii_uppercase().replace('\n', " # B\u{fdd0}ro\n");
        check_encoding(&saved).unwrap();
        assert_eq!(parse(&saved).unwrap(), parse(clean).unwrap());
        let error =
            check_encoding("# \u{fdd0}\nmysql_users:\n- password: B\u{fdd0}ro").unwrap_err();
        assert_eq!(error.to_string(), format!("line 3: {NOT_UTF8}"));
    }

    #[test]
    fn json_may_escape_any_character() {
        let document = parse(r#"{"a": [{"b": "\u00fc\uD83D\ude00\\ud83d\\ude00"}]}"#).unwrap();
        assert_eq!(
            document.tables["a"][0]["b"].as_deref(),
            Some(r"ü😀\ud83d\ude00")
        );
    }

    #[test]
    fn a_json_document_may_be_longer_than_the_look_ahead() {
        let row = format!(r#"{{"comment": "{}"}}"#, ",".repeat(MAX_LOOK_AHEAD / 2));
        let document = parse(&format!("# rows\n{{\"a\": [{row}, {row}, {row}]}}")).unwrap();
        assert_eq!(document.tables["a"].len(), 3);
        let cut = format!("a: []\n#{}\nb: []", ",".repeat(2 * MAX_LOOK_AHEAD));
        assert!(parse(&cut).unwrap_err().to_string().contains("punctuation"));
    }

    #[test]
    fn mistakes_are_named_without_the_value() {
        for (text, expected) in [
            (
                "# nothing\n",
                "the document: it is empty; expected sections",
            ),
            ("[]", "the document: expected sections"),
            (
                "# JSON\n---\n{\"a\": [\n{}, 7]}",
                "line 4: a, row 2: expected names with values",
            ),
            ("mysql_users:", "a value is missing"),
            ("mysql_users:\n- password: #hunter2", "a value is missing"),
            (
                "mysql_users:\n- {password:hunter2}",
                "line 2: a value is missing",
            ),
            (
                "mysql_users:\n- password: !hunter2",
                "anchors, aliases and tags",
            ),
            (
                "mysql_users:\n- password: &hunter2",
                "anchors, aliases and tags",
            ),
            ("mysql_users:\n- password: *hunter2", "line 2: "),
            (
                "mysql_users:\n- {password: hunter2, password: b}",
                "line 2: password is given twice",
            ),
            (
                "mysql_users:\n- attributes: {a: hunter2}",
                "line 2: mysql_users, row 1, attributes: expected a single value",
            ),
            (
                "mysql_users: hunter2",
                "mysql_users: expected a list of rows",
            ),
            ("a: []\n---\nb: []", "a file holds one document"),
            ("a: [[[[[[[[[[]]]]]]]]]]", "nested too deeply"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{text}: {error}"
            );
        }
    }
}
