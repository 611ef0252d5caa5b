//! Restores a backup as a new cluster of one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use openraft::storage::RaftLogStorage;
use quorumsql_proto::log as pb;
use quorumsql_store::command::now_ms;
use quorumsql_store::state_machine::StateMachine;
use quorumsql_store::state_machine::new_cluster::{self, ClusterSeed};
use quorumsql_tasks::BoxFuture;

use super::backup::{self, BackupManifest};
use super::purpose::{MIN_INDEX_GAP, Purpose};
use crate::{
    convert,
    core::owner,
    error::StartError,
    identity::{Identity, Layout, new_uuid},
    log_store::LogStore,
    membership::{
        client_names::own_names,
        clients::add_names,
        init::{certify, refuse_formed},
    },
    network::{certificates::keep_mysql_rsa_key, credentials::PeerTls, login_secret},
    options::RaftOptions,
    snapshots::Snapshots,
    type_config::{Member, Membership, StoredMembership, Vote, log_id},
};

/// The result of `restore` or `force-new-cluster`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewCluster {
    /// The new cluster's only member.
    pub identity: Identity,
    /// The backup that was restored.
    pub source: BackupManifest,
    /// Why the certificate for clients lacks this host's names, if it does.
    pub missing_names: Option<String>,
    /// Whether the backup had the operator's RSA key, which joining nodes do not receive.
    pub has_mysql_rsa_key: bool,
    /// The domains whose primary the new cluster has yet to confirm.
    pub closed: Vec<new_cluster::ClosedDomain>,
}

/// Creates a new cluster from a backup, in an empty data directory. Blocks.
///
/// # Errors
/// The directory is not empty, the backup is damaged, or storage fails.
pub fn restore<'a>(
    options: &'a RaftOptions,
    file: &'a Path,
    purpose: Purpose,
) -> BoxFuture<'a, Result<NewCluster, StartError>> {
    Box::pin(async move {
        refuse_formed(options)?;
        found(options, file, purpose, None).await
    })
}

/// Creates the cluster's files. The identity file comes last, so that an incomplete directory does not start.
/// `predecessor` is a survivor's node id in the old cluster.
pub(super) async fn found(
    options: &RaftOptions,
    file: &Path,
    purpose: Purpose,
    predecessor: Option<u64>,
) -> Result<NewCluster, StartError> {
    let contents = backup::read(file)?;
    let source = contents.manifest.clone();
    let layout = Layout::new(&options.data_dir);
    let node_id = first_index(source.index, now_ms());
    let identity = Identity {
        cluster_id: purpose.new_cluster_id().map_err(StartError::storage)?,
        node_id,
        slot: 1,
        name: options.name.clone(),
        incarnation: new_uuid().map_err(StartError::storage)?,
        is_satellite: false,
    };

    let mut bundle = certify(&identity, options)?;
    bundle.keep_client_trust(&contents.trust);
    layout
        .create()
        .and_then(|()| login_secret::store(&layout, &contents.trust.login_secret))
        .and_then(|()| keep_mysql_rsa_key(&layout, &contents.trust))
        .and_then(|()| bundle.write(&layout))
        .map_err(StartError::storage)?;
    // This host may not be the one that made the backup. A certificate that cannot be extended still serves the
    // clients that it has served.
    let names = own_names(&identity.name, &options.advertise);
    let missing_names = add_names(&layout, &identity, names).await.err();
    backup::unpack(file, &contents, &layout.state()).map_err(StartError::storage)?;
    let closed = new_cluster::rewrite(
        &layout.state(),
        seed(options, &identity, &source, predecessor)?,
    )
    .map_err(StartError::storage)?;
    begin_log(options, &identity).await?;
    identity.write(&layout).map_err(StartError::storage)?;
    Ok(NewCluster {
        identity,
        source,
        missing_names: missing_names.map(|error| error.to_string()),
        has_mysql_rsa_key: !contents.trust.mysql_rsa_key.is_empty(),
        closed,
    })
}

/// The first index of the new log. The old cluster may have gone on after `last`, but not by 2^32 entries. The gap
/// grows with the clock, so that a second restore of the same backup also lies beyond the entries of the first restore.
fn first_index(last: u64, now_ms: u64) -> u64 {
    last + now_ms.max(MIN_INDEX_GAP)
}

fn seed(
    options: &RaftOptions,
    identity: &Identity,
    source: &BackupManifest,
    predecessor: Option<u64>,
) -> Result<ClusterSeed, StartError> {
    let Identity {
        cluster_id,
        node_id: index,
        name,
        incarnation,
        ..
    } = identity.clone();
    let raft_addr = options.advertise.clone();
    let member = Member {
        raft_addr: raft_addr.clone(),
        name: name.clone(),
    };
    let alone = Membership::new(
        vec![BTreeSet::from([index])],
        BTreeMap::from([(index, member)]),
    )
    .map_err(StartError::storage)?;
    let cert_sha256 = PeerTls::load(&Layout::new(&options.data_dir), &cluster_id)?
        .key()
        .0
        .to_vec()
        .into();
    let command = if predecessor.is_some() {
        "force-new-cluster"
    } else {
        "restore"
    };
    Ok(ClusterSeed {
        cluster_id,
        index,
        membership: convert::encode_membership(&StoredMembership::new(
            Some(log_id(source.term, index)),
            alone,
        )),
        node: pb::NodeAlloc {
            name,
            raft_addr,
            build: options.build.clone(),
            incarnation,
            cert_sha256,
            ..Default::default()
        },
        predecessor,
        entry: pb::LogEntry {
            actor: command.into(),
            statement: format!(
                "{command} from cluster {} at index {}",
                source.cluster_id, source.index
            ),
            origin_node: index,
            proposed_at_ms: now_ms(),
            ..Default::default()
        },
    })
}

/// Writes a snapshot of the state, and an empty log that begins after the snapshot.
async fn begin_log(options: &RaftOptions, identity: &Identity) -> Result<(), StartError> {
    let layout = Layout::new(&options.data_dir);
    let built = StateMachine::open(&layout.state())
        .and_then(|state| state.build_snapshot(&layout.snapshots()))
        .map_err(StartError::storage)?;
    Snapshots::open(&layout.snapshots())
        .and_then(|snapshots| snapshots.adopt_built(&built))
        .map_err(StartError::storage)?;
    let mut log = LogStore::open(&layout.raft(), options.log_store, &owner(identity))?;
    // The first election must have a later term than any applied entry.
    log.save_vote(&Vote::new(built.term, identity.node_id))
        .await
        .map_err(StartError::storage)?;
    log.purge(log_id(built.term, built.index))
        .await
        .map_err(StartError::storage)?;
    log.close().await.map_err(StartError::storage)
}

#[cfg(test)]
mod tests {
    use super::first_index;

    #[test]
    fn a_new_log_begins_beyond_its_source_and_beyond_earlier_restores() {
        const NOW: u64 = 1_800_000_000_000;
        for last in [7, first_index(7, NOW)] {
            assert!(
                first_index(last, 0) >= last + (1 << 32),
                "whatever the clock says"
            );
            assert!(
                first_index(last, NOW + 60_000) > first_index(last, NOW) + 50_000,
                "a minute and 50,000 entries later"
            );
        }
    }
}
