//! This node's certificate, key and trusted authorities for mutual TLS with peers. All three can change at run time.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{ServerConfig, WebPkiClientVerifier},
};
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};

use super::roster::Roster;
use super::{
    certificates::PeerFiles,
    tls::{KeyHash, is_node, peer_name, verifier, verify_server},
    validity::advise,
};
use crate::{error::StartError, identity::Layout};

/// The current credentials. Clones share the state.
#[derive(Clone)]
pub(crate) struct PeerTls {
    cluster_id: Arc<str>,
    /// Locked while the files are read or written.
    layout: Arc<Mutex<Layout>>,
    current: Arc<ArcSwap<PeerCredentials>>,
}

/// The credentials from one reading of the files.
struct PeerCredentials {
    files: PeerFiles,
    authorities: Arc<RootCertStore>,
    key: KeyHash,
    /// The server's settings. The handshake allows a client without a certificate; `peer_port::gate` checks each call.
    server: Arc<ServerConfig>,
    /// The reason why a peer with the same authorities would refuse this certificate.
    fault: Option<String>,
    generation: u64,
}

impl PeerTls {
    /// Loads the files. A certificate that peers will refuse is only logged, so that the node can still serve clients.
    pub(crate) fn load(layout: &Layout, cluster_id: &str) -> Result<Self, StartError> {
        let credentials = PeerCredentials::new(PeerFiles::read(layout)?, 0)?;
        if let Some(reason) = &credentials.fault {
            tracing::error!(reason, "peers will refuse this node's certificate");
        }
        let current = Arc::new(ArcSwap::from_pointee(credentials));
        Ok(Self {
            cluster_id: cluster_id.into(),
            layout: Arc::new(Mutex::new(layout.clone())),
            current,
        })
    }

    /// Reads the files again. Files that would lock this node out are refused, and the previous credentials stay in
    /// use.
    pub(crate) fn reload(&self) -> Result<(), StartError> {
        let layout = self.layout.lock();
        let next = self.checked(PeerFiles::read(&layout)?)?;
        if next.key != self.key() {
            let reason = "peer-key.pem is not the key by which the members know this node: put the former files back before the next \
                          start; quorumsql ctl rotate-peer-key changes the key";
            return Err(StartError::Tls(reason.into()));
        }
        if next.files != self.current.load().files {
            self.current.store(Arc::new(next));
        }
        Ok(())
    }

    /// Stores and uses a key that all members accept already.
    pub(crate) fn replace_key(&self, cert_pem: String, key_pem: String) -> Result<(), StartError> {
        let layout = self.layout.lock();
        let next = self.checked(PeerFiles {
            cert_pem,
            key_pem,
            ..PeerFiles::read(&layout)?
        })?;
        next.files
            .replace_pair(&layout)
            .map_err(StartError::storage)?;
        self.current.store(Arc::new(next));
        Ok(())
    }

    fn checked(&self, files: PeerFiles) -> Result<PeerCredentials, StartError> {
        let next = PeerCredentials::new(files, self.generation() + 1)?;
        match &next.fault {
            Some(reason) => Err(StartError::Tls(format!(
                "peers would refuse this node's certificate: {reason}"
            ))),
            None => Ok(next),
        }
    }

    /// This node's chain, and the authorities.
    pub(crate) fn certificates(
        &self,
    ) -> (Vec<CertificateDer<'static>>, Vec<CertificateDer<'static>>) {
        let files = &self.current.load().files;
        let all = |pem: &str| {
            CertificateDer::pem_slice_iter(pem.as_bytes())
                .flatten()
                .collect()
        };
        (all(&files.cert_pem), all(&files.ca_pem))
    }

    /// The hash of the key by which peers recognise this node.
    pub(crate) fn key(&self) -> KeyHash {
        self.current.load().key
    }

    /// The number of changes of the credentials. A channel of an earlier generation must be replaced.
    pub(crate) fn generation(&self) -> u64 {
        self.current.load().generation
    }

    /// The TLS settings for the next connection on the peer port.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        self.current.load().server.clone()
    }

    /// Adds TLS settings to `endpoint` that accept only node `id`.
    pub(crate) fn towards(
        &self,
        endpoint: Endpoint,
        id: u64,
        roster: Arc<Roster>,
    ) -> Result<Endpoint, tonic::transport::Error> {
        let own = self.current.load_full();
        let cluster_id = self.cluster_id.clone();
        let identity = Identity::from_pem(&own.files.cert_pem, &own.files.key_pem);
        let config = ClientTlsConfig::new()
            .identity(identity)
            .domain_name(peer_name(id, &cluster_id));
        let verifier = verifier(move |certificate, chain, now| {
            verify_server(&own.authorities, certificate, chain, now)
                .map_err(|e| rustls::Error::General(advise(&e)))?;
            let key = KeyHash::of_certificate(certificate)?;
            roster
                .recognise(id, key, || is_node(certificate, id, &cluster_id))
                .map_err(|e| rustls::Error::General(e.to_string()))?;
            roster.reached(id, key);
            Ok(())
        });
        endpoint.tls_config_with_verifier(config, verifier)
    }
}

impl PeerCredentials {
    fn new(files: PeerFiles, generation: u64) -> Result<Self, StartError> {
        let mut authorities = RootCertStore::empty();
        for authority in CertificateDer::pem_slice_iter(files.ca_pem.as_bytes()) {
            authorities
                .add(authority.map_err(unusable("ca.pem"))?)
                .map_err(unusable("ca.pem"))?;
        }
        let authorities = Arc::new(authorities);
        let clients = WebPkiClientVerifier::builder_with_provider(
            authorities.clone(),
            quorumsql_trust::ring_provider().into(),
        )
        .allow_unauthenticated()
        .build()
        .map_err(unusable("ca.pem"))?;

        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(files.cert_pem.as_bytes()).collect();
        let chain = chain.map_err(unusable("peer-cert.pem"))?;
        let (own, issuers) = chain
            .split_first()
            .ok_or("no certificate")
            .map_err(unusable("peer-cert.pem"))?;
        let key = KeyHash::of_certificate(own).map_err(unusable("peer-cert.pem"))?;
        let now = UnixTime::now();
        let verdict = clients
            .verify_client_cert(own, issuers, now)
            .and_then(|_| verify_server(&authorities, own, issuers, now));

        let private = PrivateKeyDer::from_pem_slice(files.key_pem.as_bytes())
            .map_err(unusable("peer-key.pem"))?;
        let server = quorumsql_trust::server_builder()
            .with_client_cert_verifier(clients)
            .with_single_cert(chain, private);
        let mut server = server.map_err(unusable("peer-cert.pem and peer-key.pem"))?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // Resumption is off, because a resumed session presents no certificate, and the certificate may have expired
        // since.
        server.send_tls13_tickets = 0;
        Ok(Self {
            files,
            authorities,
            key,
            server: Arc::new(server),
            fault: verdict.err().as_ref().map(advise),
            generation,
        })
    }
}

fn unusable<E: std::fmt::Display>(file: &'static str) -> impl Fn(E) -> StartError {
    move |cause| StartError::Tls(format!("{file}: {cause}"))
}
