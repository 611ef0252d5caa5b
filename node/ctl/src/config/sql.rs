//! `ctl sql`: runs admin statements over gRPC.

use anyhow::Context as _;
use quorumsql_host::user_file;
use quorumsql_proto::admin::sql_client::SqlClient;
use quorumsql_proto::admin::{ExecuteRequest, SqlResult};
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use serde_json::json;

use super::{answer, warn};
use crate::args::GrpcArgs;
use crate::output::{Format, write};
use crate::{columns, connect_for, line};

/// The size limit of one call of the service Sql.
const MAX_SQL_BYTES: usize = 4 << 20;

pub(super) async fn run(
    connection: &GrpcArgs,
    sql: Option<String>,
    format: Format,
) -> anyhow::Result<()> {
    let from_input =
        || user_file::read_from(std::io::stdin(), MAX_SQL_BYTES).and_then(user_file::require_utf8);
    let sql = sql
        .map_or_else(from_input, Ok)
        .context("cannot read the statements")?;
    let mut client = SqlClient::new(connect_for(connection, CALL_TIME).await?)
        .max_decoding_message_size(MAX_DOCUMENT_BYTES);
    let request = ExecuteRequest {
        sql,
        ..ExecuteRequest::default()
    };
    for result in answer(client.execute(request).await)?.results {
        // Like ProxySQL, the node answers the SET of an unknown variable with an OK that carries an
        // error. Scripts rely on going on, so the exit code stays 0.
        if format == Format::Text
            && let Some(error) = result.info.strip_prefix("ERROR: ")
        {
            eprint!("{}", line(&format!("error: {error}")));
            continue;
        }
        warn(&result.warnings);
        write(&render(result, format))?;
    }
    Ok(())
}

fn render(result: SqlResult, format: Format) -> String {
    let SqlResult {
        columns: names,
        rows,
        affected,
        info,
        warnings,
    } = result;
    let rows = rows
        .into_iter()
        .map(|row| row.values.into_iter().map(|value| value.text));
    match format {
        Format::Json => {
            let rows: Vec<Vec<_>> = rows.map(Iterator::collect).collect();
            let answer = json!({ "columns": names, "rows": rows, "affected": affected, "info": info, "warnings": warnings });
            line(&answer.to_string())
        }
        Format::Text if !names.is_empty() => {
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            columns(
                &names,
                rows.map(|row| {
                    row.map(|text| text.unwrap_or_else(|| "NULL".into()))
                        .collect()
                }),
            )
        }
        Format::Text if info.is_empty() => format!("OK, {affected} affected\n"),
        Format::Text => line(&format!("OK, {info}")),
    }
}
