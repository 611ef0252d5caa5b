//! Verifies certificates: those of clients, and in outgoing TLS those of databases, embedding
//! services, OAuth issuers, collectors, and a node's ports. Members recognise each other by their keys
//! instead (`quorumsql-raft`).
//!
//! rustls follows the rules of the public web. Operators make their own certificates with OpenSSL,
//! by the servers' manuals, and try them with libpq. So [`Authorities`] refuses the chains that libpq
//! refuses, and beyond rustls this crate accepts:
//!
//! - a certificate that is itself a configured root;
//! - a host name that only libpq's rules find (`names`);
//! - the forms of certificates that the web does not use (`readable`);
//! - the algorithms that `ring` lacks (`rust_crypto`).
#![forbid(unsafe_code)]

pub mod algorithms;
mod chain;
mod identity;
mod names;
mod provider;
mod readable;
mod refusal;
mod rules;
mod rust_crypto;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_name};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, SignatureScheme,
    SupportedProtocolVersion,
};

use readable::{Role, readable};

pub use self::chain::{Authorities, Purpose, TrustError, Verified};
pub use self::identity::identity;
pub use self::provider::{client_builder, ring_provider, server_builder};
pub use self::refusal::{Fault, Refusal, describe};

/// The trusted certificate authorities (CAs) and their revocation lists.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The CA certificates.
    pub roots: Vec<CertificateDer<'static>>,
    /// The certificate revocation lists.
    pub revoked: Vec<CertificateRevocationListDer<'static>>,
}

/// Whether a certificate must name the host that was connected to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostName {
    /// As libpq's `verify-full`.
    Checked,
    /// As libpq's `verify-ca`.
    Ignored,
}

/// Verifies a server's certificate, and that the server has the certificate's key.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts any certificate.
    checks: Option<Checks>,
}

#[derive(Debug)]
struct Checks {
    authorities: Authorities,
    host_name: HostName,
}

impl Verifier {
    /// Accepts the certificates that `trust` vouches for.
    ///
    /// # Errors
    /// There is no usable root, or a revocation list is unusable.
    pub fn new(trust: &Trust, host_name: HostName) -> Result<Self, TrustError> {
        let checks = Checks {
            authorities: Authorities::new(trust)?,
            host_name,
        };
        Ok(Self {
            checks: Some(checks),
        })
    }

    /// Accepts any certificate, which protects against eavesdropping but not impersonation.
    #[must_use]
    pub fn accepting_any() -> Self {
        Self { checks: None }
    }

    /// Begins the settings of a client that uses this verifier.
    ///
    /// # Errors
    /// `versions` is empty.
    pub fn into_client(
        self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
        Ok(
            ClientConfig::builder_with_provider(Arc::new(ring_provider()))
                .with_protocol_versions(versions)?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(self)),
        )
    }
}

impl Checks {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let chain = (self.authorities).verify(leaf, intermediates, Purpose::Server, now)?;
        // A CA's constraints have been applied only to the names that rustls reads.
        let has_other_name = || !chain.has_name_constraints && names::libpq_accepts(leaf, name);
        if self.host_name == HostName::Ignored || has_other_name() {
            return Ok(());
        }
        let leaf = readable(leaf, Role::Leaf);
        verify_server_name(&ParsedCertificate::try_from(&leaf)?, name)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(checks) = &self.checks {
            checks.verify(leaf, intermediates, name, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        algorithms::verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        algorithms::verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms::handshake_schemes()
    }
}
