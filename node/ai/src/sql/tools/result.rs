//! The shapes of results: rows, pages of lists, and objects without empty members.

use std::collections::{BTreeSet, HashSet};

use serde_json::{Value, json};

use crate::mcp::{Call, Output, ToolError};
use crate::sql::rows::{RowSet, Truncation, json_bytes};

/// Items of a page, unless the caller says otherwise.
const PAGE_SIZE: usize = 50;

/// A result's rows in `format`: `rows`, `objects` or `csv`.
pub(super) fn row_set(call: &Call, result: RowSet, format: &str) -> Result<Output, ToolError> {
    let names: Vec<_> = result.fields.iter().map(|field| &*field.name).collect();
    let named = |places: &BTreeSet<usize>| -> Value {
        let found = places.iter().filter_map(|at| names.get(*at));
        found.copied().collect()
    };
    let elapsed = (call.deadline - call.limits.time).elapsed();
    let mut value = compact(json!({
        "columns": columns(&result),
        "truncated_columns": named(&result.cut_columns),
        "lossy_columns": named(&result.lossy_columns),
        "warnings": result.warnings,
        "target_id": call.target()?.id,
        "elapsed_ms": elapsed.as_millis() as u64,
    }));
    let (mut rows, mut truncation) = (result.rows, result.truncation);
    if format == "objects" && !fit_objects(&names, &mut rows, call.limits.bytes)? {
        truncation = Some(Truncation::Bytes);
    }
    let count = rows.len();
    value["row_count"] = count.into();
    value["truncated"] = truncation.is_some().into();
    value["truncated_reason"] = match truncation {
        Some(Truncation::Rows) => "rows".into(),
        Some(Truncation::Bytes) => "bytes".into(),
        None => Value::Null,
    };
    let object = |row: Vec<Value>| names.iter().copied().zip(row).collect::<Value>();
    let mut text = None;
    match format {
        "csv" => {
            let table = csv(&names, &rows);
            // The first line tells a client that reads only the text whether rows are missing.
            text = Some(format!("{value}\n{table}"));
            value["csv"] = table.into();
        }
        "objects" => value["rows"] = rows.into_iter().map(object).collect(),
        _ => value["rows"] = rows.into(),
    }
    let output = Output::data(value).rows(count, truncation.is_some());
    Ok(Output { text, ..output })
}

/// The name and type of each column.
pub(super) fn columns(result: &RowSet) -> Value {
    let fields = result.fields.iter();
    fields
        .map(|field| json!({"name": field.name, "type": field.type_name}))
        .collect()
}

/// Drops the rows that exceed `max_bytes` once each repeats the names. Says whether all fit.
fn fit_objects(
    names: &[&str],
    rows: &mut Vec<Vec<Value>>,
    max_bytes: usize,
) -> Result<bool, ToolError> {
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        let expected = "rows or csv, since two columns have one name";
        return Err(ToolError::argument("format", expected));
    }
    let keys = json_bytes(&json!(names));
    let size = |row: &Vec<Value>| keys + row.iter().map(|v| json_bytes(v) + 1).sum::<usize>();
    let fitting = count_within(rows.iter().map(size), max_bytes);
    let all_fit = fitting == rows.len();
    rows.truncate(fitting);
    Ok(all_fit)
}

/// RFC 4180. NULL is an empty field, and the empty string is `""`.
fn csv(names: &[&str], rows: &[Vec<Value>]) -> String {
    let field = |value: &Value| {
        let text = match value {
            Value::Null => return String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if text.is_empty() || text.contains([',', '"', '\n', '\r']) {
            return format!("\"{}\"", text.replace('"', "\"\""));
        }
        text
    };
    let header: Vec<Value> = names.iter().map(|name| (*name).into()).collect();
    let line = |row: &Vec<Value>| row.iter().map(field).collect::<Vec<_>>().join(",") + "\n";
    std::iter::once(&header).chain(rows).map(line).collect()
}

/// How many of the first `sizes` fit into `max_bytes` together.
pub(super) fn count_within(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> usize {
    let sums = sizes.scan(0, |sum, size| {
        *sum += size;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= max_bytes).count()
}

/// `{key: items}` with as many items as the limit on bytes allows.
pub(super) fn list(call: &Call, key: &str, mut items: Vec<Value>) -> Output {
    let count = count_within(items.iter().map(json_bytes), call.limits.bytes);
    let is_cut = count < items.len();
    items.truncate(count);
    let mut value = json!({ key: items });
    if is_cut {
        value["truncated"] = true.into();
    }
    Output::data(value).rows(count, is_cut)
}

/// The page that the call asks for, of `items` that are sorted by their `name`. The token is the
/// last name, so any node can go on, and a new table shifts nothing.
pub(super) fn page(call: &Call, key: &str, items: Vec<Value>) -> Output {
    let total = items.len();
    let after = call.arguments.text("page_token");
    let mut rest = items;
    rest.retain(|item| item["name"].as_str() > after);
    let size = call.arguments.count("page_size").unwrap_or(PAGE_SIZE);
    let count = count_within(rest.iter().take(size).map(json_bytes), call.limits.bytes).max(1);
    let mut value = json!({"total": total});
    if count < rest.len() {
        rest.truncate(count);
        value["next_page_token"] = rest[count - 1]["name"].clone();
    }
    let count = rest.len();
    value[key] = rest.into();
    Output::data(value).rows(count, false)
}

/// `object` without the members that are null or an empty list.
pub(super) fn compact(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members
            .retain(|_, value| !value.is_null() && value.as_array().is_none_or(|a| !a.is_empty()));
    }
    object
}
