//! What agents write about a schema.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::harvest::{Name, Object};
use super::words::{strings, words};

/// Characters of an entry that are embedded. Models read little more.
const MAX_TEXT_CHARS: usize = 2000;

/// The kinds of entry that `llm.search` finds.
pub(super) const KINDS: &[&str] = &[SUMMARY, DOMAIN, METRIC, QUESTION, NOTE, RELATIONSHIP];
pub(super) const SUMMARY: &str = "summary";
pub(super) const DOMAIN: &str = "domain";
pub(super) const METRIC: &str = "metric";
pub(super) const QUESTION: &str = "question";
pub(super) const NOTE: &str = "note";
pub(super) const RELATIONSHIP: &str = "relationship";

/// How far an entry can be trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    #[default]
    Draft,
    /// Somebody with the scope `catalog:review` has written it.
    Reviewed,
    /// Something that it mentions is gone, or its writer has said so.
    Stale,
}

/// The body of a curated row. It is stored in the log, so a new field needs a default.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub(super) title: String,
    pub(super) confidence: f64,
    pub(super) status: Status,
    pub(super) agent_run_id: Option<u64>,
    /// What it is about.
    pub(super) mentions: Vec<Mention>,
    /// The writer's arguments, with names for the ids of objects.
    pub(super) content: Map<String, Value>,
}

impl Entry {
    /// What a model is given of it. A question is compared with a question, not with its SQL.
    pub(super) fn text(&self) -> String {
        let texts = match self.content.get("question_nl") {
            Some(question) => strings(question),
            None => self.content.values().flat_map(strings).collect(),
        };
        let text = format!("{}\n{}", self.title, texts.join("; "));
        text.chars().take(MAX_TEXT_CHARS).collect()
    }
}

/// An object that an entry depends on. A whole schema has an empty object name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Mention {
    #[serde(flatten)]
    pub(super) name: Name,
    pub(super) columns: Vec<String>,
}

impl Mention {
    /// The object, with those of its columns that are among `names`.
    pub(super) fn of(object: &Object, names: &Names) -> Self {
        let columns = object
            .column_names()
            .filter(|column| names.contains(column));
        Self {
            name: object.name.clone(),
            columns: columns.map(Into::into).collect(),
        }
    }

    /// The first mentioned column that `object` lacks.
    pub(super) fn column_missing_in(&self, object: &Object) -> Option<&str> {
        let mut columns = self.columns.iter().map(String::as_str);
        columns.find(|column| object.column_names().all(|name| name != *column))
    }
}

/// The words of a text, for finding identifiers in it without regard to case.
#[derive(Default)]
pub(super) struct Names(HashSet<String>);

impl Names {
    pub(super) fn of(text: &str) -> Self {
        Self(words(text).map(str::to_lowercase).collect())
    }

    /// Whether the text has all words of the identifier.
    pub(super) fn contains(&self, identifier: &str) -> bool {
        let mut words = words(identifier).peekable();
        words.peek().is_some() && words.all(|word| self.0.contains(&word.to_lowercase()))
    }
}

/// An entry with the facts of its row.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Stored {
    pub(super) id: u64,
    pub(super) kind: String,
    pub(super) key: String,
    pub(super) version: u64,
    pub(super) author: String,
    /// Seconds since 1970.
    pub(super) updated_at: u64,
    pub(super) entry: Entry,
}
