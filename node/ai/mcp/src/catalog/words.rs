//! Prepares the catalog's texts and queries for FTS5, so that the parts of an identifier such as
//! `OrderLines` are found as words.

use std::collections::HashSet;

use quorumsql_ai_retrieval::words::{any_of, drop_stop_words, words};
use serde_json::Value;

/// The most terms of one search. Further terms are ignored.
const MAX_TERMS: usize = 48;

/// Splits an identifier at `_` and where a capital begins a word: `XMLOrder_id` has three parts.
fn parts(identifier: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    for piece in identifier.split('_').filter(|piece| !piece.is_empty()) {
        let letters: Vec<_> = piece.char_indices().collect();
        let mut start = 0;
        for (position, pair) in letters.windows(2).enumerate() {
            let (_, before) = pair[0];
            let (at, letter) = pair[1];
            let before_lowercase = letters
                .get(position + 2)
                .is_some_and(|(_, next)| next.is_lowercase());
            if letter.is_uppercase() && (!before.is_uppercase() || before_lowercase) {
                parts.push(&piece[start..at]);
                start = at;
            }
        }
        parts.push(&piece[start..]);
    }
    parts
}

/// The text, followed by the parts of its identifiers in mixed case. FTS5 itself splits at `_`.
pub(crate) fn searchable(text: &str) -> String {
    let mut all = text.to_owned();
    let pieces = words(text).flat_map(|word| word.split('_'));
    for parts in pieces.map(parts).filter(|parts| parts.len() > 1) {
        all.push(' ');
        all.push_str(&parts.join(" "));
    }
    all
}

/// The FTS5 query for a caller's text, or `None` if the text has no words. Each term is quoted, so
/// that none acts as an operator.
pub(crate) fn query(text: &str) -> Option<String> {
    let mut seen = HashSet::new();
    let mut terms: Vec<String> = words(text)
        .flat_map(|word| [word].into_iter().chain(parts(word)))
        .map(str::to_lowercase)
        .filter(|term| seen.insert(term.clone()))
        .collect();
    drop_stop_words(&mut terms);
    terms.truncate(MAX_TERMS);
    any_of(&terms)
}

/// All strings in a JSON value. Field names are left out, because every entry has the same ones.
pub(crate) fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_split_at_underscores_and_capitals() {
        assert_eq!(parts("XMLOrder_id"), ["XML", "Order", "id"]);
        assert_eq!(parts("_straßeÄlter2ID"), ["straße", "Älter2", "ID"]);
        assert_eq!(
            searchable("InvoiceLine, unit_price"),
            "InvoiceLine, unit_price Invoice Line"
        );
    }

    #[test]
    fn a_query_has_only_quoted_terms() {
        for (text, expected) in [
            ("foo\" OR *", Some(r#""foo""#)),
            ("a:b\0NEAR(b)", Some(r#""b" OR "near""#)),
            (
                "Who is the orderItem?",
                Some(r#""orderitem" OR "order" OR "item""#),
            ),
            ("who", Some(r#""who""#)),
            (" *\" ", None),
        ] {
            assert_eq!(query(text).as_deref(), expected);
        }
        let many: String = (0..200).map(|n| format!("{n} ")).collect();
        assert_eq!(query(&many).unwrap().split(" OR ").count(), MAX_TERMS);
    }
}
