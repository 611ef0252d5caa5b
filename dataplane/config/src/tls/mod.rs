//! What TLS is done with: the certificate that clients see ([`ClientTls`]), and how servers are connected to and their
//! certificates judged ([`ServerTls`]). The records themselves are `io`'s business.
//!
//! rustls with ring, TLS 1.2 and 1.3. The provider is named wherever a configuration is made, so that nothing depends on
//! which one is installed in the process.

mod client_certificates;
mod servers;
mod version1;

use std::fmt;
use std::io;
use std::sync::Arc;

use quorumsql_types::Protocol;
use quorumsql_wire::pgsql::channel_binding::server_end_point;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{KeyLog, ServerConfig};

pub use client_certificates::ClientAuthorities;
pub use client_certificates::NoIdentity;
pub use servers::{Connector, ServerTls, TlsVersions, Trust};

/// The ALPN name of PostgreSQL.
pub const ALPN_POSTGRESQL: &[u8] = b"postgresql";

/// Certificates, the owner's first, and its key.
#[derive(Debug)]
pub struct TlsIdentity {
    /// The chain, without the root.
    pub chain: Vec<CertificateDer<'static>>,
    /// Private key of the first.
    pub key: PrivateKeyDer<'static>,
}

impl TlsIdentity {
    /// Reads PEM text.
    ///
    /// # Errors
    /// No certificate, no key, or damaged ones.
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

/// Why there is no TLS where it was wanted. Never a reason to go on without.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The socket, or the peer in the middle of the handshake.
    #[error("{0}")]
    Io(io::Error),
    /// rustls: the peer broke the protocol or its certificate is not good; an alert, if there is one for it, has been sent.
    #[error("{0}")]
    Protocol(#[from] rustls::Error),
    /// Certificates, keys or settings of this side.
    #[error("{0}")]
    Setup(String),
    /// The server speaks no TLS.
    #[error("the server does not offer it")]
    NotOffered,
    /// Bytes came that are not part of the handshake: somebody put them there (CVE-2021-23222).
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
    Arc::new(ring::default_provider())
}

/// What clients of one protocol are shown.
pub struct ClientTls {
    config: Arc<ServerConfig>,
    end_point: Option<Box<[u8]>>,
    authorities: Option<Arc<ClientAuthorities>>,
}

impl ClientTls {
    /// No client certificates are asked for. PostgreSQL clients that name protocols (ALPN) must name `postgresql`.
    ///
    /// # Errors
    /// Certificate and key do not belong together, or are of a kind that is not supported.
    pub fn new(
        protocol: Protocol,
        identity: &TlsIdentity,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        Self::with_authorities(protocol, identity, None, key_log)
    }

    /// As [`Self::new`]. With `authorities`, clients are asked for a certificate, and need not show one.
    ///
    /// # Errors
    /// As of [`Self::new`].
    pub fn with_authorities(
        protocol: Protocol,
        identity: &TlsIdentity,
        authorities: Option<ClientAuthorities>,
        key_log: Arc<dyn KeyLog>,
    ) -> Result<Self, TlsError> {
        let authorities = authorities.map(Arc::new);
        let TlsIdentity { chain, key } = identity.clone();
        let end_point = chain
            .first()
            .and_then(|leaf| server_end_point(leaf))
            .map(Vec::into_boxed_slice);
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?;
        let builder = match authorities.clone() {
            Some(authorities) => builder.with_client_cert_verifier(authorities),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_single_cert(chain, key)?;
        config.key_log = key_log;
        // A session travels in its ticket, so that any number of clients can resume. The keys of
        // the tickets change every six hours, and never leave this object.
        config.ticketer = ring::Ticketer::new()?;
        // Each resumption brings the next.
        config.send_tls13_tickets = 1;
        if protocol == Protocol::Pgsql {
            config.alpn_protocols = vec![ALPN_POSTGRESQL.to_vec()];
        }
        Ok(Self {
            config: Arc::new(config),
            end_point,
            authorities,
        })
    }

    /// Who vouches for clients; `None` = they are not asked for certificates.
    pub fn authorities(&self) -> Option<&ClientAuthorities> {
        self.authorities.as_deref()
    }

    /// As rustls has it.
    #[must_use]
    pub fn config(&self) -> &Arc<ServerConfig> {
        &self.config
    }

    /// `tls-server-end-point` of the certificate (RFC 5929), for SCRAM-SHA-256-PLUS; `None` = it has none.
    #[must_use]
    pub fn end_point(&self) -> Option<&[u8]> {
        self.end_point.as_deref()
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}
