//! The algorithms of certificates that `ring` lacks, from the RustCrypto crates: P-521, ECDSA with
//! SHA-512, and RSA-PSS with any length of salt. This file only adapts them to rustls's traits.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::pkcs8::DecodePrivateKey as _;
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::traits::PublicKeyParts as _;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use crate::algorithms::RSA_BITS;

/// One pair of a key's type and a signature's.
#[derive(Debug)]
pub(crate) struct Algorithm {
    key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    verify: Verify,
}

type Verify = fn(key: &[u8], message: &[u8], signature: &[u8]) -> Option<()>;

macro_rules! ecdsa {
    ($curve:ident, $hash:ty, $key:ident, $signature:ident) => {
        Algorithm {
            key: alg_id::$key,
            signature: alg_id::$signature,
            verify: |key, message, signature| {
                let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).ok()?;
                let signature = $curve::ecdsa::Signature::from_der(signature).ok()?;
                (key.verify_prehash(&<$hash>::digest(message), &signature)).ok()
            },
        }
    };
}

macro_rules! pss {
    ($hash:ty, $signature:ident) => {
        Algorithm {
            key: alg_id::RSA_ENCRYPTION,
            signature: alg_id::$signature,
            verify: |key, message, signature| {
                let key = rsa::PublicKey::from_pkcs1_der(key).ok()?;
                RSA_BITS.contains(&(key.size() * 8)).then_some(())?;
                let key = rsa::pss::VerifyingKey::<$hash>::new_with_auto_salt_len(key);
                let signature = rsa::pss::Signature::try_from(signature).ok()?;
                (key.verify_prehash(&<$hash>::digest(message), &signature)).ok()
            },
        }
    };
}

pub(crate) static P256_SHA512: Algorithm = ecdsa!(p256, Sha512, ECDSA_P256, ECDSA_SHA512);
pub(crate) static P384_SHA512: Algorithm = ecdsa!(p384, Sha512, ECDSA_P384, ECDSA_SHA512);
pub(crate) static P521_SHA512: Algorithm = ecdsa!(p521, Sha512, ECDSA_P521, ECDSA_SHA512);

pub(crate) static ALL: [&dyn SignatureVerificationAlgorithm; 8] = [
    &P256_SHA512,
    &P384_SHA512,
    &P521_SHA512,
    &ecdsa!(p521, Sha256, ECDSA_P521, ECDSA_SHA256),
    &ecdsa!(p521, Sha384, ECDSA_P521, ECDSA_SHA384),
    &pss!(Sha256, RSA_PSS_SHA256),
    &pss!(Sha384, RSA_PSS_SHA384),
    &pss!(Sha512, RSA_PSS_SHA512),
];

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        (self.verify)(key, message, signature).ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

/// A private key on P-521.
#[derive(Clone, Debug)]
pub(crate) struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl P521Key {
    /// `None` for a key of another type.
    pub(crate) fn read(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let secret = match der {
            PrivateKeyDer::Sec1(_) => p521::SecretKey::from_sec1_der(der.secret_der()).ok(),
            _ => p521::SecretKey::from_pkcs8_der(der.secret_der()).ok(),
        };
        Some(Self(Arc::new(secret?.into())))
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        (offered.contains(&self.scheme())).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::DerSignature =
            (self.0.try_sign(message)).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
