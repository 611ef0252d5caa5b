//! `ctl failover scripts`: writes the scripts of a major upgrade of PostgreSQL.
//!
//! ```text
//! the leader's facts ─┐
//! the arguments ──────┴─► Plan ─► steps: a template and its values ─► files
//! ```
//! Only this file does I/O. The templates are valid shell scripts, so `deploy/testing/lint` checks them.

mod plan;
mod steps;
mod template;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, absolute};

use anyhow::Context as _;
use quorumsql_proto::admin::UpgradeFacts;
use quorumsql_store::command::random_id;
use serde_json::json;

use self::plan::Plan;
use self::steps::Script;
use crate::args::GrpcArgs;
use crate::args::failover::ScriptsArgs;
use crate::failover::finding_lines;
use crate::output::Format;
use crate::{columns, line, warn};

/// Prints the findings, and writes the scripts unless a finding refuses.
pub(crate) fn write_scripts(
    connection: &GrpcArgs,
    args: &ScriptsArgs,
    facts: &UpgradeFacts,
    format: Format,
) -> anyhow::Result<()> {
    let is_refused = facts.findings.iter().any(|row| row.level == "refuse");
    let mut text: String = facts.findings.iter().map(finding_lines).collect();
    let mut listed = Vec::new();
    if !is_refused {
        let plan = Plan::new(facts, args, ctl_command(connection)?, new_password()?)?;
        let scripts = steps::scripts(&plan);
        save(&args.directory, &scripts)
            .with_context(|| format!("{} is not written", args.directory.display()))?;
        let rows = scripts.iter().map(|script| {
            let path = args.directory.join(&script.name).display().to_string();
            listed.push(json!({ "path": path, "host": script.host, "purpose": script.purpose }));
            let host = script.host.as_deref().unwrap_or("this host");
            vec![path, host.into(), script.purpose.into()]
        });
        let table = columns(&["script", "run on", "purpose"], rows);
        text += &format!("{}\n{table}", summary(facts));
    }
    let answer = json!({ "findings": facts.findings, "scripts": listed });
    format.print(&answer, |_| text)?;
    warn(&facts.warnings);
    anyhow::ensure!(
        !is_refused,
        "no script is written: apply the remedies, and run this command again"
    );
    Ok(())
}

fn summary(facts: &UpgradeFacts) -> String {
    let rows = facts.databases.iter().map(|database| {
        vec![
            database.name.clone(),
            database.owners.join(", "),
            database.keyless_tables.len().to_string(),
        ]
    });
    let version = facts.major_version;
    line(&format!("{} has PostgreSQL {version}", facts.primary))
        + "\n"
        + &columns(&["database", "owners", "keyless tables"], rows)
}

/// The words with which a script reaches the same node as this command. They hold no password.
fn ctl_command(connection: &GrpcArgs) -> anyhow::Result<Vec<String>> {
    let text = |path: &Path| -> anyhow::Result<String> {
        let path = absolute(path)?;
        let text = path.to_str().context("a path is not UTF-8")?;
        Ok(text.into())
    };
    let mut words = vec![text(&std::env::current_exe()?)?, "ctl".into()];
    let files = [
        ("config", &connection.config),
        ("ca", &connection.ca),
        ("password-file", &connection.password_file),
    ];
    for (option, file) in files {
        if let Some(file) = file {
            words.push(format!("--{option}={}", text(file)?));
        }
    }
    if let Some(endpoint) = &connection.endpoint {
        words.push(format!("--endpoint={endpoint}"));
    }
    words.push(format!("--user={}", connection.user));
    Ok(words)
}

/// A password for the role `mover`, which needs no quotes anywhere.
fn new_password() -> anyhow::Result<String> {
    let bytes = random_id().map_err(anyhow::Error::msg)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Writes the scripts for their owner alone, and replaces no file.
fn save(directory: &Path, scripts: &[Script]) -> anyhow::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    anyhow::ensure!(
        fs::read_dir(directory)?.next().is_none(),
        "the directory is not empty; name a new one"
    );
    for script in scripts {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o700);
        let mut file = options.open(directory.join(&script.name))?;
        file.write_all(script.text.as_bytes())?;
    }
    Ok(())
}
