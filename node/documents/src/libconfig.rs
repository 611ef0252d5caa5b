//! Parses and writes the syntax of ProxySQL's configuration file (libconfig's manual,
//! "Configuration File Grammar"). `@include` has been resolved earlier.

use quorumsql_host::user_file::{FOREIGN, NOT_UTF8};

use super::limits::Budget;
use super::tree::{MAX_DEPTH, Tree, check_unique};
use super::{Document, DocumentError, Lines};

/// Parses the file's top-level settings, and records their lines.
pub(crate) fn parse(text: &str) -> Result<(Vec<(String, Tree)>, Lines), DocumentError> {
    let mut reader = SettingsReader {
        rest: text,
        line: 1,
        lines: Lines::default(),
        budget: Budget::default(),
        open_comment: None,
    };
    let settings = reader.settings(None, 0);
    match reader.open_comment {
        Some(line) => Err(DocumentError::syntax(line, "the comment lacks its */")),
        None => Ok((settings?, reader.lines)),
    }
}

struct SettingsReader<'a> {
    rest: &'a str,
    line: usize,
    lines: Lines,
    budget: Budget,
    /// The line of a `/*` that is never closed.
    open_comment: Option<usize>,
}

impl<'a> SettingsReader<'a> {
    /// Reads settings up to the character `end`, or up to the end of the file.
    fn settings(
        &mut self,
        end: Option<char>,
        depth: usize,
    ) -> Result<Vec<(String, Tree)>, DocumentError> {
        let line = self.line;
        let mut members = Vec::new();
        while self.peek() != end {
            let name_line = self.line;
            let name = self.word();
            if name.is_empty() || !self.accept("=:") {
                return Err(self.error(if end.is_some() {
                    "expected name = value, or }"
                } else {
                    "expected name = value"
                }));
            }
            self.budget
                .add_value(members.len())
                .map_err(|excess| self.error(&excess.to_string()))?;
            self.lines.note_name(depth, name, name_line);
            members.push((name.to_owned(), self.value(depth + 1)?));
            self.accept(";,");
        }
        self.accept("}");
        check_unique(&members, line)?;
        Ok(members)
    }

    fn value(&mut self, depth: usize) -> Result<Tree, DocumentError> {
        if depth > MAX_DEPTH {
            Err(self.error("nested too deeply"))
        } else if self.accept("{") {
            self.settings(Some('}'), depth).map(Tree::Group)
        } else if self.accept("([") {
            let mut items = Vec::new();
            while !self.accept(")]") {
                self.budget
                    .add_rows(1)
                    .map_err(|excess| self.error(&excess.to_string()))?;
                if depth == 1 {
                    self.lines.note_row(self.line);
                }
                items.push(self.value(depth + 1)?);
                self.accept(",");
            }
            Ok(Tree::List(items))
        } else if self.peek() == Some('"') {
            self.text().map(Tree::Text)
        } else {
            bare_value(self.word())
                .ok_or_else(|| self.error("expected a value; texts need double quotes"))
        }
    }

    /// Reads a string. Adjacent strings are joined. An unknown escape keeps its backslash, which
    /// regular expressions such as `\d` rely on.
    fn text(&mut self) -> Result<String, DocumentError> {
        let mut bytes = Vec::new();
        while self.accept("\"") {
            let mut at = 0;
            loop {
                let hex = || u8::from_str_radix(self.rest.get(at + 2..at + 4)?, 16).ok();
                let (byte, length) = match self.rest.as_bytes()[at..] {
                    [] => return Err(self.error("the closing quote is missing")),
                    [b'"', ..] => break,
                    [b'\\', sign @ (b'\\' | b'"'), ..] => (sign, 2),
                    [b'\\', b'n', ..] => (b'\n', 2),
                    [b'\\', b'r', ..] => (b'\r', 2),
                    [b'\\', b't', ..] => (b'\t', 2),
                    [b'\\', b'f', ..] => (0x0c, 2),
                    [b'\\', b'x' | b'X', ..] => hex().map_or((b'\\', 1), |byte| (byte, 4)),
                    [byte, ..] => (byte, 1),
                };
                bytes.push(byte);
                at += length;
            }
            if self.take(at + 1).contains(FOREIGN) {
                return Err(self.error(NOT_UTF8));
            }
        }
        String::from_utf8(bytes).map_err(|_| self.error("the text is not UTF-8"))
    }

    fn word(&mut self) -> &'a str {
        self.take(
            self.rest
                .find(|sign: char| !sign.is_ascii_alphanumeric() && !"_-+.*".contains(sign))
                .unwrap_or(self.rest.len()),
        )
    }

    /// Consumes the next character if it is one of `signs`.
    fn accept(&mut self, signs: &str) -> bool {
        let found = self.peek().is_some_and(|sign| signs.contains(sign));
        self.take(usize::from(found));
        found
    }

    /// The next character after blanks and comments.
    fn peek(&mut self) -> Option<char> {
        loop {
            self.take(self.rest.len() - self.rest.trim_start().len());
            let end = match self.rest.as_bytes() {
                [b'#', ..] | [b'/', b'/', ..] => self.rest.find(['\n', '\r']),
                [b'/', b'*', ..] => {
                    let end = self.rest[2..].find("*/").map(|at| at + 4);
                    self.open_comment = end.is_none().then_some(self.line);
                    end
                }
                _ => return self.rest.chars().next(),
            };
            self.take(end.unwrap_or(self.rest.len()));
        }
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn error(&self, problem: &str) -> DocumentError {
        DocumentError::syntax(self.line, problem)
    }
}

fn bare_value(word: &str) -> Option<Tree> {
    // ProxySQL's own export writes the methods of `restapi` without quotes.
    if matches!(word, "GET" | "POST") {
        return Some(Tree::Text(word.to_owned()));
    }
    let word = word.to_ascii_lowercase();
    let digits = word.trim_end_matches('l');
    match digits
        .strip_prefix("0x")
        .map_or_else(|| digits.parse(), |hex| i64::from_str_radix(hex, 16))
    {
        Ok(number) => Some(Tree::Number(number)),
        Err(_) => (word == "true" || word == "false" || word.parse::<f64>().is_ok())
            .then_some(Tree::Text(word)),
    }
}

/// Writes `document` in libconfig's syntax. The syntax has no NULL, so NULL members are left out.
pub(crate) fn write(document: &Document) -> String {
    settings(&document.sections(), "")
}

fn settings(members: &[(String, Tree)], indent: &str) -> String {
    let present = members.iter().filter(|(_, tree)| *tree != Tree::Null);
    present
        .map(|(name, tree)| format!("{indent}{name}={}\n", value(tree, indent)))
        .collect()
}

fn value(tree: &Tree, indent: &str) -> String {
    let escaped = |sign: char| match sign {
        '"' | '\\' => format!("\\{sign}"),
        _ if sign.is_ascii_control() => format!("\\x{:02x}", u32::from(sign)),
        FOREIGN => sign
            .to_string()
            .bytes()
            .map(|byte| format!("\\x{byte:02x}"))
            .collect(),
        _ => sign.to_string(),
    };
    let inner = format!("{indent}\t");
    match tree {
        Tree::Null => String::new(),
        Tree::Number(number) if i32::try_from(*number).is_ok() => number.to_string(),
        Tree::Number(number) => format!("{number}L"),
        Tree::Text(text) => format!("\"{}\"", text.chars().map(escaped).collect::<String>()),
        Tree::List(items) => {
            let items: Vec<_> = items.iter().map(|item| value(item, &inner)).collect();
            format!("\n{indent}({}\n{indent})", items.join(","))
        }
        Tree::Group(members) => format!("\n{indent}{{\n{}{indent}}}", settings(members, &inner)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grammar_is_read() {
        for (text, expected) in [
            (
                "a=1; b:0x1F, c = -5000000000L d=TRUE e=1.5",
                r#"{"a":1,"b":31,"c":-5000000000,"d":"true","e":"1.5"}"#,
            ),
            (
                "# x\na /* y\n */ = // z\n \"#\" \n \"b\"",
                r##"{"a":"#b"}"##,
            ),
            (r#"a="\d\b\\\"\x41\n""#, r#"{"a":"\\d\\b\\\"A\n"}"#),
            (
                "a=({b=1},{}) c=[1,2] d:()",
                r#"{"a":[{"b":1},{}],"c":[1,2],"d":[]}"#,
            ),
            (
                "a=1\nb=hunter2",
                "line 2: expected a value; texts need double quotes",
            ),
            ("a={\nb=1\n", "line 3: expected name = value, or }"),
            ("a=\"hunter2\n", "line 1: the closing quote is missing"),
            (
                "a=1 a=2",
                "line 1: a is given twice in the group that begins here",
            ),
            ("a=1\n/* b=2", "line 2: the comment lacks its */"),
            ("# \u{fdd0}\ra=1 /* \u{fdd0} */", r#"{"a":1}"#),
            (
                "\na=\"\u{fdd0}\"",
                "line 2: the text is not UTF-8; save the file as UTF-8",
            ),
            ("a=((((((((((", "line 1: nested too deeply"),
        ] {
            let found = parse(text)
                .map(|(settings, _)| serde_json::to_string(&Tree::Group(settings)).unwrap());
            assert_eq!(
                found.unwrap_or_else(|error| error.to_string()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn any_text_survives_writing_and_reading() {
        bolero::check!().with_type::<String>().for_each(|text| {
            drop(parse(&format!("a=\"{text}")));
            let document = Document {
                variables: [("mysql-init_connect".into(), text.clone())].into(),
                ..Document::default()
            };
            assert_eq!(
                Document::from_sections(parse(&write(&document)).unwrap().0).unwrap(),
                document
            );
        });
    }
}
