//! `quorumsql.admin.v1.Setup`: reads the configuration for `node/setup`, and commits the resulting
//! plan.

use std::sync::Arc;

use quorumsql_admin::{AdminServer, AdminSession, ChangeSet, StagedEdits};
use quorumsql_documents::plan::Goal;
use quorumsql_documents::{Document, stored};
use quorumsql_proto::admin::setup_server::Setup;
use quorumsql_proto::admin::{
    CheckRequest, CheckResponse, Finding, Problem, SetupRequest, SetupResponse,
};
use quorumsql_setup::{Checker, Plan, SetupError};
use quorumsql_stats::problems::Severity;
use quorumsql_store::command::{Layer, ReadLevel};
use quorumsql_store::revisions;
use quorumsql_store::tables::Schema;
use tonic::{Request, Response, Status};

use super::config::messages;
use super::errors::IntoStatus;
use super::sessions::Sessions;

pub(super) struct SetupService {
    pub(super) checker: Arc<Checker>,
    pub(super) admin: AdminServer,
    pub(super) sessions: Sessions,
}

impl Setup for SetupService {
    #[tracing::instrument(name = "grpc.setup", skip_all)]
    async fn run(&self, request: Request<SetupRequest>) -> Result<Response<SetupResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let request = request.into_inner();
        let (in_force, revision) = read(&mut session, ReadLevel::Linearizable).await?;
        let planning = self.checker.plan(&request, in_force);
        let (mut response, plan) = planning.await.map_err(IntoStatus::into_status)?;
        response.revision = revision;
        let mut repeated = Vec::new();
        if let Some(Plan {
            document,
            handover,
            trial,
            reported_conflicts,
        }) = plan
        {
            repeated = reported_conflicts;
            let dry_run = request.dry_run || response.blocked;
            let options = ChangeSet {
                dry_run,
                // The plan replaces whole tables, and would otherwise undo a change made during the
                // checks.
                if_revision: Some(request.expected_revision.unwrap_or(revision)),
                text: "SETUP".into(),
                comment: format!("{} user {}", request.protocol, request.user),
                ..ChangeSet::default()
            };
            let commit =
                session.commit_document(document, Goal::Apply, StagedEdits::Refuse, options);
            match commit.await {
                Ok(report) => {
                    response.changes = Some(messages::changes(&report.changes));
                    (response.committed, response.revision) = (report.committed, report.revision);
                }
                // The findings matter more than a plan that would not be applied anyway.
                Err(error) if response.blocked => response.warnings.push(error.to_string()),
                Err(error) => return Err(error.into_status()),
            }
            if let Some(handover) = handover.filter(|_| !dry_run) {
                self.checker.await_handover(handover, &mut response).await;
            }
            if let Some(trial) = trial.filter(|_| !dry_run) {
                response.trial_read = self.checker.try_read(trial).await;
            }
        }
        let mut warnings = session.take_warnings();
        warnings.retain(|warning| !repeated.contains(warning));
        response.warnings.extend(warnings);
        Ok(Response::new(response))
    }

    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        let mut session = self.sessions.open(&request)?;
        let (in_force, _) = read(&mut session, ReadLevel::Auto).await?;
        let checked = self.checker.check(in_force).await;
        let mut report = checked.map_err(IntoStatus::into_status)?;
        let statistics = self.admin.statistics();
        let decay = statistics.decay();
        let list = statistics.problems();
        // Scripts judge by the findings alone, so these must give the same verdict as the list.
        let is_new = |problem: &&Problem| {
            let is_same = |known: &Problem| {
                known.summary == problem.summary && known.severity == problem.severity
            };
            problem.severity != Severity::Info.as_str() && !decay.iter().any(is_same)
        };
        report
            .findings
            .extend(decay.iter().map(|problem| finding("node", problem)));
        report.findings.extend(
            list.problems
                .iter()
                .filter(is_new)
                .map(|problem| finding("problem", problem)),
        );
        report.problems = list.problems;
        report.time_ms = list.time_ms;
        report.findings.sort_by_key(|it| it.severity != "error");
        report.warnings = session.take_warnings();
        report.warnings.extend(list.warnings);
        Ok(Response::new(report))
    }
}

/// Converts a problem into a finding of `ctl doctor`.
fn finding(check: &str, problem: &Problem) -> Finding {
    let is_critical = problem.severity == Severity::Critical.as_str();
    Finding {
        severity: if is_critical { "error" } else { "warning" }.into(),
        check: check.into(),
        protocol: problem.protocol.clone(),
        server: problem.server.clone(),
        nodes: problem.nodes.clone(),
        message: format!("{} {}", problem.summary, problem.cause),
        action: problem.action.clone(),
        ..Finding::default()
    }
}

/// Reads RUNTIME, including secrets, and the current revision.
async fn read(session: &mut AdminSession, level: ReadLevel) -> Result<(Document, u64), Status> {
    let reading = session.read_config(level, |connection| {
        let schema = Schema::of(connection)?;
        let modules: Vec<_> = schema.modules.iter().collect();
        let document = Document::read(schema, &modules, |table| {
            stored::rows(connection, table, Layer::Runtime)
        })?;
        Ok((document, revisions::current(connection)?))
    });
    reading.await.map_err(IntoStatus::into_status)
}

impl IntoStatus for SetupError {
    fn into_status(self) -> Status {
        match self {
            Self::Invalid(message) => Status::invalid_argument(message),
            Self::Busy => Status::resource_exhausted(self.to_string()),
        }
    }
}
