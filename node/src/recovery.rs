//! Runs `restore`, `raft-inspect` and `force-new-cluster`, and prints their results.

use std::path::Path;

use anyhow::Context as _;
use quorumsql_ctl::output::Format;
use quorumsql_host::config::NodeConfig;
use quorumsql_raft::error::StartError;
use quorumsql_raft::recovery::{self, NewCluster, Purpose, SurvivorReport};
use quorumsql_raft::{MYSQL_RSA_KEY, RaftOptions};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::cli::RecoveryCommand;
use crate::wiring;

pub(crate) async fn run(
    command: &RecoveryCommand,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    let options = wiring::raft_options(config);
    match command {
        RecoveryCommand::Restore {
            file,
            drill,
            for_root,
            ..
        } => {
            let purpose = if *drill {
                Purpose::Drill
            } else {
                Purpose::Recovery
            };
            let cluster = if *for_root {
                restore_from_input(&options, file, purpose).await?
            } else {
                recovery::restore(&options, file, purpose).await?
            };
            print_new_cluster(&cluster, output)
        }
        RecoveryCommand::RaftInspect(_) => {
            print_inspection(&recovery::inspect(&options).await?, output)
        }
        RecoveryCommand::ForceNewCluster {
            yes_i_understand, ..
        } => {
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

/// Restores the backup that root has opened as `file`. SQLite needs a path that this user can open,
/// so the backup is first copied into the data directory, which will hold the same passwords
/// anyway.
async fn restore_from_input(
    options: &RaftOptions,
    file: &Path,
    purpose: Purpose,
) -> anyhow::Result<NewCluster> {
    let directory = &options.data_dir;
    let copy_input = || {
        std::fs::create_dir_all(directory)?;
        let mut copy = NamedTempFile::new_in(directory)?;
        std::io::copy(&mut std::io::stdin(), copy.as_file_mut()).map(|_| copy)
    };
    let copy = copy_input()
        .with_context(|| format!("cannot copy {} to {}", file.display(), directory.display()))?;
    match recovery::restore(options, copy.path(), purpose).await {
        Err(StartError::Backup(reason)) => {
            let [copy, file] = [copy.path(), file].map(Path::to_string_lossy);
            Err(StartError::Backup(reason.replace(&*copy, &file)).into())
        }
        outcome => Ok(outcome?),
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
        missing_names,
        has_mysql_rsa_key,
        closed,
    }: &NewCluster,
    output: Format,
) -> anyhow::Result<()> {
    let answer = json!({
        "cluster_id": identity.cluster_id, "node_id": identity.node_id,
        "source_cluster_id": source.cluster_id, "index": source.index, "revision": source.revision,
        "drill": identity.is_drill(),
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
    for domain in closed {
        eprintln!(
            "note: {} hostgroup {} serves again once its servers show that {} is still the primary: all must answer, and a replica \
             must follow it, unless it never had one. If `quorumsql ctl status` still shows a problem after the start, name the \
             primary: quorumsql ctl failover promote HOST:PORT --force",
            domain.protocol, domain.hostgroup, domain.primary
        );
    }
    if identity.is_drill() {
        eprintln!(
            "note: this is a drill, which changes nothing outside itself. The statements of its clients still reach the real servers"
        );
        return Ok(());
    }
    eprintln!(
        "warning: stop all nodes of the old cluster: they go on serving, and may send writes to another server than the new one does. \
         They come back with an empty data directory and `quorumsql join`"
    );
    if !source.has_client_authority {
        eprintln!(
            "warning: the key of the CA that clients trust was not saved, so clients that verify certificates need the new tls/client-ca.pem"
        );
    }
    if *has_mysql_rsa_key {
        eprintln!(
            "note: the RSA key for MySQL clients is kept. Copy {MYSQL_RSA_KEY} to each node that joins, before you start that node"
        );
    }
    if let Some(reason) = missing_names {
        eprintln!(
            "warning: the former certificate for clients is kept, and lacks this host's names ({reason}). `quorumsql client-certificate` issues a new one"
        );
    }
    Ok(())
}
