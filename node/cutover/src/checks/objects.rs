//! Compares the lists of objects that one query returns on both sides.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_replication::{Connection, ExecutorError, Refusal, Row};

use crate::side::array;

/// The most rows that are read from one side at once.
const MAX_ROWS: usize = 200_000;
/// The number of objects whose parts are read at once.
const BATCH: usize = 500;
/// A comparison ends when it has found this many differences.
pub(super) const MAX_DIFFERENCES: usize = 100;
/// The most characters that a finding shows of one definition.
const MAX_SHOWN: usize = 320;

/// Makes both sides print equal values alike, until the end of the transaction.
pub(super) const FORMATS: &str = "SET LOCAL DateStyle = 'ISO, MDY'; SET LOCAL TimeZone = 'UTC0'; \
    SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 3; \
    SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; \
    SET LOCAL quote_all_identifiers = off; SET LOCAL standard_conforming_strings = on";

/// The description of an object, or of one of its parts.
#[derive(Clone, Default)]
pub(super) struct Definition {
    pub(super) text: String,
    /// The expressions and statements in `text`, in their order.
    pub(super) code: Vec<String>,
    /// A statement that creates a temporary function of `code`. It is not confined yet.
    pub(super) probe: String,
}

impl Definition {
    /// Whether a finding shows only an excerpt.
    pub(super) fn is_long(&self) -> bool {
        readable(&self.text).chars().count() > MAX_SHOWN
    }
}

/// Definitions by object and part. The empty part is the object itself.
type Objects = BTreeMap<(String, String), Definition>;

/// An object that the sides describe differently, or that one side lacks.
pub(super) struct Difference {
    pub(super) object: String,
    pub(super) source: Option<Definition>,
    pub(super) target: Option<Definition>,
}

impl Difference {
    pub(super) fn is_on_both(&self) -> bool {
        self.source.is_some() && self.target.is_some()
    }

    pub(super) fn problem(&self) -> String {
        let object = &self.object;
        let source = self.source.as_ref().map(|source| readable(&source.text));
        let target = self.target.as_ref().map(|target| readable(&target.text));
        let only = |side: &str, text: &str| match text {
            "" => format!("{object} is only on the {side}"),
            _ => format!("{object} is only on the {side} ({})", excerpt(text, 0)),
        };
        match (source, target) {
            (Some(source), Some(target)) if source == target => format!(
                "{object} differs between the source and the target, only in white space or \
                 quotes ({})",
                excerpt(&source, 0)
            ),
            (Some(source), Some(target)) => {
                let pairs = source.chars().zip(target.chars());
                let common = pairs.take_while(|(old, new)| old == new).count();
                format!(
                    "{object} differs between the source ({}) and the target ({})",
                    excerpt(&source, common),
                    excerpt(&target, common)
                )
            }
            (Some(source), None) => only("source", &source),
            (None, target) => only("target", &target.unwrap_or_default()),
        }
    }
}

/// SQL on one line, without the quotes around plain names. The result is for people only.
fn readable(sql: &str) -> String {
    let is_plain = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
            && (name.chars()).all(|next| matches!(next, 'a'..='z' | '0'..='9' | '_'))
    };
    let mut shown = String::new();
    let mut rest = sql.trim();
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        if matches!(first, '"' | '\'')
            && let Some((quoted, tail)) = after.split_once(first)
        {
            let has_inner_quote = shown.ends_with('"') || tail.starts_with('"');
            if first == '"' && is_plain(quoted) && !has_inner_quote {
                shown.push_str(quoted);
            } else {
                shown.push_str(&rest[..quoted.len() + 2]);
            }
            rest = tail;
        } else if first.is_whitespace() {
            shown.push(' ');
            rest = after.trim_start();
        } else {
            shown.push(first);
            rest = after;
        }
    }
    shown
}

/// The whole of a short text; of a long one, the surroundings of the character at `position`.
fn excerpt(text: &str, position: usize) -> String {
    let length = text.chars().count();
    let start = position
        .saturating_sub(MAX_SHOWN / 3)
        .min(length.saturating_sub(MAX_SHOWN));
    let before = if start > 0 { "…" } else { "" };
    let after = if start + MAX_SHOWN < length {
        "…"
    } else {
        ""
    };
    let shown = String::from_iter(text.chars().skip(start).take(MAX_SHOWN));
    format!("{before}{shown}{after}")
}

/// A comparison of a query with the columns `name`, `part` and `detail`, and perhaps `code` and
/// `probe`. Each side first sends one sum for each object, so only objects that differ cross the
/// network.
pub(super) struct Comparison<'a> {
    /// The `SET LOCAL` statements that precede the query.
    settings: &'a str,
    query: &'a str,
    /// The objects whose sums differ, and whose parts are still to be read.
    pending: Vec<String>,
}

impl<'a> Comparison<'a> {
    pub(super) async fn begin(
        source: &mut Connection,
        target: &mut Connection,
        settings: &'a str,
        query: &'a str,
    ) -> Result<Self, ExecutorError> {
        let sums = format!(
            "{settings}; SELECT name, sum(hashtextextended(concat(part, '/', detail), 0)) AS detail \
             FROM ({query}) AS objects GROUP BY 1"
        );
        let (old, new) = tokio::join!(read(source, &sums), read(target, &sums));
        let old = old?;
        let new = new?;
        let pending = differing(&old, &new).map(|(name, _)| name.clone());
        Ok(Self {
            settings,
            query,
            pending: pending.collect(),
        })
    }

    /// The differences of the next objects; `None` after the last.
    pub(super) async fn next_batch(
        &mut self,
        source: &mut Connection,
        target: &mut Connection,
    ) -> Result<Option<Vec<Difference>>, ExecutorError> {
        if self.pending.is_empty() {
            return Ok(None);
        }
        let names = array(self.pending.drain(..self.pending.len().min(BATCH)));
        let list = format!(
            "{}; SELECT * FROM ({}) AS objects WHERE name = ANY ({names})",
            self.settings, self.query
        );
        let (old, new) = tokio::join!(read(source, &list), read(target, &list));
        Ok(Some(differences(&old?, &new?)))
    }
}

/// The differences in the text that `query` returns.
pub(super) async fn compare(
    source: &mut Connection,
    target: &mut Connection,
    query: &str,
) -> Result<Vec<Difference>, ExecutorError> {
    let mut comparison = Comparison::begin(source, target, FORMATS, query).await?;
    let mut found = Vec::new();
    while found.len() < MAX_DIFFERENCES
        && let Some(batch) = comparison.next_batch(source, target).await?
    {
        found.extend(batch);
    }
    Ok(found)
}

async fn read(connection: &mut Connection, sql: &str) -> Result<Objects, ExecutorError> {
    let rows = connection.rows(&format!("{sql} LIMIT {MAX_ROWS}")).await?;
    if rows.len() == MAX_ROWS {
        return Err(Refusal::TooManyObjects.into());
    }
    let entry = |row: &Row| {
        let definition = Definition {
            text: row.text("detail").into(),
            // Without its code, a definition equals only the same text.
            code: (row.get("code"))
                .and_then(|code| serde_json::from_str(code).ok())
                .unwrap_or_default(),
            probe: row.text("probe").into(),
        };
        let key = (row.text("name").to_owned(), row.text("part").to_owned());
        (key, definition)
    };
    Ok(rows.iter().map(entry).collect())
}

/// The keys whose texts differ. Keys that both sides have come first, so that no cap hides them
/// behind missing objects.
fn differing<'a>(
    source: &'a Objects,
    target: &'a Objects,
) -> impl Iterator<Item = &'a (String, String)> {
    let mut keys = BTreeSet::new();
    for key in source.keys().chain(target.keys()) {
        let is_missing = match (source.get(key), target.get(key)) {
            (Some(old), Some(new)) if old.text == new.text => continue,
            (old, new) => old.is_none() || new.is_none(),
        };
        keys.insert((is_missing, key));
    }
    keys.into_iter().map(|(_, key)| key)
}

/// The differences, without the parts of an object that one side lacks.
fn differences(source: &Objects, target: &Objects) -> Vec<Difference> {
    let is_missing = |name: &String| {
        let whole = (name.clone(), String::new());
        source.contains_key(&whole) != target.contains_key(&whole)
    };
    differing(source, target)
        .filter(|(name, part)| part.is_empty() || !is_missing(name))
        .map(|key| Difference {
            object: match key {
                (name, part) if part.is_empty() => name.clone(),
                (name, part) => format!("{part} of {name}"),
            },
            source: source.get(key).cloned(),
            target: target.get(key).cloned(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(rows: &[[&str; 3]]) -> Objects {
        let entry = |&[name, part, text]: &[&str; 3]| {
            let definition = Definition {
                text: text.into(),
                ..Definition::default()
            };
            ((name.to_owned(), part.to_owned()), definition)
        };
        rows.iter().map(entry).collect()
    }

    fn problems(source: &[[&str; 3]], target: &[[&str; 3]]) -> Vec<String> {
        let found = differences(&objects(source), &objects(target));
        found.iter().map(Difference::problem).collect()
    }

    #[test]
    fn a_missing_table_is_one_difference() {
        let old = [
            ["s", "", ""],
            ["s", "k", "int"],
            ["t", "", ""],
            ["t", "k", "int"],
        ];
        let new = [
            ["built-in", "grant", "SELECT"],
            ["t", "", ""],
            ["t", "k", "text"],
        ];
        assert_eq!(
            problems(&old, &new),
            [
                "k of t differs between the source (int) and the target (text)",
                "grant of built-in is only on the target (SELECT)",
                "s is only on the source",
            ]
        );
    }

    #[test]
    fn long_definitions_are_shown_where_they_differ() {
        let [old, new] = ["old", "new"].map(|word| format!("{0} {word} {0}", "ä".repeat(2000)));
        let found = problems(&[["v", "", &old]], &[["v", "", &new]]);
        assert!(found[0].contains("ä old ä") && found[0].contains("ä new ä"));
        assert!(found[0].chars().count() < 1000);
    }

    #[test]
    fn a_difference_that_the_finding_cannot_show_is_named() {
        let found = problems(&[["f", "", "a\r\nb"]], &[["f", "", "a\nb"]]);
        assert!(found[0].ends_with("only in white space or quotes (a b)"));
    }

    #[test]
    fn only_needless_quotes_and_spaces_are_left_out() {
        assert_eq!(
            readable(" SELECT \"a\".\"B\",\n   \"c\"\"d\", '\"e\"  f', \"g"),
            "SELECT a.\"B\", \"c\"\"d\", '\"e\"  f', \"g"
        );
    }
}
