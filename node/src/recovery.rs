//! `restore`, `raft-inspect` and `force-new-cluster`: what they tell the operator.

use quorumsql_ctl::output::Format;
use quorumsql_host::config::NodeConfig;
use quorumsql_raft::recovery::{self, NewCluster, SurvivorReport};
use serde_json::json;

use crate::cli::{ConfigArgs, RecoveryCommand};
use crate::wiring;

pub(crate) async fn run(command: &RecoveryCommand, output: Format) -> anyhow::Result<()> {
    let options = |args: &ConfigArgs| {
        NodeConfig::load(args.config.as_deref()).map(|config| wiring::raft_options(&config))
    };
    match command {
        RecoveryCommand::Restore { config, file } => {
            print_new_cluster(&recovery::restore(&options(config)?, file).await?, output)
        }
        RecoveryCommand::RaftInspect(config) => {
            print_inspection(&recovery::inspect(&options(config)?).await?, output)
        }
        RecoveryCommand::ForceNewCluster {
            config,
            yes_i_understand,
        } => {
            let options = options(config)?;
            let found = recovery::inspect(&options).await?;
            print_inspection(&found, output)?;
            anyhow::ensure!(
                *yes_i_understand,
                "nothing was changed. This gives up all changes after index {} and all other members, which must be stopped. \
                 If no survivor has a later last entry (quorumsql raft-inspect), repeat it with --yes-i-understand",
                found.last.1
            );
            let (cluster, kept) = recovery::force_new_cluster(&options).await?;
            let kept = kept.to_string_lossy();
            output.print(&json!({ "old_files": kept }), |_| {
                format!(
                    "the files of the old cluster are kept in {kept}
"
                )
            })?;
            print_new_cluster(&cluster, output)
        }
    }
}

fn print_inspection(
    SurvivorReport {
        identity,
        last: (term, index),
        applied_index,
        others,
    }: &SurvivorReport,
    output: Format,
) -> anyhow::Result<()> {
    let members = others
        .iter()
        .map(|(name, address)| json!({ "name": name, "address": address }));
    let answer = json!({
        "cluster_id": identity.cluster_id, "name": identity.name, "node_id": identity.node_id,
        "last_term": term, "last_index": index, "applied_index": applied_index,
        "other_members": members.collect::<Vec<_>>(),
    });
    output.print(&answer, |_| {
        let mut text = format!(
            "cluster       {}
\
             node          {} (id {})
\
             last entry    term {term}, index {index}
\
             applied       index {applied_index}
",
            identity.cluster_id, identity.name, identity.node_id
        );
        text.extend(others.iter().map(|(name, address)| {
            format!(
                "other member  {name} at {address}
"
            )
        }));
        text
    })
}

fn print_new_cluster(
    NewCluster {
        identity,
        source,
        same_client_authority,
    }: &NewCluster,
    output: Format,
) -> anyhow::Result<()> {
    let answer = json!({
        "cluster_id": identity.cluster_id, "node_id": identity.node_id,
        "source_cluster_id": source.cluster_id, "index": source.index, "revision": source.revision,
    });
    output.print(&answer, |_| {
        format!(
            "cluster {} made of cluster {} at index {}, revision {}
\
         this is node {}, its only member; start it with `quorumsql run`
",
            identity.cluster_id, source.cluster_id, source.index, source.revision, identity.node_id
        )
    })?;
    eprintln!(
        "warning: stop all nodes of the old cluster: they go on serving, and may send writes to another server than the new one does. \
         They come back with an empty data directory and `quorumsql join`"
    );
    if !same_client_authority {
        eprintln!("warning: clients that verify certificates need the new tls/client-ca.pem");
    }
    Ok(())
}
