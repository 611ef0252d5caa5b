//! The certificates by which clients say who they are.
//!
//! The handshake accepts any certificate whose key the client has. The chain is verified at the
//! login of a user who needs it. So other users may show any certificate or none, and a resumed TLS
//! session is judged by the authorities and revocation lists that are in force now.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::extensions::GeneralName;

use super::version1::readable;
use super::{TlsError, Trust, provider};

/// Bounds the search for a path, which a client that has not logged in can ask for.
const MAX_INTERMEDIATES: usize = 4;

/// The authorities that vouch for clients.
#[derive(Debug)]
pub struct ClientAuthorities(Arc<dyn ClientCertVerifier>);

/// Why a client has no identity by a certificate.
#[derive(Debug, thiserror::Error)]
pub enum NoIdentity {
    #[error("this node has no usable ssl_c2p_ca")]
    NoAuthority,
    #[error("the client showed no certificate")]
    NoCertificate,
    #[error("the client showed more than {MAX_INTERMEDIATES} intermediate certificates")]
    LongChain,
    #[error("{0}")]
    Invalid(#[from] Error),
    #[error("the certificate does not have exactly one URI among its alternative names")]
    NoUri,
}

impl ClientAuthorities {
    /// Takes the authorities and revocation lists of `trust`.
    ///
    /// # Errors
    /// There is no authority, or a list cannot be used.
    pub fn new(trust: &Trust) -> Result<Self, TlsError> {
        WebPkiClientVerifier::builder_with_provider(trust.root_store(), provider())
            .with_crls(trust.revoked.iter().cloned())
            .enforce_revocation_expiration()
            .build()
            .map(Self)
            .map_err(|error| TlsError::Setup(error.to_string()))
    }

    /// The URI for which a chain, the client's certificate first, is valid now.
    pub fn identify(&self, chain: &[CertificateDer<'_>]) -> Result<String, NoIdentity> {
        let (leaf, intermediates) = chain.split_first().ok_or(NoIdentity::NoCertificate)?;
        if intermediates.len() > MAX_INTERMEDIATES {
            return Err(NoIdentity::LongChain);
        }
        self.0
            .verify_client_cert(leaf, intermediates, UnixTime::now())?;
        only_uri(leaf).ok_or(NoIdentity::NoUri)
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
        self.0.root_hint_subjects()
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
        self.0
            .verify_tls12_signature(message, &readable(leaf), signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, &readable(leaf), signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
