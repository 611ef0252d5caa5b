//! The algorithms of certificates: the check of a handshake's signature, and the names of the
//! algorithms that `ring` lacks.

use std::sync::LazyLock;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

use crate::chain::parse;
use crate::refusal::{Fault, Refusal};
use crate::version1::{self, as_version_3};

/// The keys that a peer can have, in words.
pub(crate) const KEYS: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519";

const ED25519: &str = "1.3.101.112";
/// The OIDs of the curves P-256 and P-384, and of Ed25519.
const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", ED25519];
/// The OIDs of RSA with SHA-256, SHA-384 and SHA-512, of ECDSA with the first two, and of Ed25519.
const SIGNATURES: [&str; 6] = [
    "1.2.840.113549.1.1.11",
    "1.2.840.113549.1.1.12",
    "1.2.840.113549.1.1.13",
    "1.2.840.10045.4.3.2",
    "1.2.840.10045.4.3.3",
    ED25519,
];
/// The other keys and signatures that OpenSSL makes.
const NAMES: [(&str, &str); 18] = [
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10045.2.1", "ECDSA with explicit curve parameters"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10045.4.3.1", "ECDSA with SHA-224"),
    ("1.2.840.10045.4.3.4", "ECDSA with SHA-512"),
    ("1.2.840.113549.1.1.4", "RSA with MD5"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.113549.1.1.14", "RSA with SHA-224"),
    ("1.3.36.3.3.2.8.1.1.7", "ECDSA on brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "ECDSA on brainpoolP384r1"),
    ("1.3.101.113", "Ed448"),
    ("1.3.132.0.10", "ECDSA on secp256k1"),
    ("1.3.132.0.33", "ECDSA on P-224"),
    ("1.3.132.0.35", "ECDSA on P-521"),
    ("2.16.840.1.101.3.4.3.2", "DSA with SHA-256"),
    ("2.16.840.1.101.3.4.3.10", "ECDSA with SHA3-256"),
    ("2.16.840.1.101.3.4.3.14", "RSA with SHA3-256"),
];

pub(crate) fn supported() -> &'static WebPkiSupportedAlgorithms {
    static ALL: LazyLock<WebPkiSupportedAlgorithms> =
        LazyLock::new(|| version1::provider().signature_verification_algorithms);
    &ALL
}

/// The schemes with which a peer can sign its handshake.
#[must_use]
pub fn handshake_schemes() -> Vec<SignatureScheme> {
    supported().supported_schemes()
}

/// Checks that the peer of a TLS 1.2 handshake has the key of `leaf`.
///
/// # Errors
/// The signature is wrong, or the key is not supported.
pub fn verify_tls12_signature(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    crypto::verify_tls12_signature(message, &as_version_3(leaf), signature, supported())
        .map_err(|error| blame_key(leaf).unwrap_or(error))
}

/// Like [`verify_tls12_signature`], for TLS 1.3.
///
/// # Errors
/// The signature is wrong, or the key is not supported.
pub fn verify_tls13_signature(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    crypto::verify_tls13_signature(message, &as_version_3(leaf), signature, supported())
        .map_err(|error| blame_key(leaf).unwrap_or(error))
}

fn blame_key(leaf: &CertificateDer<'_>) -> Option<Error> {
    let leaf = parse(leaf).ok()?;
    Some(Refusal::of(&leaf, check_key(&leaf).err()?).into())
}

pub(crate) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    let key = certificate.public_key();
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        return match rsa.key_size() {
            2048..=8192 => Ok(()),
            bits => Err(Fault::Key(format!("RSA of {bits} bits"))),
        };
    }
    let curve = (key.algorithm.parameters.as_ref()).and_then(|curve| curve.as_oid().ok());
    let oid = curve.as_ref().unwrap_or(&key.algorithm.algorithm);
    name_unless(&CURVES, oid.to_id_string()).map_err(Fault::Key)
}

/// Call this only after a failure: some signatures with RSA-PSS are supported too.
pub(crate) fn check_signature(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    let oid = certificate.signature_algorithm.algorithm.to_id_string();
    name_unless(&SIGNATURES, oid).map_err(Fault::Signature)
}

fn name_unless(supported: &[&str], oid: String) -> Result<(), String> {
    if supported.contains(&oid.as_str()) {
        return Ok(());
    }
    let known = NAMES.iter().find(|(known, _)| *known == oid);
    Err(known.map_or(oid, |(_, name)| (*name).into()))
}
