//! What YAML, JSON and libconfig have in common: values, lists, and groups of named members.

use std::collections::HashSet;

use serde::{Serialize, Serializer};

use super::{DocumentError, Row};

/// Deepest nesting that parsers follow; a document needs three levels.
pub(super) const MAX_DEPTH: usize = 8;

/// A part of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Tree {
    Null,
    Number(i64),
    Text(String),
    List(Vec<Tree>),
    /// Members in the order of the file.
    Group(Vec<(String, Tree)>),
}

impl Tree {
    /// A number only if it is written back exactly as `text`.
    pub(super) fn number_or_text(text: &str) -> Self {
        text.parse()
            .ok()
            .filter(|number: &i64| number.to_string() == text)
            .map_or_else(|| Self::Text(text.to_owned()), Self::Number)
    }

    /// A group of single values. The error has the member that is wrong, if it is not the whole,
    /// and what is expected.
    pub(super) fn into_row(self) -> Result<Row, (Option<String>, &'static str)> {
        let Self::Group(members) = self else {
            return Err((None, "names with values"));
        };
        let cell = |(name, tree)| match tree {
            Self::Null => Ok((name, None)),
            Self::Number(number) => Ok((name, Some(number.to_string()))),
            Self::Text(text) => Ok((name, Some(text))),
            Self::List(_) | Self::Group(_) => {
                Err((Some(name), "a single value; put JSON in quotes"))
            }
        };
        members.into_iter().map(cell).collect()
    }
}

/// Refuses a group, beginning at `line`, in which one member would hide another.
pub(super) fn check_unique(members: &[(String, Tree)], line: usize) -> Result<(), DocumentError> {
    let mut seen = HashSet::new();
    match members
        .iter()
        .find(|(name, _)| !seen.insert(name.to_ascii_lowercase()))
    {
        Some((name, _)) => Err(DocumentError::syntax(
            line,
            format!("{name} is given twice in the group that begins here"),
        )),
        None => Ok(()),
    }
}

impl Serialize for Tree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_none(),
            Self::Number(number) => serializer.serialize_i64(*number),
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => serializer.collect_seq(items),
            Self::Group(members) => {
                serializer.collect_map(members.iter().map(|(name, tree)| (name, tree)))
            }
        }
    }
}
