//! Exit codes by which scripts tell failures apart.

use quorumsql_host::escape::one_line;
use tonic::{Code, Status};

/// An error with its exit code.
#[derive(thiserror::Error, Debug)]
#[error("{message}")]
pub struct ExitError {
    /// The status with which the process exits.
    pub exit_code: u8,
    message: String,
}

impl ExitError {
    pub(super) fn new(exit_code: u8, message: &str) -> Self {
        Self {
            exit_code,
            message: one_line(message).into_owned(),
        }
    }

    /// Exit code 8: the command worked, but found differences or failed checks.
    pub(super) fn differences(message: &str) -> Self {
        Self {
            exit_code: 8,
            message: message.to_owned(),
        }
    }
}

impl From<Status> for ExitError {
    fn from(status: Status) -> Self {
        let exit_code = match status.code() {
            Code::NotFound => 3,
            Code::Aborted => 4,
            Code::Unavailable => 5,
            Code::Unauthenticated | Code::PermissionDenied => 6,
            // A timeout or a lost connection: a change may have been committed.
            Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => 7,
            _ => 1,
        };
        Self {
            exit_code,
            message: explain(&status),
        }
    }
}

/// Returns the node's message on one line. For a refused login, adds how to give a password.
pub(crate) fn explain(status: &Status) -> String {
    let message = one_line(status.message());
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => format!(
            "{message}. Give the password with --password-file FILE or QUORUMSQL_ADMIN_PASSWORD, \
             and another account with --user. On a node's host, root needs no password if it names no --endpoint"
        ),
        _ => message.into_owned(),
    }
}
