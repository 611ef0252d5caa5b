//! Renews the certificate of the client ports, and adds names to it. The node may be running.
//!
//! A voter signs its own certificate. Other nodes lack the authority's key, and ask a voter.

use std::sync::Arc;

use quorumsql_proto::peer as pb;
use quorumsql_tasks::BoxFuture;
use rcgen::{KeyPair, SanType};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
};
use tonic::Status;

use super::authorities::ask_in_turn;
use super::client_names::{self, own_names};
use super::init::certificate;
use crate::{
    core::{Core, open_reader},
    error::StartError,
    identity::{Identity, Layout, new_uuid},
    network::{
        authority::{Authority, KeyRequest, key_of_request},
        certificates::{AuthorityFiles, ServerFiles},
        client::without_process,
        credentials::PeerTls,
        roster::Roster,
        tls::{KeyHash, verify_server},
    },
    options::RaftOptions,
    type_config::StoredMembership,
};

/// The most names that a voter signs for another node.
const MAX_SIGNED_NAMES: usize = 1000;

/// The authority that signs the new certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuthority {
    /// The authority whose certificate is under `tls/`.
    Present,
    /// A new authority, which replaces the present authority.
    New,
}

/// Writes `server-cert.pem` and `server-key.pem`, and with [`ClientAuthority::New`] `client-ca.pem` and
/// `client-ca-key.pem`.
///
/// A node without `extra_names` keeps its certificate's names, which may have come from the cluster or from a backup.
///
/// # Errors
/// The node has no identity yet, no voter signs, or storage fails.
pub fn certify_client_ports<'a>(
    options: &'a RaftOptions,
    authority: ClientAuthority,
    extra_names: &'a [&'a str],
) -> BoxFuture<'a, Result<(), StartError>> {
    Box::pin(async move {
        let layout = Layout::new(&options.data_dir);
        let identity = Identity::read(&layout)?;
        if authority == ClientAuthority::New {
            let unique = new_uuid().map_err(StartError::storage)?;
            let new = Authority::for_clients(&identity.cluster_id, &unique).map_err(certificate)?;
            let files = AuthorityFiles {
                cert_pem: new.cert_pem,
                key_pem: Some(new.key_pem),
            };
            files
                .write_for_clients(&layout)
                .map_err(StartError::storage)?;
        }
        let further = if extra_names.is_empty() {
            client_names::of_node(&layout)
        } else {
            client_names::parse(extra_names)
        };
        let names = client_names::union(own_names(&identity.name, &options.advertise), further);
        let key = KeyRequest::new().map_err(certificate)?;
        let files = ServerFiles {
            cert_pem: sign(&layout, &identity, &key.request_pem, names).await?,
            key_pem: key.key_pem,
        };
        files.write(&layout).map_err(StartError::storage)
    })
}

/// Adds `names` to `server-cert.pem`, which keeps its key and its other names. Returns whether any name was missing.
///
/// # Errors
/// Names are missing, and the certificate's authority does not sign. The file is unchanged.
pub fn add_certificate_names<'a>(
    options: &'a RaftOptions,
    names: &'a [&'a str],
) -> BoxFuture<'a, Result<bool, StartError>> {
    Box::pin(async move {
        let layout = Layout::new(&options.data_dir);
        let identity = Identity::read(&layout)?;
        let replaced = add_names(&layout, &identity, client_names::parse(names)).await?;
        Ok(replaced.is_some())
    })
}

/// As [`add_certificate_names`]. Returns the certificate that was replaced.
pub(crate) async fn add_names(
    layout: &Layout,
    identity: &Identity,
    names: Vec<SanType>,
) -> Result<Option<CertificateDer<'static>>, StartError> {
    let files = ServerFiles::read(layout)?;
    let present = first_certificate(&files.cert_pem)?;
    let listed = client_names::of_certificate(&present);
    if names.iter().all(|name| listed.contains(name)) {
        return Ok(None);
    }
    // Clients trust the present certificate's authority. A certificate of any other would lock them out.
    check_issuer(&AuthorityFiles::read_for_clients(layout)?, &present)?;
    let key = KeyPair::from_pem(&files.key_pem).map_err(certificate)?;
    let request = KeyRequest::for_key(&key).map_err(certificate)?.request_pem;
    let names = client_names::union(listed, names);
    let cert_pem = sign(layout, identity, &request, names).await?;

    // `client-certificate` may be writing another pair of files.
    let is_pair = KeyHash::of_certificate(&present).ok() == key_of_request(&request).ok();
    if !is_pair || ServerFiles::read(layout)?.cert_pem != files.cert_pem {
        return Err(StartError::Tls(
            "server-cert.pem or server-key.pem is being replaced".into(),
        ));
    }
    ServerFiles::replace_certificate(layout, &cert_pem).map_err(StartError::storage)?;
    Ok(Some(present))
}

/// Gets a certificate from the authority that this node's clients trust.
async fn sign(
    layout: &Layout,
    identity: &Identity,
    request_pem: &str,
    names: Vec<SanType>,
) -> Result<String, StartError> {
    let trusted = AuthorityFiles::read_for_clients(layout)?;
    let cert_pem = match trusted.signer() {
        Some(signer) => signer
            .issue_server(request_pem, &identity.name, names)
            .map_err(certificate)?,
        None => {
            let request = pb::ServerCertificateRequest {
                request_pem: request_pem.into(),
                names: client_names::texts(&names),
                authority: first_certificate(&trusted.cert_pem)?.to_vec().into(),
            };
            ask_a_voter(layout, identity, &request).await?
        }
    };
    check_issuer(&trusted, &first_certificate(&cert_pem)?)?;
    Ok(cert_pem)
}

/// Uses connections of its own, so that a command beside the running node can ask too.
async fn ask_a_voter(
    layout: &Layout,
    identity: &Identity,
    request: &pb::ServerCertificateRequest,
) -> Result<String, StartError> {
    let tls = PeerTls::load(layout, &identity.cluster_id)?;
    let roster = open_reader(layout)
        .and_then(|state| {
            Roster::open(
                &state,
                layout,
                identity.node_id,
                &StoredMembership::default(),
            )
        })
        .map_err(|e| StartError::Storage(format!("state.db: {e}")))?;
    let roster = Arc::new(roster);
    let rows = roster.rows();
    // A node that has just joined has no rows yet, and knows the members only by introduction.
    let mut voters = roster.known_addresses();
    voters.retain(|id, _| rows.get(id).is_none_or(|row| row.voter));
    let connect = |id, address: &str| without_process(identity, &tls, &roster, id, address);
    let answer = ask_in_turn(voters, connect, |mut voter| async move {
        voter.certify_server(request.clone()).await
    });
    answer.await.map(|pem| pem.text).map_err(|reason| {
        StartError::Tls(format!(
            "this node lacks the key of the clients' CA, and no voter has signed its certificate: {reason}"
        ))
    })
}

/// Signs the certificate that member `id` shows to clients.
pub(crate) fn sign_for(
    core: &Core,
    id: u64,
    request: &pb::ServerCertificateRequest,
) -> Result<String, Status> {
    let unable = |cause: StartError| Status::failed_precondition(cause.to_string());
    let rows = core.roster.rows();
    let Some(row) = rows.get(&id).filter(|row| row.is_member()) else {
        return Err(Status::permission_denied(format!(
            "node {id} is not a member"
        )));
    };
    if request.names.len() > MAX_SIGNED_NAMES {
        return Err(Status::invalid_argument(format!(
            "a certificate may have {MAX_SIGNED_NAMES} names"
        )));
    }
    let trusted = AuthorityFiles::read_for_clients(&core.layout).map_err(unable)?;
    if first_certificate(&trusted.cert_pem).map_err(unable)?[..] != request.authority[..] {
        return Err(Status::failed_precondition(
            "its tls/client-ca.pem is another CA; copy that file from a voter",
        ));
    }
    let signer = trusted
        .signer()
        .ok_or_else(|| Status::failed_precondition("it lacks the key too"))?;
    let names = client_names::parse(&request.names);
    let cert_pem = signer
        .issue_server(&request.request_pem, &row.member.name, names)
        .map_err(|e| Status::invalid_argument(format!("certificate request: {e}")))?;
    tracing::info!(node = id, names = ?request.names, "signed a member's certificate for clients");
    Ok(cert_pem)
}

/// Checks that the first authority in `trusted`, which is the one that signs, has issued `server`.
fn check_issuer(trusted: &AuthorityFiles, server: &CertificateDer<'_>) -> Result<(), StartError> {
    let mut roots = RootCertStore::empty();
    roots
        .add(first_certificate(&trusted.cert_pem)?)
        .and_then(|()| verify_server(&roots, server, &[], UnixTime::now()))
        .map_err(|error| {
            StartError::Tls(format!(
                "server-cert.pem is not a certificate of this node's client authority: {error}"
            ))
        })
}

fn first_certificate(pem: &str) -> Result<CertificateDer<'static>, StartError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| StartError::Tls(format!("server-cert.pem or its authority: {error}")))
}

impl ServerFiles {
    /// Generates a key, and a certificate for a node of this name and address.
    pub(super) fn issue(
        authority: &Authority,
        name: &str,
        raft_addr: &str,
    ) -> Result<Self, rcgen::Error> {
        let key = KeyRequest::new()?;
        Ok(Self {
            cert_pem: authority.issue_server(&key.request_pem, name, own_names(name, raft_addr))?,
            key_pem: key.key_pem,
        })
    }
}
