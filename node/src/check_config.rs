//! `quorumsql check-config`: the checks of `run`, without a node.
//!
//! A file to serve is tried on the tables of a new cluster in a temporary directory, by the code that
//! checks a LOAD. Refusals that depend on a running cluster's rows are therefore not found.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use quorumsql_ctl::output::Format;
use quorumsql_documents::import::served::{FIRST_VALUES, ServedFile};
use quorumsql_documents::plan::{DocumentPlan, Goal};
use quorumsql_documents::{stored, yaml};
use quorumsql_host::admin_password;
use quorumsql_host::config::{NodeConfig, TlsSection, served};
use quorumsql_host::telemetry::Telemetry;
use quorumsql_raft::{Draft, RaftOptions, membership};
use quorumsql_store::command::{EditConflicts, Layer, LayerCopy, Op};
use quorumsql_store::tables::Schema;
use serde_json::json;

use crate::cli::CheckArgs;
use crate::{formation, served_file, unused_values, wiring};

pub(crate) async fn run(args: &CheckArgs, output: Format) -> anyhow::Result<()> {
    if let Some(path) = &args.file {
        return check_file(path, args, output).await;
    }
    #[expect(clippy::disallowed_methods, reason = "the check writes nothing")]
    let config = NodeConfig::load(args.config.config.as_deref())?;
    check_node(&config)?;
    let text = toml::to_string(&config)?;
    output.print(&config, |_| text)
}

/// Leaves out the data directory's content, which `init` may have yet to make, and whether the ports
/// are free, because a running node may hold them.
fn check_node(config: &NodeConfig) -> anyhow::Result<()> {
    let data_dir = &config.node.data_dir;
    anyhow::ensure!(
        data_dir.is_dir() || !data_dir.exists(),
        "node.data_dir: {} is not a directory",
        data_dir.display()
    );
    config.listen.check_machine()?;
    unused_values::print(config);
    formation::seeds(config)?;
    Telemetry::check(config)?;
    if config.tls != TlsSection::default() || config.server_certificate().0.exists() {
        wiring::load_certificates(config)?;
    }
    Ok(())
}

async fn check_file(path: &Path, args: &CheckArgs, output: Format) -> anyhow::Result<()> {
    let file = served_file::read(path, args.accept_findings)?;
    let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
    let bootstrap = match &args.config.config {
        Some(given) => given.clone(),
        None => served::bootstrap_of(path)?,
    };
    // `run` would write a missing bootstrap file.
    let bootstrap = Some(bootstrap.as_path()).filter(|path| path.exists());
    let mut config = served_file::settings(&file, bootstrap)?;
    if bootstrap.is_none() {
        config.node.data_dir = scratch.path().to_owned();
    }
    check_node(&config).map_err(|error| served_file::locate_setting(&file, error))?;

    let options = RaftOptions {
        data_dir: scratch.path().join("data"),
        ..wiring::raft_options(&config)
    };
    let password = admin_password::choose(None)?;
    let first_rows = formation::first_variables(&password, &FIRST_VALUES);
    membership::init(&options, first_rows).await?;
    let mut warnings = Vec::from_iter(file.findings().iter().map(|it| file.describe(it)));
    let of_load = try_load(&file, &options, &password)?;
    warnings.extend(of_load.iter().map(|warning| file.locate(warning)));

    let mut document = file.document(None);
    document.mask();
    let document = yaml::write(&document);
    let report = json!({ "listen": config.listen, "document": document, "warnings": warnings });
    output.print(&report, |_| {
        let mut text = document.clone();
        for (clients, addresses) in [
            ("MySQL", &config.listen.mysql),
            ("PostgreSQL", &config.listen.pgsql),
        ] {
            if !addresses.is_empty() {
                text += &format!("# {clients} clients connect to {addresses}\n");
            }
        }
        for warning in &warnings {
            eprintln!("warning: {warning}");
        }
        text + &format!("# {} can be served\n", path.display())
    })
}

/// Writes the file's rows into a draft of the cluster's tables, and loads them. Returns the warnings.
fn try_load(
    file: &ServedFile,
    options: &RaftOptions,
    admin_password: &str,
) -> anyhow::Result<Vec<String>> {
    let refused = |message: &str| anyhow!(served_file::explain_refusal(file, message));
    let mut draft = Draft::of_stopped_node(options, Arc::new(quorumsql_ai::NodeValidator))
        .map_err(|rejection| anyhow!(rejection.message))?;
    let tables = draft.reader().connect()?;
    let plan = DocumentPlan::new(
        Schema::of(&tables)?,
        &file.document(Some(admin_password)),
        Goal::Apply,
        |table, layer| stored::rows(&tables, table, layer),
    )
    .map_err(|error| anyhow!(file.explain(&error)))?;
    drop(tables);

    let mut warnings = Vec::from_iter(plan.password_warning());
    if plan.statements.is_empty() {
        return Ok(warnings);
    }
    let writes = plan.statements.into_iter().map(|(text, params)| Op::Sql {
        text,
        params,
        masked: String::new(),
    });
    let load = Op::LayerCopy(LayerCopy {
        seen: vec![None; plan.modules.len()],
        modules: plan.modules,
        only: None,
        from: Layer::Memory,
        to: Layer::Runtime,
        if_revision: None,
        dry_run: true,
        force: false,
        comment: String::new(),
        conflicts: EditConflicts::Off,
    });
    for op in writes.chain([load]) {
        let done = draft
            .execute(&op)
            .map_err(|rejection| refused(&rejection.message))?;
        if matches!(op, Op::LayerCopy(_)) {
            warnings.extend(done.warnings);
        }
    }
    Ok(warnings)
}
