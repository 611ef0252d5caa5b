//! Runs each call of Config and Sql in an admin session, so that rights, guards and audit are the
//! same as on the admin ports.

use quorumsql_admin::{AdminServer, AdminSession, Audience};
use quorumsql_store::command::Channel;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::channel_of;
use super::credentials::{Credentials, Right};
use super::errors::IntoStatus;

/// Opens the sessions of one service.
#[derive(Clone)]
pub(super) struct Sessions {
    pub(super) admin: AdminServer,
    pub(super) credentials: Credentials,
    /// The right that all calls of the service need.
    pub(super) right: Right,
}

impl Sessions {
    fn audience<T>(&self, request: &Request<T>) -> Audience {
        if self.credentials.check(request, Right::Change).is_ok() {
            Audience::Admin
        } else {
            Audience::Stats
        }
    }

    pub(super) fn open<T>(&self, request: &Request<T>) -> Result<AdminSession, Status> {
        let user = self.credentials.check(request, self.right)?;
        let audience = self.audience(request);
        let peer = request
            .remote_addr()
            .ok_or_else(|| Status::internal("the client has no address"))?;
        let session = self
            .admin
            .grpc_session(user, audience, peer.ip().to_canonical())
            .map_err(IntoStatus::into_status)?;
        Ok(match channel_of(request) {
            Channel::Web => session.through_web(),
            _ => session,
        })
    }
}

/// Checks the account before the request is read, because requests can be large.
impl Interceptor for Sessions {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.credentials.check(&request, self.right)?;
        let audience = self.audience(&request);
        request.extensions_mut().insert(audience);
        Ok(request)
    }
}
