//! `init`: makes an empty data directory the first node of a new cluster.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use quorumsql_proto::log as log_pb;
use quorumsql_store::command::{AcceptAll, Channel, Origin, RequestId, now_ms, random_id};
use quorumsql_store::state_machine::{ApplyOutcome, ApplyResult};
use quorumsql_tasks::BoxFuture;

use super::{
    JoinToken,
    seed::{SeedRow, bootstrap},
};
use crate::{
    core::{Core, create_log, left},
    error::StartError,
    identity::{Identity, Layout, new_uuid},
    network::{
        authority::{Authority, KeyRequest},
        certificates::{AuthorityFiles, Bundle, ServerFiles},
    },
    options::RaftOptions,
    proposer::CommandAnswer,
    runtime::on_own_runtime,
    type_config::Member,
};

/// The time limit of `init`, which usually takes some hundred milliseconds.
const INIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The lifetime of the token that `init` prints.
const FIRST_TOKEN_TTL: Duration = Duration::from_secs(3600);

/// The result of [`init()`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitReport {
    /// UUID of the new cluster.
    pub cluster_id: String,
    /// Always 1.
    pub node_id: u64,
    /// Always 1.
    pub slot: u8,
    /// A voter token for the second node.
    pub first_token: String,
}

/// Makes a new cluster of one node in an empty data directory.
///
/// # Errors
/// The directory is not empty, or storage fails.
pub fn init(
    options: &RaftOptions,
    seed: Vec<SeedRow>,
) -> BoxFuture<'_, Result<InitReport, StartError>> {
    Box::pin(async move {
        refuse_formed(options)?;
        let options = options.clone();
        on_own_runtime(async move { found(options, seed).await }).await
    })
}

/// Reads the identity of the data directory.
///
/// # Errors
/// The directory is empty or damaged; the message gives the remedy.
pub fn identity(options: &RaftOptions) -> Result<Identity, StartError> {
    Identity::read(&Layout::new(&options.data_dir))
}

pub(crate) fn refuse_formed(options: &RaftOptions) -> Result<(), StartError> {
    match identity(options) {
        Err(StartError::Empty) => Ok(()),
        Err(e) => Err(e),
        Ok(Identity {
            cluster_id,
            node_id,
            ..
        }) => Err(StartError::Formed {
            cluster_id,
            node_id,
        }),
    }
}

async fn found(options: RaftOptions, seed: Vec<SeedRow>) -> Result<InitReport, StartError> {
    let layout = Layout::new(&options.data_dir);
    layout.create().map_err(StartError::storage)?;
    let identity = Identity {
        cluster_id: new_uuid().map_err(StartError::storage)?,
        node_id: 1,
        slot: 1,
        name: options.name.clone(),
        incarnation: new_uuid().map_err(StartError::storage)?,
        is_satellite: false,
    };
    certify(&identity, &options)?
        .write(&layout)
        .map_err(StartError::storage)?;
    create_log(&layout, options.log_store, &identity).await?;

    let core = Core::start(options.clone(), identity.clone(), Arc::new(AcceptAll), None).await?;
    let token = JoinToken::new(&identity.cluster_id, [core.key()]).map_err(StartError::storage)?;
    let formed = form(&core, &options, &seed, &token).await;
    core.shutdown().await;
    formed?;
    identity.write(&layout).map_err(StartError::storage)?;
    let first_token = token
        .encode()
        .ok_or_else(|| StartError::Identity("cluster id".into()))?;
    tracing::info!(
        cluster = identity.cluster_id,
        name = identity.name,
        "cluster created"
    );
    Ok(InitReport {
        cluster_id: identity.cluster_id,
        node_id: 1,
        slot: 1,
        first_token,
    })
}

/// Creates both authorities of a new cluster, and the certificates of the first node.
pub(crate) fn certify(identity: &Identity, options: &RaftOptions) -> Result<Bundle, StartError> {
    let Identity {
        cluster_id,
        node_id,
        name,
        ..
    } = identity;
    let authority = Authority::for_members(cluster_id).map_err(certificate)?;
    let clients = Authority::for_clients(cluster_id, &new_uuid().map_err(StartError::storage)?)
        .map_err(certificate)?;
    let peer = KeyRequest::new().map_err(certificate)?;
    Ok(Bundle {
        peer_cert_pem: authority
            .issue_peer(&peer.request_pem, *node_id, cluster_id)
            .map_err(certificate)?,
        peer_key_pem: peer.key_pem,
        server: ServerFiles::issue(&clients, name, &options.advertise).map_err(certificate)?,
        ca: AuthorityFiles {
            cert_pem: authority.cert_pem,
            key_pem: Some(authority.key_pem),
        },
        client_ca: Some(AuthorityFiles {
            cert_pem: clients.cert_pem,
            key_pem: Some(clients.key_pem),
        }),
    })
}

/// Elects the only node and proposes the cluster's first entries.
async fn form(
    core: &Core,
    options: &RaftOptions,
    seed: &[SeedRow],
    token: &JoinToken,
) -> Result<(), StartError> {
    let failed = |e: &dyn std::fmt::Display| StartError::Consensus(e.to_string());
    let deadline = Instant::now() + INIT_TIMEOUT;
    let member = Member {
        raft_addr: options.advertise.clone(),
        name: options.name.clone(),
    };
    core.raft
        .initialize(BTreeMap::from([(1_u64, member)]))
        .await
        .map_err(|e| failed(&e))?;
    core.raft
        .wait(Some(INIT_TIMEOUT))
        .current_leader(1, "the first node leads")
        .await
        .map_err(|e| failed(&e))?;
    propose(core, bootstrap(core, seed)?, deadline).await?;
    let expires_ms = now_ms() + u64::try_from(FIRST_TOKEN_TTL.as_millis()).unwrap_or(0);
    let token = log_pb::JoinToken {
        token_sha256: token.secret_sha256().to_vec().into(),
        voter: true,
        expires_ms,
        satellite: false,
    };
    propose(core, log_pb::log_entry::Op::JoinToken(token), deadline).await
}

async fn propose(
    core: &Core,
    op: log_pb::log_entry::Op,
    deadline: Instant,
) -> Result<(), StartError> {
    let client = random_id().map_err(StartError::Storage)?;
    let origin = Origin {
        actor: "init".into(),
        channel: Channel::Internal,
        node: 1,
        client_addr: String::new(),
    };
    loop {
        match core
            .proposer
            .command(
                RequestId { client, seq: 1 },
                origin.clone(),
                op.clone(),
                left(deadline),
            )
            .await
        {
            CommandAnswer::Applied(ApplyResult {
                outcome: ApplyOutcome::Ok,
                ..
            }) => return Ok(()),
            CommandAnswer::Applied(result) => return Err(StartError::Consensus(result.message)),
            CommandAnswer::Rejected(rejection) | CommandAnswer::Unknown(rejection) => {
                return Err(StartError::Consensus(rejection.message));
            }
            CommandAnswer::NotLeader if left(deadline).is_zero() => {
                return Err(StartError::Consensus("the first node does not lead".into()));
            }
            CommandAnswer::NotLeader => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

pub(crate) fn certificate(e: rcgen::Error) -> StartError {
    StartError::Tls(e.to_string())
}
