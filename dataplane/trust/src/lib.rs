//! The verifier of outgoing TLS: to databases, embedding services, OAuth issuers, collectors, and a
//! node's ports. Members recognise each other by their keys instead (`quorumsql-raft`).
//!
//! rustls follows the rules of the public web. Operators make their own certificates with OpenSSL,
//! by the servers' manuals, and try them with libpq. So [`Verifier`] also accepts:
//!
//! - a certificate that is itself a configured root (`pinned`);
//! - a host name that only libpq's rules find (`names`);
//! - X.509 version 1 ([`version1`]).
#![forbid(unsafe_code)]

mod names;
mod pinned;
mod provider;
#[cfg(test)]
mod tests;
pub mod version1;

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, VerifierBuilderError};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, SupportedProtocolVersion,
};

use version1::as_version_3;

pub use self::provider::{client_builder, ring_provider, server_builder};

/// The trusted certificate authorities (CAs) and their revocation lists.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The CA certificates.
    pub roots: Vec<CertificateDer<'static>>,
    /// The certificate revocation lists.
    pub revoked: Vec<CertificateRevocationListDer<'static>>,
}

impl Trust {
    /// The roots that rustls can use. The others are logged.
    pub fn root_store(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let (_, unusable) = roots.add_parsable_certificates(self.roots.iter().cloned());
        if unusable > 0 {
            tracing::warn!(
                unusable,
                "certificates of authorities that cannot be used are passed over"
            );
        }
        Arc::new(roots)
    }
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
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
struct Checks {
    trust: Trust,
    chain: Arc<WebPkiServerVerifier>,
    host_name: HostName,
}

impl Verifier {
    /// Accepts the certificates that `trust` vouches for.
    ///
    /// # Errors
    /// There is no usable root, or a revocation list is unusable.
    pub fn new(trust: Trust, host_name: HostName) -> Result<Self, VerifierBuilderError> {
        let provider = Arc::new(version1::provider());
        let chain =
            WebPkiServerVerifier::builder_with_provider(trust.root_store(), Arc::clone(&provider))
                // As in libpq and libmysqlclient: once there is any revocation list, an unexpired
                // list must cover every certificate of the chain.
                .with_crls(trust.revoked.iter().cloned())
                .enforce_revocation_expiration()
                .build()?;
        let checks = Checks {
            trust,
            chain,
            host_name,
        };
        Ok(Self {
            checks: Some(checks),
            provider,
        })
    }

    /// Accepts any certificate, which protects against eavesdropping but not impersonation.
    #[must_use]
    pub fn accepting_any() -> Self {
        Self {
            checks: None,
            provider: Arc::new(version1::provider()),
        }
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
            ClientConfig::builder_with_provider(Arc::clone(&self.provider))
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
        let readable = as_version_3(leaf);
        let verdict = if self.trust.roots.iter().any(|root| root[..] == leaf[..]) {
            pinned::verify(leaf, &self.trust.revoked, now)?;
            verify_server_name(&ParsedCertificate::try_from(&readable)?, name)
        } else {
            self.chain
                .verify_server_cert(&readable, intermediates, name, &[], now)
                .map(drop)
        };
        match verdict {
            // The name is checked last, so the chain, the dates and revocation have passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.host_name == HostName::Ignored
                || names::libpq_accepts(leaf, intermediates, &self.trust.roots, name) =>
            {
                Ok(())
            }
            verdict => verdict,
        }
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
        verify_tls12_signature(
            message,
            &as_version_3(leaf),
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            &as_version_3(leaf),
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
