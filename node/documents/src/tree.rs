//! The structure that YAML, JSON and libconfig share: values, lists, and groups of named members.

use std::collections::HashSet;

use serde::{Serialize, Serializer};

use super::{DocumentError, Row};

/// The deepest nesting that parsers accept. A document needs three levels.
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
    /// A number if the number prints exactly as `text`, and otherwise a text.
    pub(super) fn number_or_text(text: &str) -> Self {
        text.parse()
            .ok()
            .filter(|number: &i64| number.to_string() == text)
            .map_or_else(|| Self::Text(text.to_owned()), Self::Number)
    }

    /// Converts a group of single values into a row. The error holds the wrong member, unless the
    /// whole value is wrong, and the expected type.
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

/// Refuses a group, beginning at `line`, that has the same name twice.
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
