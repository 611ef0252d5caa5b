//! The JSON column `attributes` of targets and rules. The keys restrict agents, so LOAD refuses a
//! misspelt key.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::row::Row;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct TargetAttributes {
    pub(super) accept_writable_account: bool,
    pub(super) require_read_only_server: bool,
    pub(super) allow_functions: Vec<String>,
    pub(super) deny_functions: Vec<String>,
    pub(super) allow_analyze: bool,
    pub(super) allow_cloud: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RuleAttributes {
    pub(super) max_rows: Option<u64>,
    pub(super) max_bytes: Option<u64>,
    pub(super) max_cost: Option<u64>,
    pub(super) require_where: bool,
    pub(super) shadow: bool,
}

pub(super) fn of<T: Default + DeserializeOwned>(row: &Row<'_>) -> Result<T, String> {
    match row.text("attributes")?.trim() {
        "" => Ok(T::default()),
        json if !json.starts_with('{') => Err(row.error("attributes", "must be a JSON object")),
        json => serde_json::from_str(json)
            .map_err(|error| row.error("attributes", &format!("is not valid: {error}"))),
    }
}
