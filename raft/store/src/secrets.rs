//! Masks the secrets of the tables, for differences, exported files and SQL over gRPC.

use serde_json::{Map, Value};

use crate::tables::UserAttribute;

/// Shown instead of a secret.
pub const MASK: &str = "********";

/// The column of a user's settings, in which only some keys are secret.
const ATTRIBUTES: &str = "attributes";

/// The text to show for the value of a secret `column`. The empty text stays visible, so the reader
/// sees that no secret is set. A user's `attributes` are masked key by key, if they are a JSON object.
#[must_use]
pub fn mask(column: &str, text: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    let Some(mut attributes) = attributes(column, text) else {
        return MASK.into();
    };
    let mut has_secret = false;
    for (key, value) in &mut attributes {
        // An unknown key may be the misspelling of a secret one.
        if UserAttribute::named(key).is_none_or(|known| known.is_secret) {
            *value = MASK.into();
            has_secret = true;
        }
    }
    if has_secret {
        Value::Object(attributes).to_string()
    } else {
        text.into()
    }
}

/// Undoes [`mask`] for the keys of a user's `attributes`, with the values in `stored`. Returns `None`
/// if `given` has no masked key.
///
/// # Errors
/// The masked key that `stored` lacks.
pub fn unmask_keys(column: &str, given: &str, stored: &str) -> Result<Option<String>, String> {
    let Some(mut wanted) =
        attributes(column, given).filter(|all| all.values().any(|it| it == MASK))
    else {
        return Ok(None);
    };
    let present = attributes(column, stored).unwrap_or_default();
    for (key, value) in wanted.iter_mut().filter(|(_, value)| **value == MASK) {
        *value = present.get(key).ok_or_else(|| key.clone())?.clone();
    }
    // The stored spelling stays, so that applying an exported file changes nothing.
    Ok(Some(if wanted == present {
        stored.into()
    } else {
        Value::Object(wanted).to_string()
    }))
}

fn attributes(column: &str, text: &str) -> Option<Map<String, Value>> {
    serde_json::from_str(text)
        .ok()
        .filter(|_| column == ATTRIBUTES)
}
