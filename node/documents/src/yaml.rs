//! Documents as YAML, and as JSON, which YAML includes.
//!
//! Anchors, aliases, tags and empty values are refused. They are what an unquoted password that begins with `&`, `*`, `!` or `#` looks
//! like, and the account would be left without one.

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::tree::{MAX_DEPTH, Tree, check_unique};
use super::{Document, DocumentError};

/// Reads a document in YAML or JSON.
pub fn parse(text: &str) -> Result<Document, DocumentError> {
    let mut reader = YamlReader {
        parser: Parser::new_from_str(text.trim_start_matches('\u{feff}')),
        line: 1,
    };
    let Some(Tree::Group(sections)) = reader.tree(0)? else {
        return Err(DocumentError::shape(
            "the document",
            "sections such as mysql_servers and mysql_variables",
        ));
    };
    if reader.tree(0)?.is_some() {
        return Err(reader.error("a file holds one document"));
    }
    Document::from_sections(sections)
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    line: usize,
}

impl YamlReader<'_> {
    /// The next value; `None` at the end of the list, group or file.
    fn tree(&mut self, depth: usize) -> Result<Option<Tree>, DocumentError> {
        if depth > MAX_DEPTH {
            return Err(self.error("nested too deeply"));
        }
        while let Some(next) = self.parser.next() {
            let (event, span) =
                next.map_err(|error| DocumentError::syntax(error.marker().line(), error.info()))?;
            self.line = span.start.line();
            return Ok(Some(match event {
                Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
                Event::StreamEnd | Event::SequenceEnd | Event::MappingEnd => break,
                Event::Scalar(text, style, 0, None) => match (style, &*text) {
                    (ScalarStyle::Plain, "") => return Err(self.error("a value is missing; write null, \"\" or [] if that is meant")),
                    (ScalarStyle::Plain, "null" | "Null" | "NULL" | "~") => Tree::Null,
                    _ => Tree::Text(text.into_owned()),
                },
                Event::SequenceStart(0, None) => {
                    Tree::List(std::iter::from_fn(|| self.tree(depth + 1).transpose()).collect::<Result<_, _>>()?)
                }
                Event::MappingStart(0, None) => self.group(depth + 1)?,
                _ => return Err(self.error("anchors, aliases and tags are not supported; quote a value that begins with &, * or !")),
            }));
        }
        Ok(None)
    }

    fn group(&mut self, depth: usize) -> Result<Tree, DocumentError> {
        let (line, mut members) = (self.line, Vec::new());
        while let Some(key) = self.tree(depth)? {
            let (Tree::Text(name), Some(value)) = (key, self.tree(depth)?) else {
                return Err(self.error("expected name: value"));
            };
            members.push((name, value));
        }
        check_unique(&members, line)?;
        Ok(Tree::Group(members))
    }

    fn error(&self, problem: &str) -> DocumentError {
        DocumentError::syntax(self.line, problem)
    }
}

/// One line for each row and variable, so that tools that compare lines show what changed.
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
    serde_json::to_string_pretty(&Tree::Group(document.sections())).expect("all keys are texts")
        + "\n"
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
        // JSON leaves DEL as it is, and YAML forbids it. It occurs in the salts of caching_sha2 hashes.
        other => serde_json::to_string(other)
            .expect("all keys are texts")
            .replace('\x7f', "\\x7f"),
    }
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
    fn any_text_survives_writing_and_reading() {
        bolero::check!().with_type::<String>().for_each(|text| {
            let row = [("password".to_owned(), Some(text.clone()))].into();
            let document = Document {
                tables: [("mysql_users".into(), vec![row])].into(),
                ..Document::default()
            };
            assert_eq!(parse(&write(&document)).unwrap(), document);
            assert_eq!(parse(&write_json(&document)).unwrap(), document);
        });
    }

    #[test]
    fn mistakes_are_named_without_the_value() {
        for (text, expected) in [
            ("", "the document: expected sections"),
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
                "mysql_users, row 1, attributes: expected a single value",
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
