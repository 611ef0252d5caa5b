//! Client authentication by TLS certificate.
//!
//! The handshake accepts any certificate whose private key the client has. The chain is verified
//! later, at the login of a user with `require_x509` or a `spiffe_id`. So other users may present
//! any certificate or none, and a resumed TLS session is checked against the current CAs and
//! revocation lists.

use quorumsql_trust::{Authorities, Purpose, Refusal, algorithms};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::extensions::GeneralName;

use super::{TlsError, Trust};

/// Limits the cost of certificate path building, which an unauthenticated client can trigger.
const MAX_INTERMEDIATES: usize = 4;

/// The certificate authorities (CAs) that client certificates are verified against.
#[derive(Debug)]
pub struct ClientAuthorities(Authorities);

/// The reason why no identity can be taken from a client's certificate.
#[derive(Debug, thiserror::Error)]
pub enum NoIdentity {
    /// This node has no CA to verify the certificate against.
    #[error("this node has no usable ssl_c2p_ca")]
    NoAuthority,
    /// The client presented no certificate.
    #[error("the client showed no certificate")]
    NoCertificate,
    /// The chain has too many intermediate certificates.
    #[error("the client showed more than {MAX_INTERMEDIATES} intermediate certificates")]
    LongChain,
    /// The chain failed verification.
    #[error("invalid peer certificate: {0}")]
    Invalid(#[from] Refusal),
    /// The certificate has no URI among its subject alternative names, or several.
    #[error("the certificate does not have exactly one URI among its alternative names")]
    NoUri,
}

impl ClientAuthorities {
    /// Builds a verifier from the CAs and revocation lists of `trust`.
    ///
    /// # Errors
    /// `trust` has no CA, or an unusable revocation list.
    pub fn new(trust: &Trust) -> Result<Self, TlsError> {
        Authorities::new(trust)
            .map(Self)
            .map_err(|error| TlsError::Setup(error.to_string()))
    }

    /// Verifies `chain`, which starts with the client's certificate, and returns that certificate's
    /// URI, if it has exactly one.
    pub fn identify(&self, chain: &[CertificateDer<'_>]) -> Result<Option<String>, NoIdentity> {
        let (leaf, intermediates) = chain.split_first().ok_or(NoIdentity::NoCertificate)?;
        if intermediates.len() > MAX_INTERMEDIATES {
            return Err(NoIdentity::LongChain);
        }
        self.0
            .verify(leaf, intermediates, Purpose::Client, UnixTime::now())?;
        Ok(only_uri(leaf))
    }
}

impl NoIdentity {
    /// Whether the node's own files are at fault, so that no certificate could have passed.
    #[must_use]
    pub fn is_node_failure(&self) -> bool {
        matches!(
            self,
            Self::NoAuthority | Self::Invalid(Refusal::ExpiredList)
        )
    }
}

/// SPIFFE's X509-SVID (section 2) demands that a certificate with several URIs be rejected.
fn only_uri(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??.value;
    let mut uris = names.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    uris.next().filter(|_| uris.next().is_none())
}

impl ClientCertVerifier for ClientAuthorities {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.subjects()
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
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
