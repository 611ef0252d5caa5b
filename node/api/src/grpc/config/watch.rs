//! `Config.Watch`. The history is read at the client's pace, so a slow client costs no memory and
//! never misses a revision silently.

use futures::StreamExt as _;
use futures::stream::{BoxStream, try_unfold};
use quorumsql_admin::AdminSession;
use quorumsql_proto::admin::{Revision, WatchRequest};
use quorumsql_store::command::{Applied, ReadLevel};
use quorumsql_store::revisions;
use tokio::sync::watch::Receiver;
use tonic::{Request, Status};

use super::messages;
use crate::grpc::credentials::{Credentials, Right};
use crate::grpc::errors::IntoStatus;
use crate::grpc::sessions::Sessions;

struct Watcher {
    session: AdminSession,
    applied: Receiver<Applied>,
    credentials: Credentials,
    request: Request<WatchRequest>,
    module: Option<&'static str>,
    /// The last revision that was looked at.
    after: u64,
}

pub(super) async fn start(
    sessions: &Sessions,
    applied: Receiver<Applied>,
    request: Request<WatchRequest>,
) -> Result<BoxStream<'static, Result<Revision, Status>>, Status> {
    let mut session = sessions.open(&request)?;
    let module = messages::optional_module(&request.get_ref().module)?;
    let present = session
        .read_config(ReadLevel::Auto, |connection| {
            Ok(revisions::current(connection)?)
        })
        .await
        .map_err(IntoStatus::into_status)?;
    let after = request.get_ref().after_revision.unwrap_or(present);
    if after > present {
        return Err(Status::not_found(format!(
            "there is no revision {after}: this node is at {present}"
        )));
    }
    let watcher = Watcher {
        session,
        applied,
        credentials: sessions.credentials.clone(),
        request,
        module,
        after,
    };
    Ok(try_unfold(watcher, |mut watcher| async {
        Ok(Some((watcher.next().await?, watcher)))
    })
    .boxed())
}

impl Watcher {
    async fn next(&mut self) -> Result<Revision, Status> {
        loop {
            let module = self.module;
            let after = self.after;
            self.applied
                .wait_for(|applied| applied.revision > after)
                .await
                .map_err(|_| Status::unavailable("this node is stopping"))?;
            // Check again at each revision, so that a removed account gets no more.
            self.credentials.check(&self.request, Right::Change)?;
            self.after += 1;
            let reading = self
                .session
                .read_config(ReadLevel::Local, move |connection| {
                    let changes = messages::changes(&revisions::between(
                        connection,
                        module.as_slice(),
                        after,
                        after + 1,
                    )?);
                    let next = revisions::history(connection, module, after, u32::MAX)?
                        .pop()
                        .filter(|next| next.revision == after + 1);
                    Ok(next.map(|next| Revision {
                        changes: Some(changes),
                        ..messages::revision(next)
                    }))
                });
            if let Some(revision) = reading.await.map_err(IntoStatus::into_status)? {
                return Ok(revision);
            }
        }
    }
}
