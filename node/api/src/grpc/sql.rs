//! `quorumsql.admin.v1.Sql`.

use std::task::{Context, Poll};

use prost::Message as _;
use quorumsql_admin::Audience;
use quorumsql_proto::admin::sql_server::{Sql, SqlServer};
use quorumsql_proto::admin::{ExecuteRequest, ExecuteResponse, SqlResult, SqlRow, SqlValue};
use quorumsql_sql::{Session as _, SqlError, StatementResult, Value, lexer, value};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Request, Response, Status};

use super::MAX_DOCUMENT_BYTES;
use super::errors::IntoStatus;
use super::limits::{MAX_SQL_BYTES, MAX_STATS_BYTES};
use super::sessions::Sessions;

#[derive(Clone)]
pub(super) struct SqlService(pub(super) Sessions);

impl NamedService for SqlService {
    const NAME: &str = SqlServer::<Self>::NAME;
}

/// Serves each call under the limit of its account, which the interceptor has noted.
impl Service<http::Request<Body>> for SqlService {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let max_bytes = match request.extensions().get() {
            Some(Audience::Admin) => MAX_SQL_BYTES,
            _ => MAX_STATS_BYTES,
        };
        let server = SqlServer::new(self.clone());
        server.max_decoding_message_size(max_bytes).call(request)
    }
}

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
        let sql = lexer::without_hash_comments(&sql);
        let statements = lexer::statements(&sql);
        let mut values = distribute(&statements, parameters)?.into_iter();
        let mut results = Vec::new();
        let mut bytes = 0;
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
