//! `google.rpc.ErrorInfo`: the reason word of a refusal, for programs.

use prost::Message;
use quorumsql_errors::NodeError;
use quorumsql_store::command::Rejection;
use tonic::{Code, Status};

/// `google.rpc.Status`, which travels in `grpc-status-details-bin`.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.ErrorInfo`.
#[derive(Clone, PartialEq, Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
}

/// Converts a refusal into a gRPC status with a reason word.
pub(super) fn refused(rejection: &Rejection) -> Status {
    let (code, reason) = match rejection.error() {
        Some(NodeError::ConfigReadOnly) => (Code::Unavailable, "READ_ONLY"),
        Some(NodeError::RevisionConflict) => (Code::Aborted, "CONFLICT"),
        Some(NodeError::ChangeTooLarge) => (Code::ResourceExhausted, "TOO_LARGE"),
        Some(error) if error.is_transient() => (Code::ResourceExhausted, "QUEUE_FULL"),
        Some(NodeError::ChangeUnknown) => (Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
        _ => (Code::FailedPrecondition, "REFUSED"),
    };
    with_reason(code, reason, &rejection.message)
}

/// An error whose details carry `reason`.
pub(super) fn with_reason(code: Code, reason: &str, message: &str) -> Status {
    let info = ErrorInfo {
        reason: reason.into(),
        domain: "quorumsql".into(),
    };
    let details = vec![Any {
        type_url: "type.googleapis.com/google.rpc.ErrorInfo".into(),
        value: info.encode_to_vec(),
    }];
    let status = RpcStatus {
        code: code.into(),
        message: message.into(),
        details,
    };
    Status::with_details(code, message, status.encode_to_vec().into())
}

/// The reason word in the details of `status`.
pub fn reason_of(status: &Status) -> Option<String> {
    let details = RpcStatus::decode(status.details()).ok()?.details;
    Some(ErrorInfo::decode(&details.first()?.value[..]).ok()?.reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_keep_their_text_and_get_code_and_reason() {
        for (mysql_code, pgsql_state, code, reason) in [
            (1290, "25006", Code::Unavailable, "READ_ONLY"),
            (1213, "40001", Code::Aborted, "CONFLICT"),
            (1153, "54000", Code::ResourceExhausted, "TOO_LARGE"),
            (1205, "53000", Code::ResourceExhausted, "QUEUE_FULL"),
            (1105, "08007", Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
            (1045, "28000", Code::FailedPrecondition, "REFUSED"),
        ] {
            let rejection = Rejection {
                mysql_code,
                mysql_state: String::new(),
                pgsql_state: pgsql_state.into(),
                message: "why".into(),
                kind: Default::default(),
            };
            let status = refused(&rejection);
            assert_eq!((status.code(), status.message()), (code, "why"));
            let details = RpcStatus::decode(status.details())
                .expect("google.rpc.Status")
                .details;
            let info = ErrorInfo::decode(&details[0].value[..]).expect("google.rpc.ErrorInfo");
            assert_eq!(
                (info.reason.as_str(), info.domain.as_str()),
                (reason, "quorumsql")
            );
        }
    }
}
