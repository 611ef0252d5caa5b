//! The algorithms of certificates: the check of a handshake's signature, and the names of the
//! algorithms that are not supported.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::{PublicKey, RSAPublicKey};

use crate::chain::parse;
use crate::readable::{Role, has_pss_key, readable, usual_pss};
use crate::refusal::{Fault, Refusal};
use crate::rust_crypto::{self, P256_SHA512, P384_SHA512, P521_SHA512};

/// The keys that a peer can have, in words.
pub(crate) const KEYS: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, Ed25519, \
    or with TLS 1.3 also RSA-PSS or ECDSA on P-521";
/// The keys with which the node can sign, in words.
pub(crate) const OWN_KEYS: &str =
    "RSA of 2048 to 4096 bits that is not bound to PSS, ECDSA on P-256, P-384 or P-521, or Ed25519";
pub(crate) const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// The schemes `rsa_pss_pss_*`, for which rustls has no names, and their twins for a plain RSA key
/// (RFC 8446, 4.2.3).
const PSS_SCHEMES: [(u16, SignatureScheme); 3] = [
    (0x0809, SignatureScheme::RSA_PSS_SHA256),
    (0x080a, SignatureScheme::RSA_PSS_SHA384),
    (0x080b, SignatureScheme::RSA_PSS_SHA512),
];

const ED25519: &str = "1.3.101.112";
/// The OIDs of the curves P-256, P-384 and P-521, and of Ed25519.
const CURVES: [&str; 4] = [
    "1.2.840.10045.3.1.7",
    "1.3.132.0.34",
    "1.3.132.0.35",
    ED25519,
];
/// The OIDs of RSA and ECDSA with SHA-256, SHA-384 and SHA-512, and of Ed25519.
const SIGNATURES: [&str; 7] = [
    "1.2.840.113549.1.1.11",
    "1.2.840.113549.1.1.12",
    "1.2.840.113549.1.1.13",
    "1.2.840.10045.4.3.2",
    "1.2.840.10045.4.3.3",
    "1.2.840.10045.4.3.4",
    ED25519,
];
/// The other keys and signatures that OpenSSL makes.
const NAMES: [(&str, &str); 16] = [
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10045.2.1", "ECDSA with explicit curve parameters"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10045.4.3.1", "ECDSA with SHA-224"),
    ("1.2.840.113549.1.1.4", "RSA with MD5"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.113549.1.1.10", "RSA-PSS with an unusual hash"),
    ("1.2.840.113549.1.1.14", "RSA with SHA-224"),
    ("1.3.36.3.3.2.8.1.1.7", "ECDSA on brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "ECDSA on brainpoolP384r1"),
    ("1.3.101.113", "Ed448"),
    ("1.3.132.0.10", "ECDSA on secp256k1"),
    ("1.3.132.0.33", "ECDSA on P-224"),
    ("2.16.840.1.101.3.4.3.2", "DSA with SHA-256"),
    ("2.16.840.1.101.3.4.3.10", "ECDSA with SHA3-256"),
    ("2.16.840.1.101.3.4.3.14", "RSA with SHA3-256"),
];

pub(crate) fn supported() -> &'static WebPkiSupportedAlgorithms {
    type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];
    // Before TLS 1.3, a scheme names only the hash and not the curve.
    static WITH_SHA512: Algorithms = &[&P521_SHA512, &P384_SHA512, &P256_SHA512];
    static ALL: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
        let ring = crate::ring_provider().signature_verification_algorithms;
        let mut mapping = ring.mapping.to_vec();
        mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, WITH_SHA512));
        for (number, twin) in PSS_SCHEMES {
            let of_twin = ring.mapping.iter().find(|(scheme, _)| *scheme == twin);
            mapping.extend(of_twin.map(|(_, algorithms)| (number.into(), *algorithms)));
        }
        WebPkiSupportedAlgorithms {
            // webpki takes the first that fits, and ring's RSA-PSS knows only one length of salt.
            all: [&rust_crypto::ALL[..], ring.all].concat().leak(),
            mapping: mapping.leak(),
        }
    });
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
    crypto::verify_tls12_signature(message, &readable(leaf, Role::Key), signature, supported())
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
    crypto::verify_tls13_signature(message, &readable(leaf, Role::Key), signature, supported())
        .map_err(|error| blame_key(leaf).unwrap_or(error))
}

fn blame_key(leaf: &CertificateDer<'_>) -> Option<Error> {
    let leaf = parse(leaf).ok()?;
    Some(Refusal::of(&leaf, check_key(&leaf).err()?).into())
}

pub(crate) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    let key = certificate.public_key();
    let rsa = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => Some(rsa),
        _ if has_pss_key(certificate) => {
            let parsed = RSAPublicKey::from_der(&key.subject_public_key.data);
            parsed.ok().map(|(_, rsa)| rsa)
        }
        _ => None,
    };
    if let Some(rsa) = rsa {
        return match rsa.key_size() {
            bits if RSA_BITS.contains(&bits) => Ok(()),
            bits => Err(Fault::Key(format!("RSA of {bits} bits"))),
        };
    }
    let curve = (key.algorithm.parameters.as_ref()).and_then(|curve| curve.as_oid().ok());
    let oid = curve.as_ref().unwrap_or(&key.algorithm.algorithm);
    name_unless(&CURVES, oid.to_id_string()).map_err(Fault::Key)
}

pub(crate) fn check_signature(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    if usual_pss(certificate).is_some() {
        return Ok(());
    }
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
