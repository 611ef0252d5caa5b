//! The tools that show some of a table's rows or values.

use std::hash::{BuildHasher, RandomState};

use quorumsql_ai_sql::connection::Family;
use quorumsql_ai_sql::raw::ValueKind;
use quorumsql_ai_sql::read_only::{Tokens, check_condition};
use quorumsql_ai_sql::schema::{Part, TableKind};
use quorumsql_ai_sql::value::encode;
use quorumsql_ai_tool::ToolError;
use serde_json::{Value, json};

use super::result::row_set;
use super::run::select;
use super::subject::NamedTable;
use crate::call::Call;
use crate::output::Output;

/// Most rows that are counted or shuffled.
pub(super) const MAX_SCANNED_ROWS: u64 = 100_000;

/// The number of rows from which the random sample of a larger table is drawn.
const LARGE_TABLE_DRAW: u64 = 10_000;

const ONLY_FIRST_ROWS: &str = "only the first 100000 rows were read, and every figure \
    describes only those; for all rows, use run_sql_readonly";

const DEFAULT_ROWS: usize = 20;
const DEFAULT_VALUES: usize = 50;

/// A column's most frequent values.
pub(super) struct Frequent {
    /// Objects of `value` and `count`.
    pub(super) values: Vec<Value>,
    pub(super) truncated: bool,
    pub(super) scanned_rows: Value,
}

pub(super) async fn sample_rows(call: &Call) -> Result<Output, ToolError> {
    let arguments = &call.arguments;
    let mut subject = NamedTable::open(call, &[Part::Columns, Part::Indexes]).await?;
    let named = arguments.texts("columns").into_iter();
    let mut columns = named
        .map(|name| subject.column(name))
        .collect::<Result<Vec<_>, _>>()?;
    // `*` would fail for an account that may read only some columns.
    if columns.is_empty() {
        columns.extend(&subject.table.columns);
    }
    let columns: Vec<_> = columns.iter().map(|one| subject.quoted(one)).collect();
    let columns = columns.join(", ");
    let condition = condition(call, &subject)?;
    let order = arguments.text("order_by").filter(|text| !text.is_empty());
    let mut is_partial = false;
    let query = match (arguments.text("method"), order) {
        (Some("random"), Some(_)) => {
            return Err(ToolError::argument(
                "order_by",
                "left out of a random sample",
            ));
        }
        (Some("random"), None) => {
            let source = random_part(&subject, &condition);
            is_partial = source.is_none() && is_large(&subject);
            shuffled(&subject, &columns, &condition, source)
        }
        (_, order) => {
            let order = order.map(|text| order_by(&subject, text)).transpose()?;
            let table = subject.quoted_table();
            let order = order.unwrap_or_default();
            format!("SELECT {columns} FROM {table} WHERE {condition}{order}")
        }
    };
    let limit = arguments.count("limit").unwrap_or(DEFAULT_ROWS);
    let sql = format!("{query} LIMIT {limit}");
    let result = select(call, &mut subject.connection, &sql, limit).await?;
    let mut output = row_set(call, &subject.connection, result, "rows")?;
    if is_partial {
        output.value["drawn_from"] = format!("the first {MAX_SCANNED_ROWS} matching rows").into();
    }
    Ok(subject.with_caveat(output))
}

pub(super) async fn sample_distinct(call: &Call) -> Result<Output, ToolError> {
    let mut subject = NamedTable::open(call, &[Part::Columns]).await?;
    let limit = call.arguments.count("limit").unwrap_or(DEFAULT_VALUES);
    let frequent = frequent_values(call, &mut subject, limit).await?;
    // A result that was cut leaves the connection unable to ask.
    let is_partial = frequent.scanned_rows == MAX_SCANNED_ROWS
        && (frequent.truncated || has_unscanned_rows(call, &mut subject).await?);
    let count = frequent.values.len();
    let value = json!({
        "values": frequent.values,
        "truncated": frequent.truncated,
        "scanned_rows": frequent.scanned_rows,
    });
    let output = Output::data(value).rows(count, frequent.truncated);
    Ok(subject.with_caveat(partial_if(is_partial, output)))
}

/// Whether more than [`MAX_SCANNED_ROWS`] meet the call's `where`.
pub(super) async fn has_unscanned_rows(
    call: &Call,
    subject: &mut NamedTable,
) -> Result<bool, ToolError> {
    let sql = format!(
        "SELECT 1 FROM {} WHERE {} LIMIT 1 OFFSET {MAX_SCANNED_ROWS}",
        subject.quoted_table(),
        condition(call, subject)?,
    );
    let result = select(call, &mut subject.connection, &sql, 1).await?;
    Ok(!result.rows.is_empty())
}

/// Marks a result that describes only the first rows of its table.
pub(super) fn partial_if(is_partial: bool, mut output: Output) -> Output {
    if is_partial {
        output.truncated = true;
        output.value["truncated"] = true.into();
        output.value["hint"] = ONLY_FIRST_ROWS.into();
    }
    output
}

/// The `limit` most frequent values of the call's column.
pub(super) async fn frequent_values(
    call: &Call,
    subject: &mut NamedTable,
    limit: usize,
) -> Result<Frequent, ToolError> {
    let column = subject.column(call.arguments.required_text("column")?)?;
    // PostgreSQL has no equality for these types, so they are grouped as text.
    let is_opaque = subject.connection.family() == Family::Pgsql
        && ["json", "xml", "point", "polygon"].contains(&column.base_type.as_str());
    let cast = if is_opaque { "::text" } else { "" };
    let sql = format!(
        "SELECT v, count(*), sum(count(*)) OVER () \
         FROM (SELECT {}{cast} AS v FROM {} WHERE {} LIMIT {MAX_SCANNED_ROWS}) s \
         GROUP BY v ORDER BY 2 DESC, 1",
        subject.quoted(column),
        subject.quoted_table(),
        condition(call, subject)?,
    );
    let result = select(call, &mut subject.connection, &sql, limit).await?;
    // SUM returns a decimal, which arrives as a string.
    let scanned_rows = match result.rows.first().and_then(|row| row.last()) {
        Some(Value::String(digits)) => encode(ValueKind::Integer, digits),
        Some(number) => number.clone(),
        None => 0.into(),
    };
    let entry = |row: &Vec<Value>| json!({"value": row.first(), "count": row.get(1)});
    Ok(Frequent {
        values: result.rows.iter().map(entry).collect(),
        truncated: result.truncation.is_some(),
        scanned_rows,
    })
}

/// The call's `where`, in parentheses.
fn condition(call: &Call, subject: &NamedTable) -> Result<String, ToolError> {
    let text = call.arguments.text("where").unwrap_or_default();
    if text.trim().is_empty() {
        return Ok("1 = 1".into());
    }
    check_condition(subject.connection.dialect(), text)?;
    // The line break ends a comment.
    Ok(format!("({text}\n)"))
}

/// The ORDER BY clause for a list such as `a DESC, b`.
fn order_by(subject: &NamedTable, text: &str) -> Result<String, ToolError> {
    let wrong = || ToolError::argument("order_by", "a list of columns, such as `a DESC, b`");
    let tokens = Tokens::new(subject.connection.dialect(), text);
    let mut keys = Vec::new();
    let mut at = 0;
    loop {
        let column = subject.column(&tokens.name(at).ok_or_else(wrong)?)?;
        let direction = if tokens.is(at + 1, "DESC") {
            " DESC"
        } else {
            ""
        };
        keys.push(subject.quoted(column) + direction);
        at += 1 + usize::from(tokens.is_any(at + 1, &["ASC", "DESC"]));
        if at == tokens.count() {
            return Ok(format!(" ORDER BY {}", keys.join(", ")));
        }
        if !tokens.is_symbol(at, b',') {
            return Err(wrong());
        }
        at += 1;
    }
}

fn is_large(subject: &NamedTable) -> bool {
    subject.table.rows_est.unwrap_or(0) > MAX_SCANNED_ROWS
}

/// The FROM clause for a random part of a large table, if the server can choose one.
fn random_part(subject: &NamedTable, condition: &str) -> Option<String> {
    // A query with a condition samples from the filtered rows: a random part of the table might
    // have no row that meets it.
    if !is_large(subject) || condition != "1 = 1" {
        return None;
    }
    let table = subject.quoted_table();
    let share = LARGE_TABLE_DRAW as f64 / subject.table.rows_est? as f64;
    match (subject.connection.family(), integer_key(subject)) {
        (Family::Pgsql, _) if subject.table.kind != TableKind::Foreign => {
            let percent = 100.0 * share;
            Some(format!(
                "{table} TABLESAMPLE SYSTEM ({percent:.9}) LIMIT {MAX_SCANNED_ROWS}"
            ))
        }
        (Family::Mysql | Family::Mariadb, Some(key)) => {
            let chance = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
            let place = chance * (1.0 - share);
            Some(format!(
                "{table} WHERE {key} >= \
                 (SELECT floor(min({key}) * (1 - {place:.9}) + max({key}) * {place:.9}) FROM {table}) \
                 ORDER BY {key} LIMIT {LARGE_TABLE_DRAW}"
            ))
        }
        _ => None,
    }
}

/// A query for rows in random order, which never sorts a large table: the rows are those of `part`,
/// or else the first that meet `condition`.
fn shuffled(subject: &NamedTable, columns: &str, condition: &str, part: Option<String>) -> String {
    let table = subject.quoted_table();
    let first = || format!("{table} WHERE {condition} LIMIT {MAX_SCANNED_ROWS}");
    let source = part.unwrap_or_else(first);
    let function = match subject.connection.family() {
        Family::Mysql | Family::Mariadb => "rand",
        Family::Pgsql | Family::Sqlite => "random",
    };
    format!("SELECT * FROM (SELECT {columns} FROM {source}) s ORDER BY {function}()")
}

/// The first column of the primary key, if it is an integer.
fn integer_key(subject: &NamedTable) -> Option<String> {
    let column = subject.column(subject.table.primary_key().first()?).ok()?;
    let types = ["smallint", "mediumint", "int", "bigint"];
    let is_integer = types.contains(&column.base_type.as_str());
    is_integer.then(|| subject.quoted(column))
}
