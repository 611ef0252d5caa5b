//! Why a certificate is refused, in an operator's words.

use std::fmt;
use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerMisbehaved};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use crate::algorithms::{KEYS, check_key, check_signature};
use crate::{Purpose, rules};

/// The most characters of a certificate's name in a message. A peer chooses that name.
const MAX_NAME: usize = 200;

/// Why a chain is refused.
#[derive(Clone, thiserror::Error)]
pub enum Refusal {
    /// One certificate of the chain, which has this subject, is at fault.
    #[error("the certificate {0:?} {1}")]
    Certificate(String, Fault),
    /// The chain ends at this issuer, which is no configured root.
    #[error("the CA file lacks the issuer {0:?}, or has another certificate of that name")]
    UnknownIssuer(String),
    /// A certificate cannot be parsed.
    #[error("a certificate of the chain is malformed")]
    Malformed,
    /// A revocation list has a certificate of the chain.
    #[error("a certificate of the chain is revoked")]
    Revoked,
    /// There are revocation lists, but none of some CA of the chain.
    #[error("a CA of the chain has no current revocation list in the CRL file")]
    NoList,
    /// A revocation list is past its next update.
    #[error("a revocation list in the CRL file has expired")]
    ExpiredList,
    /// A rare cause, by webpki's name for it.
    #[error("the chain is invalid: {0}")]
    Other(String),
}

/// What is wrong with one certificate.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Fault {
    #[error("expired on {0}")]
    Expired(ASN1Time),
    #[error("is not valid before {0}")]
    NotValidYet(ASN1Time),
    #[error(
        "is no CA, and so vouches only for itself; a CA needs CA:TRUE, and keyCertSign if it has a key usage"
    )]
    NoAuthority,
    #[error("is self-signed, and is not itself a root in the CA file")]
    SelfSigned,
    #[error("allows fewer intermediate CAs than the chain has")]
    PathLength,
    #[error("may not sign for the Common Name of the chain's first certificate")]
    ForeignName,
    #[error("may not sign revocation lists, because its key usage lacks cRLSign")]
    NoListSigner,
    #[error("has the same name as its CA, and so counts as self-signed")]
    NamedAsIssuer,
    #[error("names another certificate of its CA in its authority key identifier")]
    OtherIssuer,
    #[error("has a key usage that excludes TLS {}s", format!("{:?}", .0).to_lowercase())]
    Purpose(Purpose),
    #[error("has the unknown critical extension {0}")]
    CriticalExtension(String),
    #[error("has a malformed extension")]
    MalformedExtension,
    #[error("has an unsupported key, {0}; use {KEYS}")]
    Key(String),
    #[error("has an unsupported signature, {0}; sign with SHA-256, SHA-384 or SHA-512")]
    Signature(String),
}

impl Refusal {
    pub(crate) fn of(certificate: &X509Certificate<'_>, fault: Fault) -> Self {
        Self::Certificate(shortened(certificate.subject()), fault)
    }

    /// Explains webpki's `error`, which names no certificate, by the likeliest `path` from the leaf.
    pub(crate) fn of_search(error: webpki::Error, path: &[X509Certificate<'_>]) -> Self {
        use webpki::Error as Search;
        let issuers = path.get(1..).unwrap_or_default();
        let signed = &path[..issuers.len()];
        let unknown = || match path {
            [leaf] if leaf.is_ca() && rules::is_self_signed(leaf) => {
                Some(Self::of(leaf, Fault::SelfSigned))
            }
            _ => Some(Self::UnknownIssuer(shortened(path.last()?.issuer()))),
        };
        let explained = match &error {
            Search::CertRevoked => Some(Self::Revoked),
            Search::UnknownRevocationStatus => Some(Self::NoList),
            Search::CrlExpired { .. } => Some(Self::ExpiredList),
            Search::UnknownIssuer => unknown(),
            Search::UnsupportedCriticalExtension => Self::first(path, rules::check_critical),
            Search::EndEntityUsedAsCa => Self::first(issuers, |ca| {
                ca.is_ca().then_some(()).ok_or(Fault::NoAuthority)
            }),
            Search::CertExpired { time, .. } | Search::CertNotValidYet { time, .. } => {
                let now = time.as_secs().cast_signed();
                Self::first(path, |certificate| rules::check_dates(certificate, now))
            }
            Search::InvalidSignatureForPublicKey => {
                Self::first(issuers, check_key).or_else(unknown)
            }
            Search::UnsupportedSignatureAlgorithmContext(_)
            | Search::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                (Self::first(issuers, check_key))
                    .or_else(|| Self::first(signed, check_signature))
                    .or_else(unknown)
            }
            _ => None,
        };
        explained.unwrap_or_else(|| Self::Other(error.to_string()))
    }

    fn first(
        certificates: &[X509Certificate<'_>],
        check: impl Fn(&X509Certificate<'_>) -> Result<(), Fault>,
    ) -> Option<Self> {
        let mut certificates = certificates.iter();
        certificates.find_map(|certificate| Some(Self::of(certificate, check(certificate).err()?)))
    }
}

fn shortened(name: &impl ToString) -> String {
    name.to_string().chars().take(MAX_NAME).collect()
}

/// rustls shows a verifier's own error with `Debug`.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// The message for a failed handshake.
#[must_use]
pub fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            format!("invalid peer certificate: {cause}")
        }
        // A server ends the handshake before it shows a key that the client does not offer to check.
        Error::AlertReceived(AlertDescription::HandshakeFailure) => format!(
            "{error}; the peer needs a client certificate, or an unsupported algorithm: \
             it must offer ECDHE with AES-GCM or ChaCha20, and its key must be {KEYS}"
        ),
        Error::PeerMisbehaved(PeerMisbehaved::SignedKxWithWrongAlgorithm) => {
            format!("{error}; the peer speaks TLS 1.2, and its key must be {KEYS}")
        }
        _ => error.to_string(),
    }
}
