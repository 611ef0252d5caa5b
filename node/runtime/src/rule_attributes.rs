//! `attributes` of a query rule.

use quorumsql_config::rules::WeightedFlag;
use serde_json::Value;

/// The key in a user's or rule's `attributes` that overrides the variable `*-read_consistency`.
pub(crate) const READ_CONSISTENCY: &str = "read_consistency";
/// The key in a user's or rule's `attributes` that sets the workload class of statements.
pub(crate) const WORKLOAD_CLASS: &str = "workload_class";
const FLAG_OUTS: &str = "flagOUTs";
pub(crate) const PLAN_REUSE: &str = "plan_reuse";
pub(crate) const PIPELINE_READS: &str = "pipeline_reads";
const KNOWN: [&str; 5] = [
    READ_CONSISTENCY,
    WORKLOAD_CLASS,
    PLAN_REUSE,
    PIPELINE_READS,
    FLAG_OUTS,
];
/// The most entries of `flagOUTs`. Each random choice scans all entries.
const MAX_FLAGS: usize = 1000;

/// The error for malformed `flagOUTs`.
pub(crate) const FLAG_OUTS_FORM: &str =
    r#"has flagOUTs that are no list of up to 1000 entries such as {"id": 1, "weight": 10}"#;

/// The entries of `flagOUTs`; `None` if they are malformed.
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

/// Whether the rule allows the feature with this `key`. Any value but `true` and 1 turns it off.
pub(crate) fn allows(attributes: &Value, key: &str) -> Option<bool> {
    (attributes.get(key)).map(|value| *value == true || *value == 1)
}

/// Warns if `attributes` is not an object or has an unknown key.
pub(crate) fn warning(attributes: &Value) -> Option<String> {
    let Some(keys) = attributes.as_object().map(serde_json::Map::keys) else {
        return (!attributes.is_null()).then(|| "is no JSON object, and has no effect".into());
    };
    let mut unknown = keys.filter(|key| !KNOWN.contains(&key.as_str()));
    let key = unknown.next()?;
    Some(format!(
        "has the key {key:?}, which has no effect; known are {READ_CONSISTENCY}, {WORKLOAD_CLASS}, {PLAN_REUSE}, {PIPELINE_READS} and {FLAG_OUTS}"
    ))
}
