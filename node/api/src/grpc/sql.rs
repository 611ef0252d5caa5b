//! `quorumsql.admin.v1.Sql`.

use prost::Message as _;
use quorumsql_proto::admin::sql_server::Sql;
use quorumsql_proto::admin::{ExecuteRequest, ExecuteResponse, SqlResult, SqlRow, SqlValue};
use quorumsql_sql::{Session as _, SqlError, StatementResult, Value, lexer, value};
use tonic::{Request, Response, Status};

use super::MAX_DOCUMENT_BYTES;
use super::errors::IntoStatus;
use super::sessions::Sessions;

/// The largest request of the service Sql.
pub(super) const MAX_SQL_BYTES: usize = 4 << 20;

pub(super) struct SqlService(pub(super) Sessions);

impl Sql for SqlService {
    async fn execute(
        &self,
        request: Request<ExecuteRequest>,
    ) -> Result<Response<ExecuteResponse>, Status> {
        let mut session = self.0.open(&request)?;
        let ExecuteRequest { sql, parameters } = request.into_inner();
        let values_bytes: usize = parameters.iter().map(String::len).sum();
        if sql.len() + values_bytes > session.max_message_bytes() {
            return Err(Status::resource_exhausted(format!(
                "this account can send {} bytes of SQL at once",
                session.max_message_bytes()
            )));
        }
        let statements = lexer::statements(&sql);
        let mut values = distribute(&statements, parameters)?.into_iter();
        let (mut results, mut bytes) = (Vec::new(), 0);
        for (statement, number) in statements.iter().zip(1..) {
            let place = if statements.len() > 1 {
                format!("statement {number} of {}: ", statements.len())
            } else {
                String::new()
            };
            let answer = session
                .execute(statement, &values.next().unwrap_or_default())
                .await;
            let result = result(
                answer
                    .map_err(|error| SqlError {
                        message: format!("{place}{}", error.message),
                        ..error
                    })
                    .map_err(IntoStatus::into_status)?,
            );
            bytes += result.encoded_len();
            if bytes > MAX_DOCUMENT_BYTES {
                return Err(Status::resource_exhausted(format!(
                    "{place}the results exceed 64 MiB; use LIMIT"
                )));
            }
            results.push(result);
        }
        if session.status().in_transaction {
            return Err(Status::failed_precondition(
                "the transaction was rolled back: BEGIN and COMMIT must be in the same call",
            ));
        }
        Ok(Response::new(ExecuteResponse { results }))
    }
}

/// Divides `parameters` among the statements. Empty if the call has no parameters.
fn distribute(statements: &[&str], parameters: Vec<String>) -> Result<Vec<Vec<Value>>, Status> {
    if parameters.is_empty() {
        return Ok(Vec::new());
    }
    let places = |sql: &str| {
        let tokens = lexer::tokens(sql);
        tokens.iter().filter(|token| token.text == "?").count()
    };
    let counts: Vec<_> = statements.iter().map(|sql| places(sql)).collect();
    let wanted: usize = counts.iter().sum();
    if wanted != parameters.len() {
        return Err(Status::invalid_argument(format!(
            "the statements have {wanted} `?`, and the call has {} parameters",
            parameters.len()
        )));
    }
    let mut values = parameters.into_iter().map(Value::Text);
    let take = |count| values.by_ref().take(count).collect();
    Ok(counts.into_iter().map(take).collect())
}

fn result(answer: StatementResult) -> SqlResult {
    let cell = |cell: &Value| SqlValue {
        text: value::text(cell).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
    };
    match answer {
        StatementResult::Rows(rows) => SqlResult {
            columns: rows.columns.into_iter().map(|column| column.name).collect(),
            rows: rows
                .rows
                .into_iter()
                .map(|row| SqlRow {
                    values: row.iter().map(cell).collect(),
                })
                .collect(),
            warnings: rows.notices,
            ..SqlResult::default()
        },
        StatementResult::Done(done) => SqlResult {
            affected: done.affected,
            info: done.info,
            warnings: done.notices,
            ..SqlResult::default()
        },
    }
}
