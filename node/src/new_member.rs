//! `init` and `join`: turn an empty data directory into a member of a cluster.

use quorumsql_ctl::output::Format;
use quorumsql_host::admin_password;
use quorumsql_host::config::NodeConfig;
use quorumsql_raft::membership;
use serde_json::json;

use crate::cli::{InitArgs, JoinArgs};
use crate::{formation, unused_values, wiring};

const HOW_TO_START: &str = "start it with `quorumsql run` or `systemctl restart quorumsql`";

pub(crate) async fn init(
    args: &InitArgs,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    let password = if args.member.for_root {
        std::io::read_to_string(std::io::stdin())?
    } else {
        admin_password::choose(args.admin_password_file.as_deref())?
    };
    unused_values::print(config);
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
}

async fn create_cluster(
    args: &InitArgs,
    config: &NodeConfig,
    password: &str,
    output: Format,
) -> anyhow::Result<()> {
    let first_rows = formation::first_variables(password, &[]);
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

pub(crate) async fn join(
    args: &JoinArgs,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    unused_values::print(config);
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
        eprintln!("note: unless it was a learner or a satellite, {exposure}");
    }
    Ok(())
}
