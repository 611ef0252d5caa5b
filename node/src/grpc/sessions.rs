//! Each call of Config and Sql is an admin session, so that rights, guards and audit are those of the admin ports.

use quorumsql_raft::command::Rejection;
use quorumsql_raft::revisions::RevisionError;
use tonic::service::Interceptor;
use tonic::{Code, Request, Status};

use super::credentials::{Credentials, Right};
use super::details::{refused, with_reason};
use crate::admin::{AdminServer, AdminSession, Audience, ConfigError};
use crate::sql_server::SqlError;

/// Opens the sessions of one service.
#[derive(Clone)]
pub(super) struct Sessions {
    pub(super) admin: AdminServer,
    pub(super) credentials: Credentials,
    /// What all calls of the service need.
    pub(super) right: Right,
}

impl Sessions {
    pub(super) fn open<T>(&self, request: &Request<T>) -> Result<AdminSession, Status> {
        let user = self.credentials.check(request, self.right)?;
        let audience = if self.credentials.check(request, Right::Change).is_ok() {
            Audience::Admin
        } else {
            Audience::Stats
        };
        let peer = request
            .remote_addr()
            .ok_or_else(|| Status::internal("the client has no address"))?;
        Ok(self
            .admin
            .grpc_session(user, audience, peer.ip().to_canonical())?)
    }
}

/// Requests can be large, so the account is checked before they are read.
impl Interceptor for Sessions {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.credentials
            .check(&request, self.right)
            .map(|_| request)
    }
}

impl From<SqlError> for Status {
    fn from(
        SqlError {
            mysql_code,
            mysql_state,
            pgsql_state,
            message,
        }: SqlError,
    ) -> Self {
        refused(&Rejection {
            mysql_code,
            mysql_state,
            pgsql_state,
            message: message.replacen("ProxySQL Admin Error: ", "", 1),
        })
    }
}

impl From<ConfigError> for Status {
    fn from(error: ConfigError) -> Self {
        let (code, reason) = match error {
            ConfigError::Refused(error) => return error.into(),
            ConfigError::Document(_) => (Code::InvalidArgument, "INVALID"),
            ConfigError::Revision(RevisionError::Unknown { .. }) => (Code::NotFound, "NOT_FOUND"),
            ConfigError::Revision(_) | ConfigError::Sqlite(_) => (Code::Internal, "STORAGE"),
        };
        with_reason(code, reason, &error.to_string())
    }
}
