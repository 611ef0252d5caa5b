//! Errors as JSON, with the codes of gRPC.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorumsql_api::grpc::reason_of;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// The answer to a request that has failed.
#[derive(Debug)]
pub(crate) struct ApiError {
    http: StatusCode,
    code: Code,
    reason: Option<String>,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            http: describe(code).1,
            code,
            reason: None,
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(Code::InvalidArgument, message.to_string())
    }

    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(Code::Internal, message.to_string())
    }

    /// Overrides the HTTP status, for cases that HTTP distinguishes and gRPC does not.
    pub(crate) fn with_http(self, http: StatusCode) -> Self {
        Self { http, ..self }
    }

    pub(crate) fn to_json(&self) -> Value {
        let code = describe(self.code).0;
        let reason = self.reason.as_deref().unwrap_or(code);
        json!({ "error": { "code": code, "reason": reason, "message": self.message } })
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self {
            reason: reason_of(&status),
            ..Self::new(status.code(), status.message())
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let headers = [(header::CONTENT_TYPE, crate::reply::JSON)];
        (self.http, headers, format!("{}\n", self.to_json())).into_response()
    }
}

/// The name and HTTP status of a code, as in `google/rpc/code.proto`.
fn describe(code: Code) -> (&'static str, StatusCode) {
    match code {
        Code::InvalidArgument => ("INVALID_ARGUMENT", StatusCode::BAD_REQUEST),
        Code::FailedPrecondition => ("FAILED_PRECONDITION", StatusCode::BAD_REQUEST),
        Code::OutOfRange => ("OUT_OF_RANGE", StatusCode::BAD_REQUEST),
        Code::Unauthenticated => ("UNAUTHENTICATED", StatusCode::UNAUTHORIZED),
        Code::PermissionDenied => ("PERMISSION_DENIED", StatusCode::FORBIDDEN),
        Code::NotFound => ("NOT_FOUND", StatusCode::NOT_FOUND),
        Code::Aborted => ("ABORTED", StatusCode::CONFLICT),
        Code::AlreadyExists => ("ALREADY_EXISTS", StatusCode::CONFLICT),
        Code::ResourceExhausted => ("RESOURCE_EXHAUSTED", StatusCode::TOO_MANY_REQUESTS),
        Code::Unimplemented => ("UNIMPLEMENTED", StatusCode::NOT_IMPLEMENTED),
        Code::Unavailable => ("UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
        Code::DeadlineExceeded => ("DEADLINE_EXCEEDED", StatusCode::GATEWAY_TIMEOUT),
        Code::Ok | Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            ("INTERNAL", StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}
