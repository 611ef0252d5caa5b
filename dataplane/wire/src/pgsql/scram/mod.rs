//! SCRAM-SHA-256, both sides (RFC 5802, RFC 7677; PostgreSQL manual, "SASL Authentication").
//!
//! Channel binding is `tls-server-end-point` ([`super::channel_binding`]). The user name inside the
//! exchange is ignored, as PostgreSQL does.

mod client;
mod server;
#[cfg(test)]
mod tests;
mod verifier;

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use sha2::Sha256;
use thiserror::Error;

pub use self::client::ClientExchange;
pub use self::server::ServerExchange;
pub use self::verifier::{Challenge, Verifier};

/// The mechanism's name.
pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The name of the mechanism with channel binding.
pub const MECHANISM_PLUS: &str = "SCRAM-SHA-256-PLUS";
/// The header for `tls-server-end-point`, the only supported channel binding (RFC 5802, section 7).
const BINDING_HEADER: &str = "p=tls-server-end-point,,";
/// The iterations of a verifier that a node derives (PostgreSQL's default).
pub const DEFAULT_ITERATIONS: u32 = 4096;
/// The most iterations that a server may ask for. Bounds the CPU time that a hostile server can
/// take.
pub const MAX_ITERATIONS: u32 = 1_000_000;
/// Longest salt, decoded, that is accepted from either side.
pub const MAX_SALT: usize = 1024;
/// The random bytes in a node's nonce.
pub const NONCE_BYTES: usize = 18;

pub(super) type Key = [u8; 32];

/// Why a SCRAM exchange fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ScramError {
    /// The message breaks the grammar.
    #[error("malformed SCRAM message")]
    Malformed,
    /// The client believes that the offered channel binding was not offered, or wants one that was
    /// not.
    #[error("SCRAM channel binding negotiation error")]
    ChannelBinding,
    /// The proof is wrong.
    #[error("wrong password")]
    WrongPassword,
    /// The server could not prove that it knows the password.
    #[error("invalid server signature")]
    ServerSignature,
    /// The server asks for more iterations than [`MAX_ITERATIONS`], or none.
    #[error("SCRAM iteration count {0} is out of range")]
    Iterations(u32),
    /// A client's key does not fit this server, which has another salt or iteration count.
    #[error("the server has another SCRAM verifier than the one by which the client has logged in")]
    OtherVerifier,
}

/// The outcome of negotiating channel binding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Binding<'a> {
    /// The server offers none.
    NotOffered,
    /// Binding was offered or possible, but the client took the mechanism without it.
    NotChosen,
    /// Binding was chosen; holds the hash of the server's certificate.
    Bound(&'a [u8]),
}

impl Binding<'_> {
    /// `c=` for [`BINDING_HEADER`].
    fn bound(data: &[u8]) -> String {
        BASE64.encode([BINDING_HEADER.as_bytes(), data].concat())
    }
}

pub(super) fn decode_key(text: &str) -> Option<Key> {
    BASE64.decode(text).ok()?.try_into().ok()
}

pub(super) fn hmac(key: &[u8], parts: &[&[u8]]) -> Key {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

fn xor(mut left: Key, right: Key) -> Key {
    for (left, right) in left.iter_mut().zip(right) {
        *left ^= right;
    }
    left
}

/// PBKDF2-HMAC-SHA-256 with one block. SASLprep applies to valid UTF-8; anything else is taken as
/// bytes (PostgreSQL's rule).
pub(super) fn salted_password(password: &[u8], salt: &[u8], iterations: u32) -> Key {
    let prepared = std::str::from_utf8(password)
        .ok()
        .and_then(|text| stringprep::saslprep(text).ok());
    let password = prepared.as_ref().map_or(password, |text| text.as_bytes());
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    let mut salted = Key::default();
    pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, salt, password, &mut salted);
    salted
}
