//! Password hashing: scrambles, stored hashes and RSA. The dialogues are in
//! [`super::server_auth`] and [`super::client_auth`].

mod sha2_hash;
pub(super) mod signatures;

use std::fmt;

use data_encoding::{HEXUPPER, HEXUPPER_PERMISSIVE};
use rsa::PublicKey;
use rsa::pkcs8::DecodePublicKey;
use sha1::Sha1;
use sha2::{Digest, Sha256};
use thiserror::Error;
use zeroize::Zeroizing;

pub use self::sha2_hash::{MAX_HASHED_PASSWORD, Sha2Hash};
use super::handshake::Scramble;
use crate::hashes::is_hash;

/// `SHA1(password)`, which is enough to log in with `mysql_native_password`.
pub type Stage1 = [u8; 20];

fn sha1(parts: &[&[u8]]) -> [u8; 20] {
    let mut hash = Sha1::new();
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

fn xor<const N: usize>(left: [u8; N], right: [u8; N]) -> [u8; N] {
    std::array::from_fn(|i| left[i] ^ right[i])
}

/// Compares in constant time.
pub(super) fn equal(left: &[u8], right: &[u8]) -> bool {
    left.len() == right.len()
        && left
            .iter()
            .zip(right)
            .fold(0, |difference, (a, b)| difference | (a ^ b))
            == 0
}

/// `SHA1(password)`.
#[must_use]
pub fn native_stage1(password: &[u8]) -> Stage1 {
    sha1(&[password])
}

/// `SHA1(SHA1(password))`, which a server stores as `*HEX`.
#[must_use]
pub fn native_stage2(stage1: &Stage1) -> [u8; 20] {
    sha1(&[stage1])
}

/// `mysql_native_password`: `SHA1(p) XOR SHA1(scramble, SHA1(SHA1(p)))`.
#[must_use]
pub fn native_reply(stage1: &Stage1, scramble: &Scramble) -> [u8; 20] {
    xor(*stage1, sha1(&[scramble, &native_stage2(stage1)]))
}

/// Checks a native reply against stage 2, and returns the stage 1 that the client has proved.
#[must_use]
pub fn native_verify(stage2: &[u8; 20], scramble: &Scramble, reply: &[u8]) -> Option<Stage1> {
    let stage1 = xor(reply.try_into().ok()?, sha1(&[scramble, stage2]));
    equal(&native_stage2(&stage1), stage2).then_some(stage1)
}

/// The SHA-256 of a server's own certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateDigest([u8; 32]);

impl CertificateDigest {
    /// The digest of a certificate in DER.
    #[must_use]
    pub fn of(certificate: &[u8]) -> Self {
        Self(sha256(&[certificate]))
    }

    /// The `info` of a login's OK packet, by which MariaDB 11.4 and later prove that the owner of
    /// the certificate knows the password: the byte 1, and the hexadecimal digits of
    /// `SHA256(SHA1(SHA1(p)), scramble, digest)`. Connector/J checks it in `validateFingerPrint`.
    #[must_use]
    pub fn proof(&self, stage1: &Stage1, scramble: &Scramble) -> String {
        let hash = sha256(&[&native_stage2(stage1), scramble, &self.0]);
        format!("\x01{}", HEXUPPER.encode(&hash))
    }
}

/// `caching_sha2_password`: `SHA256(p) XOR SHA256(SHA256(SHA256(p)), scramble)`.
#[must_use]
pub fn sha2_reply(password: &[u8], scramble: &Scramble) -> [u8; 32] {
    let stage1 = sha256(&[password]);
    xor(stage1, sha256(&[&sha256(&[&stage1]), scramble]))
}

/// Checks a caching_sha2 reply against the password.
#[must_use]
pub fn sha2_verify(password: &[u8], scramble: &Scramble, reply: &[u8]) -> bool {
    equal(&sha2_reply(password, scramble), reply)
}

/// A stored password in one of its forms.
#[derive(Clone, PartialEq, Eq)]
pub enum StoredPassword {
    /// No password.
    Empty,
    /// Cleartext.
    Clear(Zeroizing<Vec<u8>>),
    /// `*` and 40 hex digits: `SHA1(SHA1(p))`.
    Native([u8; 20]),
    /// A salted hash. A hash of an unknown kind becomes [`Sha2Hash::UNMATCHED`].
    Sha2(Sha2Hash),
}

impl StoredPassword {
    /// Parses the `password` column. Anything but a hash is a cleartext password.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        if text.is_empty() {
            return Self::Empty;
        }
        if let Some(stage2) = parse_native(text) {
            return Self::Native(stage2);
        }
        match Sha2Hash::parse(text) {
            Some(hash) => Self::Sha2(hash),
            None if is_hash(text) => Self::Sha2(Sha2Hash::UNMATCHED),
            None => Self::Clear(Zeroizing::new(text.to_vec())),
        }
    }

    /// A stored password for a user who does not exist. Nobody knows the password. The result has
    /// the form of `like`, so that the login dialogue is the same, and is constant for one user and
    /// `secret`.
    #[must_use]
    pub fn stand_in(like: &str, secret: &[u8], user: &str) -> String {
        let random = |what: &[u8]| sha256(&[secret, what, user.as_bytes()]);
        match Self::parse(like.as_bytes()) {
            Self::Native(_) => format!("*{}", HEXUPPER.encode(&random(b"native")[..20])),
            Self::Sha2(hash) => {
                String::from_utf8_lossy(&hash.stand_in(&random(b"sha2")).text()).into_owned()
            }
            Self::Clear(_) | Self::Empty => HEXUPPER.encode(&random(b"clear")),
        }
    }

    /// Checks a password that arrived as cleartext.
    #[must_use]
    pub fn verify_clear(&self, password: &[u8]) -> bool {
        match self {
            Self::Empty => password.is_empty(),
            Self::Clear(stored) => equal(stored, password),
            Self::Native(stage2) => {
                !password.is_empty() && equal(&native_stage2(&native_stage1(password)), stage2)
            }
            Self::Sha2(hash) => !password.is_empty() && hash.verify(password),
        }
    }
}

impl fmt::Debug for StoredPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "Empty",
            Self::Clear(_) => "Clear(…)",
            Self::Native(_) => "Native(…)",
            Self::Sha2(_) => "Sha2(…)",
        })
    }
}

/// `*` and 40 hex digits.
fn parse_native(text: &[u8]) -> Option<[u8; 20]> {
    let digits = text.strip_prefix(b"*")?;
    HEXUPPER_PERMISSIVE.decode(digits).ok()?.try_into().ok()
}

/// The `*HEX` form of a password.
#[must_use]
pub fn native_hash_text(password: &[u8]) -> String {
    let stage2 = native_stage2(&native_stage1(password));
    format!("*{}", HEXUPPER.encode(&stage2))
}

/// Why a password could not be encrypted for a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RsaError {
    /// The server's key is not a valid PEM public key.
    #[error("the server's RSA public key is not usable")]
    Key,
    /// The password does not fit into the key's block.
    #[error("the password is too long for the server's RSA key")]
    TooLong,
    /// The system's random generator failed.
    #[error("no random bytes from the system")]
    Random,
}

/// `caching_sha2_password` on a plain connection: `(password, NUL) XOR scramble`, RSA-OAEP with
/// SHA-1 and MGF1-SHA-1.
///
/// The exponent is public, so the duration reveals no secret. An invalid key is an error.
pub fn rsa_encrypt(pem: &[u8], password: &[u8], scramble: &Scramble) -> Result<Vec<u8>, RsaError> {
    let pem = std::str::from_utf8(pem)
        .map_err(|_| RsaError::Key)?
        .trim_matches(['\0', '\n', '\r', ' ']);
    // The server chooses the key, and so the cost of encrypting. The library takes up to 8192 bits.
    let key = PublicKey::from_public_key_pem(pem).map_err(|_| RsaError::Key)?;
    let mut message = Zeroizing::new(password.to_vec());
    message.push(0);
    for (byte, mask) in message.iter_mut().zip(scramble.iter().cycle()) {
        *byte ^= mask;
    }
    key.oaep_encrypt::<Sha1>(&message)
        .map_err(|error| match error {
            rsa::Error::MessageTooLong => RsaError::TooLong,
            rsa::Error::Rng => RsaError::Random,
            _ => RsaError::Key,
        })
}

#[cfg(test)]
mod tests;
