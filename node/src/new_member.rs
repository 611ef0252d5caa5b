//! `init` and `join`: make a data directory, and on request a bootstrap file, those of a member.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use quorumsql_ctl::output::Format;
use quorumsql_host::config::{BootstrapEdit, NodeConfig};
use quorumsql_host::{admin_password, process};
use quorumsql_raft::membership;
use serde_json::json;

use crate::cli::{InitArgs, JoinArgs, NewMemberArgs};
use crate::{formation, wiring};

const HOW_TO_START: &str = "start it with `quorumsql run` or `systemctl restart quorumsql`";

pub(crate) fn init(args: &InitArgs, output: Format) -> anyhow::Result<()> {
    let password = if args.member.for_root {
        std::io::read_to_string(std::io::stdin())?
    } else {
        admin_password::choose(args.admin_password_file.as_deref())?
    };
    prepare(&args.member, &password, async |config| {
        let options = wiring::raft_options(config);
        if args.member.advertise.is_some()
            && let Ok(identity) = membership::identity(&options)
            && membership::is_alone(&options, &identity)?
        {
            eprintln!(
                "this node is the only member of cluster {}, and keeps its configuration and passwords. \
                 It takes the address {} at its next start: `systemctl restart quorumsql`",
                identity.cluster_id, options.advertise
            );
            let answer = json!({
                "cluster_id": identity.cluster_id, "node_id": identity.node_id, "slot": identity.slot,
            });
            return output.print(&answer, |_| String::new());
        }
        create_cluster(args, config, &password, output).await
    })
}

async fn create_cluster(
    args: &InitArgs,
    config: &NodeConfig,
    password: &str,
    output: Format,
) -> anyhow::Result<()> {
    let first_rows = formation::first_variables(password);
    let report = membership::init(&wiring::raft_options(config), first_rows).await?;
    admin_password::keep(&config.node.data_dir, password)?;
    let kept_at = admin_password::kept_at(&config.node.data_dir);
    match &args.admin_password_file {
        Some(_) => eprintln!(
            "the password of the account admin is kept in {}",
            kept_at.display()
        ),
        None => eprintln!(
            "the password of the account admin is {password}, kept in {}",
            kept_at.display()
        ),
    }
    eprintln!(
        "cluster {} made, this is node {} (slot {}); {HOW_TO_START}",
        report.cluster_id, report.node_id, report.slot
    );
    eprintln!("a token with which the second node can join as a voter:");
    let answer = json!({
        "cluster_id": report.cluster_id, "node_id": report.node_id, "slot": report.slot,
        "token": report.first_token, "admin_password_file": kept_at.to_string_lossy(),
    });
    output.print(&answer, |_| format!("{}\n", report.first_token))
}

pub(crate) fn join(args: &JoinArgs, output: Format) -> anyhow::Result<()> {
    prepare(&args.member, "", async |config| {
        let options = wiring::raft_options(config);
        let report = membership::join(&options, &args.token, &args.peer, args.replace).await?;
        let answer = json!({
            "cluster_id": report.cluster_id, "node_id": report.node_id, "slot": report.slot,
        });
        output.print(&answer, |_| {
            format!(
                "node {} (slot {}) of cluster {}; {HOW_TO_START}\n",
                report.node_id, report.slot, report.cluster_id
            )
        })?;
        if let Some(replaced) = args.replace {
            let exposure = membership::exposure(replaced);
            eprintln!("note: unless it was a learner, {exposure}");
        }
        Ok(())
    })
}

/// Runs `fill` as the owner of the data directory. The bootstrap file changes only if `fill` succeeds.
fn prepare(
    args: &NewMemberArgs,
    password: &str,
    fill: impl AsyncFnOnce(&NodeConfig) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let file = args.config.config.as_deref();
    let (config, staged) = match &args.advertise {
        Some(address) => {
            let edit = BootstrapEdit::advertise(file, address)?;
            let staged = if args.for_root { None } else { edit.stage()? };
            (edit.config, staged)
        }
        None => (NodeConfig::load(file)?, None),
    };
    if let Some(owner) = other_owner(&config.node.data_dir) {
        let exit_code = repeat_as(owner, password).with_context(|| {
            format!(
                "cannot run as user {}, who owns the data directory",
                owner.0
            )
        })?;
        if exit_code != 0 {
            drop(staged);
            // The other process has printed the error.
            std::process::exit(exit_code);
        }
    } else {
        process::control_runtime()?.block_on(fill(&config))?;
    }
    if let Some(staged) = staged {
        let (file, address) = (staged.save()?, config.advertise());
        eprintln!("{} advertises {address}", file.display());
    }
    Ok(())
}

/// The user and group of the data directory, if root runs this command for another user's node.
/// Files that root made there would be unreadable for the node.
fn other_owner(data_dir: &Path) -> Option<(u32, u32)> {
    let directory = data_dir.metadata().ok()?;
    let is_root = rustix::process::geteuid().is_root();
    (is_root && directory.uid() != 0).then(|| (directory.uid(), directory.gid()))
}

/// Runs this command line as another user, and returns its exit code. That user may be unable to
/// read the password's file, so the password goes to standard input.
fn repeat_as((user, group): (u32, u32), password: &str) -> anyhow::Result<i32> {
    let mut child = Command::new("/proc/self/exe")
        .arg0("quorumsql")
        .args(std::env::args_os().skip(1))
        .arg("--for-root")
        .uid(user)
        .gid(group)
        .stdin(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(password.as_bytes())?;
    }
    let status = child.wait()?;
    status.code().with_context(|| status.to_string())
}
