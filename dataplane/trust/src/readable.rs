//! Copies of certificates in the only form that webpki reads, which is that of the public web.
//!
//! | OpenSSL also accepts | Made by | The copy has |
//! |---|---|---|
//! | Version 1 | `openssl x509 -req` without extensions | Version 3 |
//! | A leaf with `CA:TRUE` | `openssl req -x509 -CA` | No basic constraints |
//! | Critical policies | Corporate CAs | No policies; libpq checks none |
//! | RSA-PSS with any length of salt | `-sigopt rsa_padding_mode:pss` | The usual identifier |
//! | A key only for RSA-PSS | `-newkey rsa-pss` | The identifier of plain RSA |
//!
//! webpki only searches for a path through the copies. Signatures are checked against the originals
//! ([`Copies::algorithms`]), and so are the `rules`.

use std::fmt;

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSASSAPSS,
};
use x509_parser::signature_algorithm::SignatureAlgorithm;

use crate::algorithms;
use crate::chain::parse;

const INTEGER: u8 = 0x02;
const SEQUENCE: u8 = 0x30;
/// The tags of a certificate's optional fields (RFC 5280, 4.1).
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const VERSION_3: &[u8] = &[VERSION, 3, INTEGER, 1, 2];

/// What a copy is read for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// Only the public key counts, so no extension can be in the way.
    Key,
    Leaf,
    Authority,
}

/// The copy of `original`. A malformed certificate stays as it is, for webpki to refuse.
pub(crate) fn readable(original: &CertificateDer<'_>, role: Role) -> CertificateDer<'static> {
    rewrite(original, role)
        .unwrap_or_else(|| original.to_vec())
        .into()
}

fn rewrite(original: &[u8], role: Role) -> Option<Vec<u8>> {
    let certificate = parse(original).ok()?;
    let [whole] = elements(original)?[..] else {
        return None;
    };
    let [signed, algorithm, signature] = elements(whole.contents)?[..] else {
        return None;
    };
    let fields = elements(signed.contents)?;
    let after_version = usize::from(fields.first()?.tag == VERSION);
    let [
        serial,
        signed_algorithm,
        issuer,
        dates,
        subject,
        key,
        ref optional @ ..,
    ] = fields[after_version..]
    else {
        return None;
    };
    if signed_algorithm.raw != algorithm.raw {
        return None;
    }
    let algorithm = match usual_pss(&certificate) {
        Some(usual) => element(SEQUENCE, &[&usual]),
        None => algorithm.raw.to_vec(),
    };
    let key = if has_pss_key(&certificate) {
        let bits = elements(key.contents)?.get(1)?.raw;
        let plain = element(SEQUENCE, &[&alg_id::RSA_ENCRYPTION]);
        element(SEQUENCE, &[&plain, bits])
    } else {
        key.raw.to_vec()
    };
    let extensions = match optional.iter().find(|field| field.tag == EXTENSIONS) {
        Some(field) if role != Role::Key => kept_extensions(&certificate, field.contents, role)?,
        _ => Vec::new(),
    };
    let fields = [
        VERSION_3,
        serial.raw,
        &algorithm,
        issuer.raw,
        dates.raw,
        subject.raw,
        &key,
        &extensions,
    ];
    let signed = element(SEQUENCE, &fields);
    Some(element(SEQUENCE, &[&signed, &algorithm, signature.raw]))
}

pub(crate) fn has_pss_key(certificate: &X509Certificate<'_>) -> bool {
    certificate.public_key().algorithm.algorithm == OID_PKCS1_RSASSAPSS
}

/// The identifier of an RSA-PSS signature, as if its salt were as long as its hash.
pub(crate) fn usual_pss(certificate: &X509Certificate<'_>) -> Option<AlgorithmIdentifier> {
    let algorithm = SignatureAlgorithm::try_from(&certificate.signature_algorithm).ok()?;
    let SignatureAlgorithm::RSASSA_PSS(parameters) = algorithm else {
        return None;
    };
    let hash = parameters.hash_algorithm_oid();
    if parameters.mask_gen_algorithm().ok()?.hash != *hash {
        return None;
    }
    let usual = [
        (OID_NIST_HASH_SHA256, alg_id::RSA_PSS_SHA256),
        (OID_NIST_HASH_SHA384, alg_id::RSA_PSS_SHA384),
        (OID_NIST_HASH_SHA512, alg_id::RSA_PSS_SHA512),
    ];
    let (_, identifier) = usual.into_iter().find(|(oid, _)| oid == hash)?;
    Some(identifier)
}

/// The field of extensions, without those that webpki would refuse and OpenSSL accepts.
fn kept_extensions(certificate: &X509Certificate<'_>, field: &[u8], role: Role) -> Option<Vec<u8>> {
    let is_kept = |extension: &ParsedExtension<'_>| match extension {
        ParsedExtension::BasicConstraints(_) => role == Role::Authority,
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::NSCertType(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_) => false,
        _ => true,
    };
    let encoded = elements(elements(field)?.first()?.contents)?;
    let parsed = certificate.extensions();
    if encoded.len() != parsed.len() {
        return None;
    }
    let kept: Vec<_> = (encoded.iter().zip(parsed))
        .filter(|(_, parsed)| is_kept(parsed.parsed_extension()))
        .map(|(encoded, _)| encoded.raw)
        .collect();
    Some(element(EXTENSIONS, &[&element(SEQUENCE, &kept)]))
}

/// The copies of the certificates below a root.
pub(crate) struct Copies<'a> {
    /// The leaf comes first. `originals` has the same order.
    all: Vec<CertificateDer<'static>>,
    originals: Vec<&'a [u8]>,
}

impl<'a> Copies<'a> {
    pub(crate) fn new(
        leaf: &'a CertificateDer<'_>,
        intermediates: &'a [CertificateDer<'_>],
    ) -> Self {
        let mut copies = Self {
            all: vec![readable(leaf, Role::Leaf)],
            originals: vec![leaf],
        };
        for original in intermediates {
            copies.all.push(readable(original, Role::Authority));
            copies.originals.push(original);
        }
        copies
    }

    pub(crate) fn leaf(&self) -> &CertificateDer<'static> {
        &self.all[0]
    }

    pub(crate) fn intermediates(&self) -> &[CertificateDer<'static>] {
        &self.all[1..]
    }

    /// The certificate whose signature counts for `copy`.
    pub(crate) fn original_of(&self, copy: &[u8]) -> Option<&'a [u8]> {
        self.original_by(signed_part(copy)?)
    }

    /// Two certificates can have equal copies. Always taking the first makes sure that the rules
    /// judge the very certificate whose signature was checked.
    fn original_by(&self, signed: &[u8]) -> Option<&'a [u8]> {
        let at = (self.all.iter()).position(|copy| signed_part(copy) == Some(signed))?;
        Some(self.originals[at])
    }

    /// The supported algorithms, each of which checks the original when it is given a copy.
    pub(crate) fn algorithms(&self) -> Vec<OnOriginals<'_>> {
        let all = algorithms::supported().all.iter();
        all.map(|&algorithm| OnOriginals {
            algorithm,
            copies: self,
        })
        .collect()
    }
}

pub(crate) struct OnOriginals<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    copies: &'a Copies<'a>,
}

impl SignatureVerificationAlgorithm for OnOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = match self.copies.original_by(signed) {
            Some(original) => signed_part(original).ok_or(InvalidSignature)?,
            // A revocation list.
            None => signed,
        };
        self.algorithm.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

impl fmt::Debug for OnOriginals<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm.fmt(f)
    }
}

/// One element of DER.
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    /// The tag, the length and the contents.
    raw: &'a [u8],
    contents: &'a [u8],
}

fn signed_part(certificate: &[u8]) -> Option<&[u8]> {
    Some(first_element(first_element(certificate)?.contents)?.raw)
}

/// Like webpki, this reads elements of up to 64 KiB.
fn first_element(bytes: &[u8]) -> Option<Element<'_>> {
    let (tag, length, rest) = match *bytes {
        [tag, short @ 0..=0x7f, ref rest @ ..] => (tag, [0, short], rest),
        [tag, 0x81, low @ 0x80..=0xff, ref rest @ ..] => (tag, [0, low], rest),
        [tag, 0x82, high @ 1..=0xff, low, ref rest @ ..] => (tag, [high, low], rest),
        _ => return None,
    };
    let (contents, after) = rest.split_at_checked(u16::from_be_bytes(length).into())?;
    let raw = &bytes[..bytes.len() - after.len()];
    Some(Element { tag, raw, contents })
}

fn elements(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let first = first_element(bytes)?;
        bytes = &bytes[first.raw.len()..];
        all.push(first);
    }
    Some(all)
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let digits = contents.len().to_be_bytes();
    let digits = &digits[(contents.len() | 1).leading_zeros() as usize / 8..];
    let mut bytes = vec![tag];
    if contents.len() >= 0x80 {
        bytes.push(0x80 | digits.len() as u8);
    }
    [&bytes, digits, &contents].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_is_read_as_it_was_written() {
        bolero::check!()
            .with_type::<(Vec<u8>, u16)>()
            .for_each(|(bytes, padding)| {
                let _any_bytes = (rewrite(bytes, Role::Leaf), signed_part(bytes));
                let contents = [&bytes[..], &vec![0; usize::from(padding % 600)]].concat();
                let written = element(SEQUENCE, &[&contents]);
                let read = first_element(&written).unwrap();
                assert_eq!((read.raw, read.contents), (&written[..], &contents[..]));
            });
    }
}
