//! Catalog entries: the summaries, notes and stored questions that agents write about a schema.

use std::collections::HashSet;

use quorumsql_ai_retrieval::words::words;
use quorumsql_ai_tool::first_chars;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::harvest::{Name, Object};
use super::words::strings;

/// The most characters of an entry that are embedded. Embedding models read little more.
const MAX_TEXT_CHARS: usize = 2000;

/// The kinds of entry that `llm.search` finds.
pub(crate) const KINDS: &[&str] = &[SUMMARY, DOMAIN, METRIC, QUESTION, NOTE, RELATIONSHIP];
pub(crate) const SUMMARY: &str = "summary";
pub(crate) const DOMAIN: &str = "domain";
pub(crate) const METRIC: &str = "metric";
pub(crate) const QUESTION: &str = "question";
pub(crate) const NOTE: &str = "note";
pub(crate) const RELATIONSHIP: &str = "relationship";

/// How far an entry can be trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    #[default]
    Draft,
    /// A user with the scope `catalog:review` has written the entry.
    Reviewed,
    /// An object that the entry mentions is gone, or the writer has marked the entry as stale.
    Stale,
}

/// The body of a curated row. The Raft log stores it, so a new field needs a default.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) title: String,
    pub(crate) confidence: f64,
    pub(crate) status: Status,
    pub(crate) agent_run_id: Option<u64>,
    /// The objects that the entry is about.
    pub(crate) mentions: Vec<Mention>,
    /// The arguments of the tool that wrote the entry, with object ids replaced by names.
    pub(crate) content: Map<String, Value>,
}

impl Entry {
    /// The text that is embedded. For a stored question this is the question, not its SQL, because
    /// queries are questions too.
    pub(crate) fn text(&self) -> String {
        let texts = match self.content.get("question_nl") {
            Some(question) => strings(question),
            None => self.content.values().flat_map(strings).collect(),
        };
        let text = format!("{}\n{}", self.title, texts.join("; "));
        first_chars(&text, MAX_TEXT_CHARS)
    }
}

/// An object with some of its columns: what an entry depends on, or one side of a relationship.
/// A whole schema has an empty object name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mention {
    #[serde(flatten)]
    pub(crate) name: Name,
    pub(crate) columns: Vec<String>,
}

impl Mention {
    /// The object, with those of its columns that are among `names`.
    pub(crate) fn of(object: &Object, names: &Names) -> Self {
        let columns = object
            .column_names()
            .filter(|column| names.contains(column));
        Self {
            name: object.name.clone(),
            columns: columns.map(Into::into).collect(),
        }
    }

    /// The first mentioned column that `object` lacks.
    pub(crate) fn column_missing_in(&self, object: &Object) -> Option<&str> {
        let mut columns = self.columns.iter().map(String::as_str);
        columns.find(|column| object.column_names().all(|name| name != *column))
    }
}

/// The words of a text, for finding identifiers in it without regard to case.
#[derive(Default)]
pub(crate) struct Names(HashSet<String>);

impl Names {
    pub(crate) fn of(text: &str) -> Self {
        Self(words(text).map(str::to_lowercase).collect())
    }

    /// Whether the text has all words of the identifier.
    pub(crate) fn contains(&self, identifier: &str) -> bool {
        let mut words = words(identifier).peekable();
        words.peek().is_some() && words.all(|word| self.0.contains(&word.to_lowercase()))
    }
}

/// An entry, with the columns of its curated row.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct StoredEntry {
    pub(crate) id: u64,
    pub(crate) kind: String,
    pub(crate) key: String,
    pub(crate) version: u64,
    pub(crate) author: String,
    /// Seconds since 1970.
    pub(crate) updated_at: u64,
    pub(crate) entry: Entry,
}
