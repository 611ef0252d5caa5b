//! The tools that sum up the values of columns.

use quorumsql_ai_sql::connection::Family;
use quorumsql_ai_sql::schema::{Column, Part};
use quorumsql_ai_tool::ToolError;
use serde_json::{Value, json};

use super::result::compact;
use super::run::select;
use super::sample::{MAX_SCANNED_ROWS, frequent_values, has_unscanned_rows, partial_if};
use super::subject::NamedTable;
use crate::call::Call;
use crate::output::Output;

/// Most columns that one scan profiles. Each takes four columns of its result.
const MAX_PROFILED_COLUMNS: usize = 120;

const DEFAULT_TOP_VALUES: usize = 20;

/// Numeric and short text types. These and the time types have MIN and MAX on every server.
#[rustfmt::skip]
const ORDERED_TYPES: [&str; 17] = [
    "tinyint", "smallint", "mediumint", "int", "integer", "bigint", "decimal", "numeric", "float",
    "double", "real", "double precision", "char", "varchar", "character", "character varying",
    "text",
];

const PGSQL_STATISTICS: &str = "
SELECT attname, null_frac, n_distinct, avg_width FROM pg_stats
WHERE schemaname = $1 AND tablename = $2 ORDER BY inherited DESC";

pub(super) async fn table_profile(call: &Call) -> Result<Output, ToolError> {
    let mut subject = NamedTable::open(call, &[Part::Columns, Part::Indexes]).await?;
    let mut profiles = statistics(&mut subject).await?;
    let mut rows_exact = None;
    if call.arguments.text("mode") == Some("full") {
        let mut columns = subject.table.columns.clone();
        columns.truncate(MAX_PROFILED_COLUMNS);
        let source = subject.quoted_table();
        rows_exact = Some(scan(call, &mut subject, &source, &columns, &mut profiles).await?);
    }
    let mut both = subject.table.columns.iter().zip(&profiles);
    let time = both.find(|(column, profile)| column.is_time() && !profile["min"].is_null());
    let time_span = time.map(|(column, profile)| {
        json!({"column": column.name, "min": profile["min"], "max": profile["max"]})
    });
    let mut output = Output::list(call, "columns", profiles.into_iter().map(compact).collect());
    output.value["rows_est"] = subject.table.rows_est.into();
    output.value["rows_exact"] = rows_exact.into();
    if rows_exact.is_some() && subject.table.columns.len() > MAX_PROFILED_COLUMNS {
        output.value["scanned_columns"] = format!("only the first {MAX_PROFILED_COLUMNS}").into();
    }
    output.value["time_span"] = time_span.into();
    output.value = compact(output.value);
    Ok(subject.with_caveat(output))
}

pub(super) async fn column_profile(call: &Call) -> Result<Output, ToolError> {
    let mut subject = NamedTable::open(call, &[Part::Columns]).await?;
    let column = subject
        .column(call.arguments.required_text("column")?)?
        .clone();
    let source = format!(
        "(SELECT {} FROM {} LIMIT {MAX_SCANNED_ROWS}) s",
        subject.quoted(&column),
        subject.quoted_table()
    );
    let mut profiles =
        [json!({"name": column.name, "type": column.column_type, "domain_of": column.domain_of})];
    let scanned_rows = scan(call, &mut subject, &source, &[column], &mut profiles).await?;
    let is_partial =
        scanned_rows == MAX_SCANNED_ROWS && has_unscanned_rows(call, &mut subject).await?;
    let limit = call.arguments.count("max_top_values");
    let top = frequent_values(call, &mut subject, limit.unwrap_or(DEFAULT_TOP_VALUES)).await?;
    let [mut profile] = profiles;
    profile["rows_est"] = subject.table.rows_est.into();
    profile["scanned_rows"] = scanned_rows.into();
    let mut profile = compact(profile);
    let count = top.values.len();
    profile["top_values"] = top.values.into();
    let output = Output::data(profile).rows(count, false);
    Ok(subject.with_caveat(partial_if(is_partial, output)))
}

/// A profile for each column from the server's statistics, without reading the table.
async fn statistics(subject: &mut NamedTable) -> Result<Vec<Value>, ToolError> {
    let table = &subject.table;
    let mut known = Vec::new();
    if subject.connection.family() == Family::Pgsql {
        let names = [json!(subject.schema), json!(table.name)];
        known = subject.connection.texts(PGSQL_STATISTICS, &names).await?;
    }
    let profile = |column: &Column| {
        let row = known.iter().find(|row| row.text(0) == column.name);
        let number = |at| row?.number::<f64>(at);
        // PostgreSQL gives a negative `n_distinct` as a fraction of the rows.
        let distinct = number(2).and_then(|distinct| match distinct {
            ..0.0 => Some((-distinct * table.rows_est? as f64).round() as u64),
            _ => Some(distinct as u64),
        });
        let mut indexes = table.indexes.iter();
        let index = indexes.find(|index| index.column_names() == [&column.name]);
        json!({
            "name": column.name,
            "null_fraction": number(1).or((!column.nullable).then_some(0.0)),
            "distinct_est": distinct.or(index.and_then(|index| index.cardinality)),
            "avg_bytes": number(3).map(|bytes| bytes as u64),
        })
    };
    Ok(table.columns.iter().map(profile).collect())
}

/// Reads all rows of `source` into the `profiles` of `columns`, and returns their number.
async fn scan(
    call: &Call,
    subject: &mut NamedTable,
    source: &str,
    columns: &[Column],
    profiles: &mut [Value],
) -> Result<u64, ToolError> {
    let aggregates = |column: &Column| {
        let name = subject.quoted(column);
        if column.is_time() || ORDERED_TYPES.contains(&column.base_type.as_str()) {
            format!(", count({name}), count(DISTINCT {name}), min({name}), max({name})")
        } else {
            format!(", count({name}), NULL, NULL, NULL")
        }
    };
    let aggregates: String = columns.iter().map(aggregates).collect();
    let sql = format!("SELECT count(*){aggregates} FROM {source}");
    let result = select(call, &mut subject.connection, &sql, 1).await?;
    let Some((rows, values)) = result.rows.first().and_then(|row| row.split_first()) else {
        return Err(ToolError::limit_exceeded(
            "bytes of profile",
            call.limits.bytes,
        ));
    };
    let rows = rows.as_u64().unwrap_or(0);
    for (profile, [filled, distinct, min, max]) in profiles.iter_mut().zip(values.as_chunks().0) {
        let nulls = rows.saturating_sub(filled.as_u64().unwrap_or(0));
        // Rounding upwards keeps a few NULLs from looking like none.
        let fraction = (nulls as f64 * 1e4 / rows.max(1) as f64).ceil() / 1e4;
        profile["null_fraction"] = fraction.into();
        for (key, value) in [("distinct_est", distinct), ("min", min), ("max", max)] {
            if !value.is_null() {
                profile[key] = value.clone();
            }
        }
    }
    Ok(rows)
}
