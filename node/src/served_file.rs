//! `quorumsql run FILE`: makes a cluster of one, and keeps its configuration equal to a file.
//!
//! The data directory records the configuration that was applied last. A file that still says the
//! same is not applied again, so a restart undoes no later change. The record also shows what has
//! left the file, and what the file never wrote and so must not undo.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_admin::{AdminServer, AdminSession, Audience, ChangeSet, ConfigError, StagedEdits};
use quorumsql_documents::import::served::{FIRST_VALUES, NodeKeys, ServedFile, undo_removed};
use quorumsql_documents::import::{Finding, FindingClass};
use quorumsql_documents::plan::{DocumentPlan, Goal};
use quorumsql_documents::{Document, stored, yaml};
use quorumsql_host::config::{self, DEFAULT_FILE, NodeConfig, served};
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_host::process::PidFile;
use quorumsql_host::{admin_password, own_file};
use quorumsql_raft::RaftOptions;
use quorumsql_raft::error::StartError;
use quorumsql_raft::membership;
use quorumsql_runtime::CONFIRM_WITH_FORCE;
use quorumsql_store::command::{ReadLevel, Rejection, Value};
use quorumsql_store::revisions::{ColumnDiff, RowDiff};
use quorumsql_store::tables::Schema;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use crate::cli::RunArgs;
use crate::formation;

/// The record's name in the data directory.
const RECORD: &str = "applied-file.yaml";
/// The author of the revisions.
const AUTHOR: &str = "file";
/// The time between two attempts while the cluster takes no change.
const RETRY: Duration = Duration::from_millis(200);
/// The most conflicts after which the file is planned again. An attempt whose outcome was unknown
/// may commit while the next is planned, and discovery changes the same modules.
const MAX_CONFLICTS: u32 = 5;
/// How long clients wait for a changed file at a start. A node without a quorum must still serve.
const START_PATIENCE: Duration = Duration::from_secs(10);
/// The most reloads and comparisons that wait for their turn.
const MAX_REQUESTS: usize = 16;

/// The bootstrap file for `run`, unless it is the default one or the environment stands in for it.
pub(crate) fn bootstrap_file(args: &RunArgs) -> anyhow::Result<Option<PathBuf>> {
    let has_directory = std::env::var_os("QUORUMSQL_NODE__DATA_DIR").is_some();
    match &args.file {
        Some(file) if args.config.config.is_none() && !has_directory => {
            served::claim_bootstrap(file).map(Some)
        }
        _ => Ok(args.config.config.clone()),
    }
}

/// The [`settings`] for the file at `path`. Writes a `bootstrap` file that is missing.
pub(crate) fn node_config(
    path: &Path,
    accepts_findings: bool,
    bootstrap: Option<&Path>,
) -> anyhow::Result<NodeConfig> {
    let file = read(path, accepts_findings)?;
    // The package's node needs no file to have its usual directory and ports.
    let bootstrap = bootstrap.filter(|path| path.exists() || *path != Path::new(DEFAULT_FILE));
    if let Some(missing) = bootstrap.filter(|path| !path.exists()) {
        served::create_bootstrap(missing)?;
    }
    settings(&file, bootstrap)
}

/// The node's settings: the listeners of `file`, and its program's defaults for the others.
pub(crate) fn settings(file: &ServedFile, bootstrap: Option<&Path>) -> anyhow::Result<NodeConfig> {
    // A protocol that the file does not use leaves its port to other programs.
    let listener = |prefix, port| match file.uses(prefix) {
        true => format!("{}:{port}", file.default_host),
        false => String::new(),
    };
    let mysql = listener("mysql", 6033);
    let pgsql = listener("pgsql", 6133);
    let defaults = [("listen.mysql", &*mysql), ("listen.pgsql", &*pgsql)];
    NodeConfig::load_served(bootstrap, &defaults, &file.node.0)
        .map_err(|error| locate_setting(file, error))
}

/// Names the line of `file` that has given the wrong value of one of the node's keys.
pub(crate) fn locate_setting(file: &ServedFile, error: anyhow::Error) -> anyhow::Error {
    let located = error
        .downcast_ref::<config::ConfigError>()
        .and_then(|error| {
            let mut keys = file.node.0.keys();
            keys.find_map(|key| file.locate_key(key, served::mistake_in(error, key)?))
        });
    located.map_or(error, anyhow::Error::msg)
}

/// Puts the line before the cluster's refusal of `file`, and advises only what `run` can do.
pub(crate) fn explain_refusal(file: &ServedFile, message: &str) -> String {
    let message = message.replacen(Rejection::ADMIN_PREFIX, "", 1).replace(
        CONFIRM_WITH_FORCE,
        "first make that change with SQL, and add FORCE to its LOAD",
    );
    file.locate(&message)
}

pub(crate) fn read(path: &Path, accepts_findings: bool) -> anyhow::Result<ServedFile> {
    let file = ServedFile::read(path, |name| std::env::var(name).ok())?;
    if !accepts_findings {
        file.check_findings()?;
    }
    Ok(file)
}

/// Writes the pid file that the served file names. A failure stops nothing, because the node may
/// run as another user than PgBouncer did.
pub(crate) fn write_pid_file(args: &RunArgs) -> Option<PidFile> {
    let path = read(args.file.as_deref()?, true).ok()?.pid_file?;
    // A PgBouncer that still runs must keep its file.
    if !args.take_over && PidFile::is_taken(&path) {
        tracing::warn!(
            "{} names a running process, and stays as it is",
            path.display()
        );
        return None;
    }
    let written = PidFile::write(&path);
    written
        .inspect_err(|error| tracing::warn!("{error:#}"))
        .ok()
}

/// Makes the cluster, unless the data directory belongs to one.
pub(crate) async fn init(
    args: &RunArgs,
    config: &NodeConfig,
    options: &RaftOptions,
) -> anyhow::Result<()> {
    // `init --advertise` puts an address into the package's file, or into the file that `run` has
    // written. A member that has lost its disk must not become a second cluster.
    let bootstrap = args.config.config.as_deref();
    let was_member = bootstrap.is_none_or(|path| path == Path::new(DEFAULT_FILE))
        && !config.cluster.advertise.is_empty()
        && std::env::var_os("QUORUMSQL_CLUSTER__ADVERTISE").is_none();
    if was_member || !matches!(membership::identity(options), Err(StartError::Empty)) {
        return Ok(());
    }
    let password = admin_password::choose(formation::password_file(config))?;
    membership::init(
        options,
        formation::first_variables(&password, &FIRST_VALUES),
    )
    .await?;
    admin_password::keep(&config.node.data_dir, &password)?;
    tracing::info!(
        "the password of the account admin is kept in {}",
        admin_password::kept_at(&config.node.data_dir).display()
    );
    Ok(())
}

/// Where an answer goes. The error is the file's refusal.
type Reply<T> = oneshot::Sender<Result<T, String>>;

enum Request {
    Reload(Reply<()>),
    Compare(Reply<Vec<RowDiff>>),
}

/// Has the [`Applier`] read its file again. An answer's channel is closed if too many others wait.
#[derive(Clone)]
pub(crate) struct ApplierHandle(mpsc::Sender<Request>);

impl ApplierHandle {
    /// Applies the file.
    pub(crate) fn reload(&self) -> oneshot::Receiver<Result<(), String>> {
        self.ask(Request::Reload)
    }

    /// Finds the changes that lead from what is in force to the file.
    pub(crate) fn compare(&self) -> oneshot::Receiver<Result<Vec<RowDiff>, String>> {
        self.ask(Request::Compare)
    }

    fn ask<T>(&self, request: fn(Reply<T>) -> Request) -> oneshot::Receiver<Result<T, String>> {
        let (reply, outcome) = oneshot::channel();
        let _full = self.0.try_send(request(reply));
        outcome
    }
}

/// Applies the file at the start, and at each SIGHUP and `RELOAD`.
pub(crate) struct Applier {
    path: PathBuf,
    accepts_findings: bool,
    data_dir: PathBuf,
    hangup: Signal,
    pub(crate) handle: ApplierHandle,
    requests: mpsc::Receiver<Request>,
    /// The listeners that the file named at the start.
    listeners: Option<NodeKeys>,
}

/// Why the file is not in force.
enum Failure {
    /// The file has a mistake. The text names the line.
    Refused(String),
    /// Another change is in the way. The text is the refusal, should the conflict last.
    Conflict(String),
    /// The cluster takes no change at present.
    Later,
}

impl Applier {
    /// `None` unless `run` has a file. Call this early, so that no SIGHUP is missed.
    pub(crate) fn new(args: &RunArgs, config: &NodeConfig) -> std::io::Result<Option<Self>> {
        let Some(path) = &args.file else {
            return Ok(None);
        };
        let (sender, requests) = mpsc::channel(MAX_REQUESTS);
        Ok(Some(Self {
            handle: ApplierHandle(sender),
            requests,
            path: path.clone(),
            accepts_findings: args.accept_findings,
            data_dir: config.node.data_dir.clone(),
            hangup: signal(SignalKind::hangup())?,
            listeners: None,
        }))
    }

    /// Returns the task that applies the file, and the wait after which clients may connect.
    pub(crate) fn start(
        self,
        admin: AdminServer,
        life: Arc<Lifecycle>,
    ) -> (impl Future<Output = ()>, impl Future<Output = ()>) {
        let has_served = self.data_dir.join(RECORD).exists();
        let (applied, first_outcome) = oneshot::channel();
        let wait = async move {
            if has_served {
                let _late = tokio::time::timeout(START_PATIENCE, first_outcome).await;
            } else if first_outcome.await.is_err() {
                // The node is ending, and has nothing to serve.
                std::future::pending::<()>().await;
            }
        };
        let task = async move {
            let mut applier = self;
            match applier.apply(&admin).await {
                Err(refusal) if !has_served => return life.fail(refusal),
                outcome => applier.report(&admin, outcome),
            }
            let _unheard = applied.send(());
            loop {
                let request = tokio::select! {
                    Some(()) = applier.hangup.recv() => Request::Reload(oneshot::channel().0),
                    Some(request) = applier.requests.recv() => request,
                };
                match request {
                    Request::Reload(reply) => {
                        let outcome = applier.apply(&admin).await;
                        applier.report(&admin, outcome.clone());
                        let _unheard = reply.send(outcome);
                    }
                    Request::Compare(reply) => {
                        let _unheard = reply.send(applier.compare(&admin).await);
                    }
                }
            }
        };
        (task, wait)
    }

    fn report(&self, admin: &AdminServer, outcome: Result<(), String>) {
        let refusals = &admin.statistics().config_refusals;
        match outcome {
            Ok(()) => refusals.clear(),
            Err(refusal) => {
                tracing::error!(
                    "the file is refused, and the configuration stays as it is: {refusal}"
                );
                refusals.record_lasting(&refusal);
            }
        }
    }

    async fn read(&self) -> Result<ServedFile, String> {
        let path = self.path.clone();
        let accepts_findings = self.accepts_findings;
        let read = quorumsql_tasks::spawn_blocking(move || read(&path, accepts_findings)).await;
        read.map_err(anyhow::Error::from)
            .flatten()
            .map_err(|error| format!("{error:#}"))
    }

    /// The drift, whether the file was edited or the tables were. The file is read only on request,
    /// so that an idle node stays idle.
    async fn compare(&self, admin: &AdminServer) -> Result<Vec<RowDiff>, String> {
        let file = self.read().await?;
        let own_failure = |error: anyhow::Error| format!("{error:#}");
        let password = admin_password::kept(&self.data_dir).map_err(own_failure)?;
        let previous = self.read_record().map_err(own_failure)?.unwrap_or_default();
        let mut document = file.document(password.as_deref());
        undo_removed(&mut document, &previous, password.as_deref());
        let plan = move |tables: &rusqlite::Connection| {
            let rows = |table, layer| stored::rows(tables, table, layer);
            Ok(DocumentPlan::new(Schema::of(tables)?, &document, Goal::Apply, rows)?.changes)
        };
        let planning = async {
            open_session(admin)?
                .read_config(ReadLevel::Auto, plan)
                .await
        };
        let mut changes = planning.await.map_err(|error| explain(&file, error))?;
        if let Some(in_force) = &self.listeners {
            changes.extend(changed_keys(in_force, &file.node));
        }
        Ok(changes)
    }

    async fn apply(&mut self, admin: &AdminServer) -> Result<(), String> {
        let file = self.read().await?;
        if *self.listeners.get_or_insert_with(|| file.node.clone()) != file.node {
            tracing::warn!("the file's new listeners take effect at the node's next start");
        }
        let mut conflicts = 0;
        loop {
            match self.apply_if_changed(admin, &file).await {
                Ok(()) => return Ok(()),
                Err(Failure::Conflict(_)) if conflicts < MAX_CONFLICTS => conflicts += 1,
                Err(Failure::Refused(refusal) | Failure::Conflict(refusal)) => return Err(refusal),
                Err(Failure::Later) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn apply_if_changed(
        &self,
        admin: &AdminServer,
        file: &ServedFile,
    ) -> Result<(), Failure> {
        let own_failure = |error: anyhow::Error| Failure::Refused(format!("{error:#}"));
        let password = admin_password::kept(&self.data_dir).map_err(own_failure)?;
        let mut document = file.document(password.as_deref());
        let text = yaml::write(&document);
        let previous = match self.read_record().map_err(own_failure)? {
            Some(previous) if yaml::write(&previous) == text => {
                tracing::info!(
                    "the tables and variables of {} have not changed",
                    self.path.display()
                );
                return Ok(());
            }
            previous => previous.unwrap_or_default(),
        };
        undo_removed(&mut document, &previous, password.as_deref());
        let failure = |error| Failure::of(error, file);
        let mut session = open_session(admin).map_err(failure)?;
        let options = ChangeSet {
            text: "APPLY".into(),
            comment: self.path.display().to_string(),
            // A file that has lost all its servers or users is more likely damaged than meant.
            allow_empty: vec!["others".into()],
            previous: Some(previous),
            ..ChangeSet::default()
        };
        let commit = session.commit_document(document, Goal::Apply, StagedEdits::Refuse, options);
        let report = commit.await.map_err(failure)?;
        file.findings().iter().for_each(log);
        for warning in session.take_warnings() {
            tracing::warn!("{}", file.locate(&warning));
        }
        tracing::info!(
            revision = report.revision,
            "{} is in force",
            self.path.display()
        );
        if let Err(error) = self.write_record(&text) {
            tracing::error!(%error, "cannot write {RECORD}, so the next start applies the file again");
        }
        Ok(())
    }

    fn read_record(&self) -> anyhow::Result<Option<Document>> {
        let path = self.data_dir.join(RECORD);
        let parsed = match own_file::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read
                .map_err(anyhow::Error::from)
                .and_then(|text| Ok(yaml::parse(&text)?)),
        };
        parsed
            .map(Some)
            .with_context(|| format!("cannot read {}", path.display()))
    }

    /// Only the node's user can read the new file, which has the passwords.
    fn write_record(&self, text: &str) -> std::io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.data_dir)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(self.data_dir.join(RECORD))?;
        own_file::open(&self.data_dir)?.sync_all()
    }
}

impl Failure {
    fn of(error: ConfigError, file: &ServedFile) -> Self {
        if error.is_transient() {
            Self::Later
        } else if error.is_conflict() {
            Self::Conflict(explain(file, error))
        } else {
            Self::Refused(explain(file, error))
        }
    }
}

fn explain(file: &ServedFile, error: ConfigError) -> String {
    match error {
        ConfigError::Document(error) => file.explain(&error),
        ConfigError::Refused(error) => explain_refusal(file, &error.message),
        other => other.to_string(),
    }
}

fn open_session(admin: &AdminServer) -> Result<AdminSession, ConfigError> {
    Ok(admin.grpc_session(AUTHOR.into(), Audience::Admin, Ipv4Addr::LOCALHOST.into())?)
}

/// The settings of the node that wait for a restart, in the form of changed rows.
fn changed_keys(in_force: &NodeKeys, wanted: &NodeKeys) -> Vec<RowDiff> {
    let keys = BTreeSet::from_iter(in_force.0.keys().chain(wanted.0.keys()));
    let change = |key: &&str| {
        let [old, new] = [in_force, wanted].map(|keys| keys.0.get(*key).cloned().map(Value::Text));
        (old != new).then(|| RowDiff {
            module: String::new(),
            table: "settings that need a restart",
            op: '~',
            key: (*key).to_owned(),
            columns: vec![ColumnDiff {
                name: "value",
                old,
                new,
            }],
        })
    };
    keys.into_iter().filter_map(change).collect()
}

fn log(finding: &Finding) {
    if finding.class <= FindingClass::NotSupported {
        tracing::warn!("{finding}");
    } else {
        tracing::info!("{finding}");
    }
}
