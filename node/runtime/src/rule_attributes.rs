//! `attributes` of a query rule.

use quorumsql_config::rules::WeightedFlag;
use serde_json::Value;

/// The key of users' and rules' `attributes` that overrides the variable.
pub(crate) const READ_CONSISTENCY: &str = "read_consistency";
/// The key of users' and rules' `attributes` that names the class of their statements.
pub(crate) const WORKLOAD_CLASS: &str = "workload_class";
const FLAG_OUTS: &str = "flagOUTs";
const KNOWN: [&str; 3] = [READ_CONSISTENCY, WORKLOAD_CLASS, FLAG_OUTS];
/// Most entries of `flagOUTs`; a draw reads them all.
const MAX_FLAGS: usize = 1000;

/// What `flagOUTs` must look like.
pub(crate) const FLAG_OUTS_FORM: &str =
    r#"has flagOUTs that are no list of up to 1000 entries such as {"id": 1, "weight": 10}"#;

/// The entries of `flagOUTs`; `None` = they are malformed.
pub(crate) fn flag_outs(attributes: &Value) -> Option<Vec<WeightedFlag>> {
    let Some(entries) = attributes.get(FLAG_OUTS) else {
        return Some(Vec::new());
    };
    let entries = entries.as_array().filter(|all| all.len() <= MAX_FLAGS)?;
    let entry = |entry: &Value| {
        let number = |key| u32::try_from(entry.get(key)?.as_u64()?).ok();
        Some(WeightedFlag {
            flag: number("id")?,
            weight: number("weight")?,
        })
    };
    entries.iter().map(entry).collect()
}

/// The warning about what has no effect in them.
pub(crate) fn warning(attributes: &Value) -> Option<String> {
    let Some(keys) = attributes.as_object().map(serde_json::Map::keys) else {
        return (!attributes.is_null()).then(|| "is no JSON object, and has no effect".into());
    };
    let mut unknown = keys.filter(|key| !KNOWN.contains(&key.as_str()));
    let key = unknown.next()?;
    Some(format!(
        "has the key {key:?}, which has no effect; known are {READ_CONSISTENCY}, {WORKLOAD_CLASS} and {FLAG_OUTS}"
    ))
}
