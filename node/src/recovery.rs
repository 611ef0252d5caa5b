//! `restore`, `raft-inspect` and `force-new-cluster`: what they tell the operator.

use quorumsql_host::config::NodeConfig;
use quorumsql_raft::recovery::{self, NewCluster, SurvivorReport};

use crate::cli::{ConfigArgs, RecoveryCommand};
use crate::wiring;

pub(crate) async fn run(command: &RecoveryCommand) -> anyhow::Result<()> {
    let options = |args: &ConfigArgs| {
        NodeConfig::load(args.config.as_deref()).map(|config| wiring::raft_options(&config))
    };
    match command {
        RecoveryCommand::Restore { config, file } => {
            print_new_cluster(&recovery::restore(&options(config)?, file).await?)
        }
        RecoveryCommand::RaftInspect(config) => {
            print_inspection(&recovery::inspect(&options(config)?).await?)
        }
        RecoveryCommand::ForceNewCluster {
            config,
            yes_i_understand,
        } => {
            let options = options(config)?;
            let found = recovery::inspect(&options).await?;
            print_inspection(&found);
            anyhow::ensure!(
                *yes_i_understand,
                "nothing was changed. This gives up all changes after index {} and all other members, which must be stopped. \
                 If no survivor has a later last entry (quorumsql raft-inspect), repeat it with --yes-i-understand",
                found.last.1
            );
            let (cluster, kept) = recovery::force_new_cluster(&options).await?;
            println!(
                "the files of the old cluster are kept in {}",
                kept.display()
            );
            print_new_cluster(&cluster);
        }
    }
    Ok(())
}

fn print_inspection(
    SurvivorReport {
        identity,
        last: (term, index),
        applied_index,
        others,
    }: &SurvivorReport,
) {
    println!("cluster       {}", identity.cluster_id);
    println!("node          {} (id {})", identity.name, identity.node_id);
    println!("last entry    term {term}, index {index}");
    println!("applied       index {applied_index}");
    others
        .iter()
        .for_each(|(name, address)| println!("other member  {name} at {address}"));
}

fn print_new_cluster(
    NewCluster {
        identity,
        source,
        same_client_authority,
    }: &NewCluster,
) {
    println!(
        "cluster {} made of cluster {} at index {}, revision {}",
        identity.cluster_id, source.cluster_id, source.index, source.revision
    );
    println!(
        "this is node {}, its only member; start it with `quorumsql run`",
        identity.node_id
    );
    eprintln!(
        "warning: stop all nodes of the old cluster: they go on serving, and may send writes to another server than the new one does. \
         They come back with an empty data directory and `quorumsql join`"
    );
    if !same_client_authority {
        eprintln!("warning: clients that verify certificates need the new tls/client-ca.pem");
    }
}
