//! The types with which a curated tool's values reach the server.
//!
//! MySQL converts any type. PostgreSQL does not: `current_date - $1` takes no `bigint`, a `uuid` is
//! compared with no `text`, and `$1 IS NULL` takes no parameter without a type. So a tool has a few
//! *signatures*, and keeps the first that the server accepts.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorumsql_ai_tool::ToolError;
use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::pgsql::backend::oid;
use quorumsql_wire::sql::Dialect;
use serde_json::Value;

use super::parameter::{Declared, Type};

/// The OIDs of a type and of its array.
type Oids = (u32, u32);
const BIGINT: Oids = (oid::INT8, 1016);
const INT: Oids = (oid::INT4, 1007);
const TEXT: Oids = (oid::TEXT, 1009);
/// The server infers the type, as for a quoted literal. Strings try this first, because `text`
/// would silently change comparisons with `citext` and `char(n)`.
const INFERRED: Oids = (0, 0);

/// A `DOUBLE` holds every integer below this.
const EXACT: f64 = (1_u64 << 53) as f64;

#[derive(Debug)]
pub(crate) struct ParameterTypes {
    declared: Vec<Type>,
    /// In the order of preference; never empty.
    signatures: Vec<Vec<u32>>,
    /// The index of the signature that has worked last.
    accepted: AtomicUsize,
}

impl ParameterTypes {
    pub(super) fn new(parameters: &[Declared]) -> Self {
        let choices = [
            (BIGINT, INFERRED),
            (BIGINT, TEXT),
            (INT, INFERRED),
            (INT, TEXT),
        ];
        let typed = choices.map(|(integer, string)| {
            Vec::from_iter(parameters.iter().map(|it| oid_of(it, integer, string)))
        });
        let mut signatures = Vec::new();
        for signature in typed
            .into_iter()
            .chain([vec![INFERRED.0; parameters.len()]])
        {
            if !signatures.contains(&signature) {
                signatures.push(signature);
            }
        }
        Self {
            declared: parameters.iter().map(|it| it.kind).collect(),
            signatures,
            accepted: AtomicUsize::new(0),
        }
    }

    /// Runs `attempt` with one signature after the other, while the server refuses the types.
    pub(crate) async fn with_signature<T, F>(
        &self,
        attempt: impl Fn(Vec<u32>) -> F,
    ) -> Result<T, ToolError>
    where
        F: Future<Output = Result<T, ToolError>>,
    {
        let first = self.accepted.load(Ordering::Relaxed);
        let mut at = first;
        loop {
            let error = match attempt(self.signatures[at].clone()).await {
                Ok(result) => {
                    self.accepted.store(at, Ordering::Relaxed);
                    return Ok(result);
                }
                Err(error) => error,
            };
            at = (at + 1) % self.signatures.len();
            // Other types may also find a function or an operator.
            let is_type_error = matches!(
                error.server_kind(),
                Some(ServerErrorKind::TypeMismatch | ServerErrorKind::UnknownFunction)
            );
            if at == first || !is_type_error {
                return Err(error);
            }
        }
    }

    /// The values as a connection sends them. MySQL has no arrays, and gets JSON text.
    pub(crate) fn encode(&self, dialect: Dialect, values: &[Value]) -> Vec<Value> {
        let encode = |(value, kind): (&Value, &Type)| match (dialect, value) {
            (Dialect::Pgsql, Value::Array(items)) => Value::from(array_literal(items)),
            (Dialect::Mysql, Value::Array(_)) => Value::from(value.to_string()),
            (Dialect::Mysql, _) if *kind == Type::Number => {
                let double = value.as_f64().filter(|number| number.abs() < EXACT);
                double.map_or_else(|| value.clone(), Value::from)
            }
            _ => value.clone(),
        };
        values.iter().zip(&self.declared).map(encode).collect()
    }
}

fn oid_of(parameter: &Declared, integer: Oids, string: Oids) -> u32 {
    match parameter.kind {
        Type::String => string.0,
        Type::Integer => integer.0,
        Type::Number => oid::NUMERIC,
        Type::Boolean => oid::BOOL,
        Type::Array if parameter.item() == Type::Integer => integer.1,
        Type::Array => string.1,
    }
}

/// Each string is quoted, so that a comma, a brace or the word NULL stays text.
fn array_literal(items: &[Value]) -> String {
    let literal = |item: &Value| match item.as_str() {
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        None => item.to_string(),
    };
    format!(
        "{{{}}}",
        Vec::from_iter(items.iter().map(literal)).join(",")
    )
}
