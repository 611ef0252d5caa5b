//! `quorumsql.admin.v1.Config`.

pub(super) mod messages;
mod watch;

use futures::stream::BoxStream;
use quorumsql_admin::{AdminSession, ChangeSet, CommitReport, ConfigError, StagedEdits};
use quorumsql_documents::plan::Goal;
use quorumsql_documents::{Document, stored, yaml};
use quorumsql_proto::admin::config_server::Config;
use quorumsql_proto::admin::{
    ApplyRequest, CommitResponse, DiffRequest, DiffResponse, GetConfigRequest, GetConfigResponse,
    HistoryRequest, HistoryResponse, Revision, RollbackRequest, WatchRequest,
};
use quorumsql_raft::Consensus;
use quorumsql_store::command::{Layer, ReadLevel};
use quorumsql_store::revisions::{self, Baseline};
use quorumsql_store::tables::Schema;
use tonic::{Code, Request, Response, Status};

use self::messages::Version;
use super::sessions::Sessions;
use crate::grpc::errors::IntoStatus;

/// The number of revisions that History lists by default.
const DEFAULT_LIMIT: u32 = 20;

pub(super) struct ConfigService {
    pub(super) consensus: Consensus,
    pub(super) sessions: Sessions,
}

impl ConfigService {
    async fn diff_to_file(&self, session: &mut AdminSession) -> Result<DiffResponse, Status> {
        let reading =
            session.read_config(ReadLevel::Auto, |tables| Ok(revisions::current(tables)?));
        let revision = reading.await.map_err(IntoStatus::into_status)?;
        let comparing = self.sessions.admin.local().compare_file();
        let rows = comparing
            .ok_or_else(|| Status::not_found("this node serves no file"))?
            .await
            .map_err(|_| Status::unavailable("too many requests wait for the file"))?
            .map_err(Status::failed_precondition)?;
        Ok(DiffResponse {
            changes: Some(messages::changes(&rows)),
            revision,
            warnings: session.take_warnings(),
        })
    }
}

impl Config for ConfigService {
    type WatchStream = BoxStream<'static, Result<Revision, Status>>;

    async fn get(
        &self,
        request: Request<GetConfigRequest>,
    ) -> Result<Response<GetConfigResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let GetConfigRequest {
            modules,
            from,
            with_defaults,
            json,
        } = request.into_inner();
        let modules = messages::modules(&modules)?;
        let from = messages::version(&from, Layer::Runtime)?;
        let reading = session.read_config(ReadLevel::Auto, move |connection| {
            let mut document =
                Document::read(Schema::of(connection)?, &modules, |table| match from {
                    Version::Layer(layer) => Ok(stored::rows(connection, table, layer)?),
                    Version::Revision(revision) => revisions::rows_at(connection, table, revision),
                })?;
            document.mask();
            if !with_defaults {
                document.drop_defaults(Schema::of(connection)?);
            }
            Ok((
                if json {
                    yaml::write_json(&document)
                } else {
                    yaml::write(&document)
                },
                revisions::current(connection)?,
            ))
        });
        let (document, revision) = reading.await.map_err(IntoStatus::into_status)?;
        Ok(Response::new(GetConfigResponse {
            document,
            revision,
            warnings: session.take_warnings(),
        }))
    }

    async fn diff(&self, request: Request<DiffRequest>) -> Result<Response<DiffResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let DiffRequest { modules, from, to } = request.into_inner();
        if to.eq_ignore_ascii_case("file") {
            let from = messages::version(&from, Layer::Runtime)?;
            if from != Version::Layer(Layer::Runtime) || !modules.is_empty() {
                return Err(Status::invalid_argument(
                    "the file can only be compared as a whole, with runtime",
                ));
            }
            return self.diff_to_file(&mut session).await.map(Response::new);
        }
        let modules: Vec<_> = messages::modules(&modules)?
            .iter()
            .map(|module| module.name)
            .collect();
        let sides = [
            messages::version(&from, Layer::Runtime)?,
            messages::version(&to, Layer::Memory)?,
        ];
        let reading = session.read_config(ReadLevel::Auto, move |connection| {
            let present = revisions::current(connection)?;
            let rows = match sides.map(|side| {
                if side == Version::Layer(Layer::Runtime) {
                    Version::Revision(present)
                } else {
                    side
                }
            }) {
                [Version::Revision(from), Version::Revision(to)] => {
                    revisions::between(connection, &modules, from, to)
                }
                [Version::Revision(from), Version::Layer(Layer::Memory)] => {
                    revisions::diff(connection, &modules, Baseline::Revision(from))
                }
                [Version::Layer(Layer::Disk), Version::Layer(Layer::Memory)] => {
                    revisions::diff(connection, &modules, Baseline::Disk)
                }
                _ => return Ok(None),
            };
            Ok(Some((messages::changes(&rows?), present)))
        });
        let unsupported = || {
            Status::invalid_argument(
                "memory can only be `to`, and disk can only be compared with memory",
            )
        };
        let (changes, revision) = reading
            .await
            .map_err(IntoStatus::into_status)?
            .ok_or_else(unsupported)?;
        Ok(Response::new(DiffResponse {
            changes: Some(changes),
            revision,
            warnings: session.take_warnings(),
        }))
    }

    #[tracing::instrument(name = "grpc.apply", skip_all)]
    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let request = request.into_inner();
        let is_dry_run = (request.options.as_ref()).is_some_and(|options| options.dry_run);
        let outcome = apply_document(&mut session, request).await;
        if !is_dry_run {
            let refusals = &self.sessions.admin.statistics().config_refusals;
            match &outcome {
                Ok(_) => refusals.clear(),
                Err(status) if is_refusal(status) => refusals.record(status.message()),
                Err(_) => {}
            }
        }
        Ok(Response::new(messages::commit(
            &outcome?,
            session.take_warnings(),
        )))
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let HistoryRequest { module, limit } = request.into_inner();
        let module = messages::optional_module(&module)?;
        let limit = if limit == 0 { DEFAULT_LIMIT } else { limit };
        let found = session
            .read_config(ReadLevel::Auto, move |connection| {
                Ok(revisions::history(connection, module, 0, limit)?)
            })
            .await
            .map_err(IntoStatus::into_status)?;
        let revisions = found.into_iter().map(messages::revision).collect();
        Ok(Response::new(HistoryResponse {
            revisions,
            warnings: session.take_warnings(),
        }))
    }

    #[tracing::instrument(name = "grpc.rollback", skip_all)]
    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let RollbackRequest {
            to,
            module,
            options,
        } = request.into_inner();
        let to = to.ok_or_else(|| Status::invalid_argument("`to` must name a revision"))?;
        let options = messages::change_set(options);
        let report = session
            .commit_rollback(to, messages::optional_module(&module)?, options)
            .await
            .map_err(IntoStatus::into_status)?;
        Ok(Response::new(messages::commit(
            &report,
            session.take_warnings(),
        )))
    }

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        watch::start(&self.sessions, self.consensus.watch(), request)
            .await
            .map(Response::new)
    }
}

async fn apply_document(
    session: &mut AdminSession,
    request: ApplyRequest,
) -> Result<CommitReport, Status> {
    let ApplyRequest {
        document,
        options,
        discard_staged,
        allow_empty,
    } = request;
    let parsed = quorumsql_tasks::spawn_blocking(move || yaml::parse_with_lines(&document)).await;
    let (document, lines) = parsed
        .map_err(|error| Status::internal(error.to_string()))?
        .map_err(ConfigError::from)
        .map_err(IntoStatus::into_status)?;
    let staged = if discard_staged {
        StagedEdits::Discard
    } else {
        StagedEdits::Refuse
    };
    let options = ChangeSet {
        text: "APPLY".into(),
        allow_empty,
        ..messages::change_set(options)
    };
    session
        .commit_document(document, Goal::Apply, staged, options)
        .await
        .map_err(|error| match error {
            ConfigError::Document(error) => lines.locate(error).into(),
            other => other,
        })
        .map_err(IntoStatus::into_status)
}

/// Whether the cluster has judged a document and refused it. A missing quorum has its own problem.
fn is_refusal(status: &Status) -> bool {
    !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}
