//! The shapes of results: rows, pages of lists, and objects without empty members.

use std::collections::{BTreeSet, HashSet};

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::rows::{RowSet, Truncation, json_bytes};
use quorumsql_ai_tool::{ToolError, count_within};
use serde_json::{Value, json};

use crate::call::Call;
use crate::output::Output;

/// The items of a page, unless the caller gives `page_size`.
const PAGE_SIZE: usize = 50;

/// The least that a value counts against `max_bytes`: even a digit and its comma cost a model two
/// tokens.
const MIN_VALUE_BYTES: usize = 4;

/// A result's rows in `format`: `rows`, `objects` or `csv`.
pub(super) fn row_set(
    call: &Call,
    connection: &Connection,
    result: RowSet,
    format: &str,
) -> Result<Output, ToolError> {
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
        "time_zone": connection.time_zone(),
        "elapsed_ms": elapsed.as_millis() as u64,
    }));
    let mut rows = result.rows;
    let mut truncation = result.truncation;
    let keys = if format == "objects" {
        key_bytes(&names)?
    } else {
        0
    };
    let counted = |value: &Value| (json_bytes(value) + 1).max(MIN_VALUE_BYTES);
    let size = |row: &Vec<Value>| keys + row.iter().map(counted).sum::<usize>();
    // The column list of a wide table takes a good part of the limit.
    let room = call
        .limits
        .bytes
        .saturating_sub(json_bytes(&value["columns"]));
    let fitting = count_within(rows.iter().map(size), room).max(1);
    if fitting < rows.len() {
        rows.truncate(fitting);
        truncation = Some(Truncation::Bytes);
    }
    let count = rows.len();
    if let Some(hint) = hint(call, count, truncation, !result.cut_columns.is_empty()) {
        value["hint"] = hint.into();
    }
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

/// The bytes that the column names add to each row in the format `objects`.
fn key_bytes(names: &[&str]) -> Result<usize, ToolError> {
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        let expected = "rows or csv, since two columns have one name";
        return Err(ToolError::argument("format", expected));
    }
    Ok(json_bytes(&json!(names)))
}

/// Tells the caller how to get the rows or values that a result of `count` rows lacks.
fn hint(
    call: &Call,
    count: usize,
    truncation: Option<Truncation>,
    has_cut_values: bool,
) -> Option<String> {
    let rest = format!(
        "filter, aggregate, or page with ORDER BY and LIMIT {count}, raising OFFSET by {count}"
    );
    Some(match truncation {
        Some(_) if call.arguments.text("sql").is_none() => {
            "for other rows, give where, or fewer columns".into()
        }
        Some(Truncation::Rows) if count < call.limits.rows => {
            format!(
                "there are more rows: raise max_rows (up to {}), {rest}",
                call.limits.rows
            )
        }
        Some(Truncation::Rows) => format!("there are more rows: {rest}"),
        Some(Truncation::Bytes) if count == 0 => {
            "one row is too large: select fewer columns, or parts of them with SUBSTRING".into()
        }
        Some(Truncation::Bytes) => format!("there are more rows: select fewer columns, {rest}"),
        None if has_cut_values => "select the rest of a long value with SUBSTRING".into(),
        None => return None,
    })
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

/// The page that the call asks for, of `items` that are sorted by their `name`. The page token is
/// the last name, so any node can continue the list, and a new table shifts no page.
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
