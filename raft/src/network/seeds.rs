//! The list of seeds, and the TLS by which nodes prove knowledge of the shared secret.
//!
//! All nodes derive the same key from the secret, and both ends of a connection must have that key.
//! The secret itself is never sent.

use std::{fmt, io, sync::Arc};

use rcgen::{CertificateParams, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{PrivatePkcs8KeyDer, ServerName},
    server::WebPkiClientVerifier,
};
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};

use crate::error::StartError;

/// The TLS server name by which the peer port distinguishes a seed's question from a member's call.
pub(crate) const SEED_NAME: &str = "seed.quorumsql.internal";

/// The bytes that precede the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const ED25519_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The nodes that form a cluster together.
#[derive(Clone)]
pub struct Seeds {
    addresses: Vec<String>,
    own: String,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Seeds {
    /// Derives the TLS settings from `secret`. `addresses` are the seeds' advertised addresses,
    /// including `own`.
    ///
    /// # Errors
    /// The TLS library refuses the key.
    pub fn new(mut addresses: Vec<String>, own: &str, secret: &str) -> Result<Self, StartError> {
        addresses.sort();
        let (server, client) =
            configs(secret).map_err(|e| StartError::Tls(format!("the key of the seeds: {e}")))?;
        Ok(Self {
            addresses,
            own: own.to_owned(),
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }

    /// The seeds' addresses, sorted.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(crate) fn own(&self) -> &str {
        &self.own
    }

    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        self.server.clone()
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.server_config().into()
    }

    pub(crate) async fn connect(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        socket.set_nodelay(true)?;
        let name = ServerName::try_from(SEED_NAME).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.client.clone());
        connector.connect(name, socket).await
    }
}

impl fmt::Debug for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Seeds").field(&self.addresses).finish()
    }
}

/// Builds the TLS settings in which both sides present the same certificate and trust no other.
fn configs(secret: &str) -> Result<(ServerConfig, ClientConfig), Box<dyn std::error::Error>> {
    let derived = Sha256::new()
        .chain_update("quorumsql seed key 1\0")
        .chain_update(secret)
        .finalize();
    let pkcs8 = [ED25519_HEADER, &derived[..]].concat();
    let certificate = CertificateParams::new([SEED_NAME.to_owned()])?
        .self_signed(&KeyPair::try_from(&pkcs8[..])?)?;
    let chain = vec![certificate.der().clone()];
    let key = || PrivatePkcs8KeyDer::from(pkcs8.clone()).into();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    let roots = Arc::new(roots);
    let mut server = quorumsql_trust::server_builder()
        .with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(
                roots.clone(),
                quorumsql_trust::ring_provider().into(),
            )
            .build()?,
        )
        .with_single_cert(chain.clone(), key())?;
    server.send_tls13_tickets = 0;
    let client = quorumsql_trust::client_builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key())?;
    Ok((server, client))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a node with the secret `own` accepts a client that presents the key of the secret
    /// `shown`, or no key.
    async fn accepts(own: &str, shown: Option<&str>) -> bool {
        let (server, mut client) = configs(own).unwrap();
        client.client_auth_cert_resolver = match shown {
            Some(secret) => configs(secret).unwrap().1,
            None => quorumsql_trust::client_builder()
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth(),
        }
        .client_auth_cert_resolver;
        let (near, far) = tokio::io::duplex(1 << 16);
        let (accepted, _connected) = tokio::join!(
            TlsAcceptor::from(Arc::new(server)).accept(far),
            TlsConnector::from(Arc::new(client)).connect(SEED_NAME.try_into().unwrap(), near),
        );
        accepted.is_ok()
    }

    #[tokio::test]
    async fn a_seed_answers_only_those_who_have_its_secret() {
        assert!(accepts("one", Some("one")).await);
        assert!(!accepts("one", Some("two")).await);
        assert!(!accepts("one", None).await);
    }
}
