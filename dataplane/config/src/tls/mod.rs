//! TLS settings for client connections ([`ClientTls`]) and for server connections ([`ServerTls`]).
//! The crate `quorumsql-io` does the handshakes and the encryption.
//!
//! Both use rustls with ring, and TLS 1.2 or 1.3. Each rustls configuration names its crypto
//! provider, so nothing depends on the process-wide default.

mod client_certificates;
mod servers;

use std::fmt;
use std::io;
use std::sync::Arc;

use quorumsql_types::Protocol;
use quorumsql_wire::mysql::auth::{CertificateDigest, native_stage1};
use quorumsql_wire::mysql::handshake::Scramble;
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::pgsql::channel_binding::server_end_point;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::Acceptor;
use rustls::{KeyLog, NamedGroup, ServerConfig};

pub use client_certificates::{ClientAuthorities, NoIdentity};
pub use quorumsql_trust::Trust;
pub use servers::{Connector, ServerTls, TlsVersions};

/// The ALPN name of PostgreSQL.
pub const ALPN_POSTGRESQL: &[u8] = b"postgresql";

/// The groups on which ring exchanges keys over ten times as fast as on P-384.
const CHEAP_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// A certificate chain and its private key.
#[derive(Debug)]
pub struct TlsIdentity {
    /// The chain, leaf first, without the root.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key of the leaf certificate.
    pub key: PrivateKeyDer<'static>,
}

impl TlsIdentity {
    /// Parses a chain and a key from PEM text.
    ///
    /// # Errors
    /// The certificate or the key is missing or malformed.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let chain = CertificateDer::pem_slice_iter(chain)
            .collect::<Result<Vec<_>, _>>()
            .map_err(TlsError::pem)?;
        if chain.is_empty() {
            return Err(TlsError::Setup("no certificate in it".into()));
        }
        Ok(Self {
            chain,
            key: PrivateKeyDer::from_pem_slice(key).map_err(TlsError::pem)?,
        })
    }
}

impl Clone for TlsIdentity {
    fn clone(&self) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
        }
    }
}

/// A failure to set up TLS. Callers must never fall back to plain text after it.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The socket failed, or the peer closed it during the handshake.
    #[error("{0}")]
    Io(io::Error),
    /// The peer violated the protocol, or its certificate is invalid. The matching TLS alert, if
    /// any, has been sent.
    #[error("{}", quorumsql_trust::describe(.0))]
    Protocol(#[from] rustls::Error),
    /// The local certificates, keys or settings are unusable.
    #[error("{0}")]
    Setup(String),
    /// The server does not support TLS.
    #[error("the server does not offer it")]
    NotOffered,
    /// Plain-text bytes followed the server's agreement to TLS. An attacker may have injected them
    /// (CVE-2021-23222).
    #[error("the server sent plain bytes after it agreed to it")]
    PlainBytes,
}

impl TlsError {
    fn pem(error: rustls::pki_types::pem::Error) -> Self {
        Self::Setup(error.to_string())
    }
}

impl From<io::Error> for TlsError {
    fn from(error: io::Error) -> Self {
        match error.downcast::<rustls::Error>() {
            Ok(error) => Self::Protocol(error),
            Err(error) => Self::Io(error),
        }
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(quorumsql_trust::ring_provider())
}

/// The TLS settings for the clients of one protocol: the proxy's certificate, and the CAs for
/// client certificates.
pub struct ClientTls {
    config: Arc<ServerConfig>,
    /// Like `config`, without the key exchange on P-384.
    cheap_config: Arc<ServerConfig>,
    end_point: Option<Box<[u8]>>,
    digest: Option<CertificateDigest>,
    authorities: Option<Arc<ClientAuthorities>>,
}

impl ClientTls {
    /// Creates settings that request no client certificate. A PostgreSQL client that uses ALPN must
    /// offer `postgresql`.
    ///
    /// # Errors
    /// The certificate and the key do not match, or their type is not supported.
    pub fn new(
        protocol: Protocol,
        identity: &TlsIdentity,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        Self::with_authorities(protocol, identity, None, key_log)
    }

    /// Like [`Self::new`]. With `authorities`, the handshake requests an optional client
    /// certificate.
    ///
    /// # Errors
    /// The same as for [`Self::new`].
    pub fn with_authorities(
        protocol: Protocol,
        identity: &TlsIdentity,
        authorities: Option<ClientAuthorities>,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        let authorities = authorities.map(Arc::new);
        let end_point = (identity.chain.first())
            .and_then(|leaf| server_end_point(leaf))
            .map(Vec::into_boxed_slice);
        // Session tickets need no state in the proxy, so any number of clients can resume. The
        // ticket keys rotate every six hours and never leave this object.
        let ticketer = rustls::crypto::ring::Ticketer::new()?;
        let certified = quorumsql_trust::identity(identity.chain.clone(), &identity.key)?;
        let build = |provider: Arc<CryptoProvider>| {
            let builder = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?;
            let builder = match authorities.clone() {
                Some(authorities) => builder.with_client_cert_verifier(authorities),
                None => builder.with_no_client_auth(),
            };
            let mut config = builder.with_cert_resolver(certified.clone());
            config.key_log = Arc::clone(&key_log);
            config.ticketer = Arc::clone(&ticketer);
            // One ticket is enough, because each resumption issues the next.
            config.send_tls13_tickets = 1;
            if protocol == Protocol::Pgsql {
                config.alpn_protocols = vec![ALPN_POSTGRESQL.to_vec()];
            }
            Ok::<_, TlsError>(Arc::new(config))
        };
        let mut cheap = quorumsql_trust::ring_provider();
        (cheap.kx_groups).retain(|group| CHEAP_GROUPS.contains(&group.name()));
        Ok(Self {
            config: build(provider())?,
            cheap_config: build(Arc::new(cheap))?,
            end_point,
            digest: (identity.chain.first()).map(|leaf| CertificateDigest::of(leaf)),
            authorities,
        })
    }

    /// The CAs for client certificates; `None` if no certificate is requested.
    pub fn authorities(&self) -> Option<&ClientAuthorities> {
        self.authorities.as_deref()
    }

    /// The rustls configuration.
    #[must_use]
    pub fn config(&self) -> &Arc<ServerConfig> {
        &self.config
    }

    /// The rustls configuration for a client whose first bytes are `hello`.
    ///
    /// rustls follows the client's order of groups, and P-384 costs more than all the rest of a
    /// login. So a client that also offers a cheap group gets that one, as from PostgreSQL itself.
    #[must_use]
    pub fn config_for(&self, mut hello: &[u8]) -> &Arc<ServerConfig> {
        let mut acceptor = Acceptor::default();
        let accepted = (acceptor.read_tls(&mut hello).ok()).and_then(|_| acceptor.accept().ok()?);
        let offers_cheap = accepted.is_some_and(|accepted| {
            let groups = accepted.client_hello().named_groups().unwrap_or_default();
            groups.iter().any(|group| CHEAP_GROUPS.contains(group))
        });
        if offers_cheap {
            &self.cheap_config
        } else {
            &self.config
        }
    }

    /// The certificate's `tls-server-end-point` channel binding (RFC 5929), for SCRAM-SHA-256-PLUS;
    /// `None` if the certificate has none.
    #[must_use]
    pub fn end_point(&self) -> Option<&[u8]> {
        self.end_point.as_deref()
    }

    /// The `info` of the OK packet for a MySQL client that has logged in through TLS. MariaDB's
    /// drivers verify the certificate by it, and so need no CA. Empty without a password.
    #[must_use]
    pub fn certificate_proof(&self, password: &Proof, scramble: &Scramble) -> String {
        match (self.digest, password) {
            (Some(digest), Proof::Clear(clear)) => digest.proof(&native_stage1(clear), scramble),
            (Some(digest), Proof::Stage1(stage1)) => digest.proof(stage1, scramble),
            (None, _) | (_, Proof::Empty) => String::new(),
        }
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}
