//! Renews the certificate of the client ports. The node may be running.

use super::init::certificate;
use crate::{
    error::StartError,
    identity::{Identity, Layout, new_uuid},
    network::{
        authority::{Authority, KeyRequest},
        certificates::{AuthorityFiles, ServerFiles},
    },
    options::RaftOptions,
};

/// The authority that signs the new certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuthority {
    /// The authority whose files are under `tls/`.
    Present,
    /// A new authority, which replaces the present authority.
    New,
}

/// Writes `server-cert.pem` and `server-key.pem`, and with [`ClientAuthority::New`] `client-ca.pem` and
/// `client-ca-key.pem`.
///
/// # Errors
/// The node has no identity yet, the authority's key is missing, or storage fails.
pub fn certify_client_ports(
    options: &RaftOptions,
    authority: ClientAuthority,
) -> Result<(), StartError> {
    let layout = Layout::new(&options.data_dir);
    let Identity {
        cluster_id, name, ..
    } = Identity::read(&layout)?;
    let storage = |e: std::io::Error| StartError::Storage(e.to_string());
    let signer = match authority {
        ClientAuthority::Present => match Authority::load_for_clients(&layout)? {
            Some(authority) => authority,
            None => Authority::load(&layout)?,
        },
        ClientAuthority::New => {
            let new = Authority::for_clients(&cluster_id, &new_uuid().map_err(storage)?)
                .map_err(certificate)?;
            let files = AuthorityFiles {
                cert_pem: new.cert_pem.clone(),
                key_pem: Some(new.key_pem.clone()),
            };
            files.write_for_clients(&layout).map_err(storage)?;
            new
        }
    };
    ServerFiles::issue(&signer, &name, &options.advertise)
        .map_err(certificate)?
        .write(&layout)
        .map_err(storage)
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
            cert_pem: authority.issue_server(&key.request_pem, name, raft_addr)?,
            key_pem: key.key_pem,
        })
    }
}
