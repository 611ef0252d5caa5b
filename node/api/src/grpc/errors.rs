//! The gRPC status of each error of the admin and failover crates.

use quorumsql_admin::ConfigError;
use quorumsql_failover::command::CommandError;
use quorumsql_sql::SqlError;
use quorumsql_store::command::{Rejection, RejectionKind};
use quorumsql_store::revisions::RevisionError;
use tonic::{Code, Status};

use super::details::{refused, with_reason};

/// Stands in for `From`, which this crate cannot implement between types of two other crates.
pub(super) trait IntoStatus {
    fn into_status(self) -> Status;
}

impl IntoStatus for SqlError {
    fn into_status(self) -> Status {
        refused(&Rejection {
            mysql_code: self.mysql_code,
            mysql_state: self.mysql_state,
            pgsql_state: self.pgsql_state,
            message: self.message.replacen(Rejection::ADMIN_PREFIX, "", 1),
            kind: RejectionKind::Other,
        })
    }
}

impl IntoStatus for ConfigError {
    fn into_status(self) -> Status {
        let (code, reason) = match self {
            Self::Refused(error) => return error.into_status(),
            Self::Document(_) => (Code::InvalidArgument, "INVALID"),
            Self::Revision(RevisionError::Unknown { .. }) => (Code::NotFound, "NOT_FOUND"),
            Self::Revision(_) | Self::Sqlite(_) => (Code::Internal, "STORAGE"),
        };
        with_reason(code, reason, &self.to_string())
    }
}

impl IntoStatus for CommandError {
    fn into_status(self) -> Status {
        let (code, reason) = match &self {
            Self::Invalid(_) => (Code::InvalidArgument, "INVALID"),
            Self::NotFound(_) => (Code::NotFound, "NOT_FOUND"),
            Self::Refused { reason, .. } => (Code::FailedPrecondition, reason.as_str()),
            Self::Conflict(_) => (Code::Aborted, "CONFLICT"),
            Self::Unavailable(_) => (Code::Unavailable, "READ_ONLY"),
            Self::Unknown(_) => (Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
        };
        with_reason(code, &reason.to_ascii_uppercase(), &self.to_string())
    }
}
