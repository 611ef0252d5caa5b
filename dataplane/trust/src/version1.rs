//! Support for X.509 version 1 certificates. `openssl x509 -req` creates them when it gets no
//! extensions, as in the manuals of MySQL, MariaDB and PostgreSQL.
//!
//! rustls parses only version 3. A version 1 certificate is a version 3 certificate without
//! extensions and without the version field. So this module inserts that field for rustls, and
//! removes it again to check the CA's signature. rustls does all other checks.

use std::sync::LazyLock;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
/// `[0] EXPLICIT INTEGER 2`, the first field of the signed part of a version 3 certificate.
const VERSION_3: &[u8] = &[0xa0, 3, INTEGER, 1, 2];

/// Converts a version 1 certificate to version 3 form. Returns any other certificate unchanged.
#[must_use]
pub fn as_version_3<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    with_version(certificate).map_or_else(|| certificate.clone(), CertificateDer::from)
}

/// A crypto provider that accepts the CA's signature on a certificate that [`as_version_3`] has
/// converted.
pub(crate) fn provider() -> CryptoProvider {
    static WRAPPED: LazyLock<Vec<EitherVersion>> = LazyLock::new(|| {
        let plain = crate::ring_provider().signature_verification_algorithms;
        plain.all.iter().copied().map(EitherVersion).collect()
    });
    static ALL: LazyLock<Vec<&dyn SignatureVerificationAlgorithm>> =
        LazyLock::new(|| WRAPPED.iter().map(|one| one as _).collect());
    let mut provider = crate::ring_provider();
    // `all` verifies certificate chains. Handshake signatures use a separate list.
    provider.signature_verification_algorithms.all = ALL.as_slice();
    provider
}

#[derive(Debug)]
struct EitherVersion(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for EitherVersion {
    fn verify_signature(
        &self,
        key: &[u8],
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.0
            .verify_signature(key, signed, signature)
            .or_else(|_| {
                let original = without_version(signed).ok_or(InvalidSignature)?;
                self.0.verify_signature(key, &original, signature)
            })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Inserts the version field. Returns `None` unless the certificate is version 1, which starts with
/// the serial number.
fn with_version(certificate: &[u8]) -> Option<Vec<u8>> {
    let (body, []) = split_sequence(certificate)? else {
        return None;
    };
    let (fields @ [INTEGER, ..], signature) = split_sequence(body)? else {
        return None;
    };
    Some(sequence(&[&sequence(&[VERSION_3, fields]), signature]))
}

fn without_version(signed: &[u8]) -> Option<Vec<u8>> {
    let (fields, _) = split_sequence(signed)?;
    Some(sequence(&[fields.strip_prefix(VERSION_3)?]))
}

/// Splits `bytes` into the contents of the leading DER sequence and the rest.
fn split_sequence(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match bytes {
        [SEQUENCE, short @ 0..=0x7f, rest @ ..] => ([0, *short], rest),
        [SEQUENCE, 0x81, low @ 0x80..=0xff, rest @ ..] => ([0, *low], rest),
        [SEQUENCE, 0x82, high @ 1..=0xff, low, rest @ ..] => ([*high, *low], rest),
        _ => return None,
    };
    rest.split_at_checked(u16::from_be_bytes(length).into())
}

fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let digits = contents.len().to_be_bytes();
    let digits = &digits[(contents.len() | 1).leading_zeros() as usize / 8..];
    let mut bytes = vec![SEQUENCE];
    if contents.len() >= 0x80 {
        bytes.push(0x80 | digits.len() as u8);
    }
    [&bytes, digits, &contents].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_verified_is_what_was_signed() {
        bolero::check!()
            .with_type::<(Vec<u8>, u16, Vec<u8>)>()
            .for_each(|(fields, padding, signature)| {
                let _any_bytes = (with_version(fields), without_version(fields));
                let padding = vec![0; usize::from(padding % 600)];
                let signed = sequence(&[&[INTEGER], fields, &padding]);
                let read = with_version(&sequence(&[&signed, signature])).unwrap();
                assert_eq!(with_version(&read), None);
                let (body, _) = split_sequence(&read).unwrap();
                assert_eq!(split_sequence(body).unwrap().1, signature);
                assert_eq!(without_version(body), Some(signed));
            });
    }
}
