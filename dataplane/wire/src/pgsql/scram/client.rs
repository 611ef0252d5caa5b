//! The client's side: proves a password to a server.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};
use zeroize::Zeroize;

use super::{
    BINDING_HEADER, Binding, Challenge, Key, MAX_ITERATIONS, MAX_SALT, NONCE_BYTES, ScramError,
    decode_key, hmac, xor,
};
use crate::pgsql::client_keys::KnownKeys;
use crate::pgsql::password::equal;
use crate::pgsql::proven_key::ProvenKey;

/// The client's side, for logging in to servers.
pub struct ClientExchange {
    password: Vec<u8>,
    /// Used in place of the password.
    proven: Option<ProvenKey>,
    first_bare: String,
    /// The value of `c=` for the final message.
    binding: String,
    signature: Option<Key>,
}

impl ClientExchange {
    /// Starts an exchange, and returns the data of SASLInitialResponse. `nonce` is [`NONCE_BYTES`]
    /// of fresh randomness. `NotChosen` means that the node could bind, but the server does not
    /// offer that.
    #[must_use]
    pub fn start(
        password: &[u8],
        nonce: &[u8; NONCE_BYTES],
        binding: Binding<'_>,
    ) -> (Self, Vec<u8>) {
        let first_bare = format!("n=,r={}", BASE64.encode(nonce));
        let (header, binding) = match binding {
            Binding::NotOffered => ("n,,", "biws".to_owned()),
            Binding::NotChosen => ("y,,", "eSws".to_owned()),
            Binding::Bound(data) => (BINDING_HEADER, Binding::bound(data)),
        };
        let first = format!("{header}{first_bare}").into_bytes();
        (
            Self {
                password: password.to_vec(),
                proven: None,
                first_bare,
                binding,
                signature: None,
            },
            first,
        )
    }

    /// Answers with a client's key in place of a password.
    pub(in crate::pgsql) fn pass_through(&mut self, proven: ProvenKey) {
        self.proven = Some(proven);
    }

    /// Answers the server's challenge; returns the data of SASLResponse. Derives the key (PBKDF2)
    /// unless `known` has it.
    ///
    /// # Errors
    /// A challenge that breaks the grammar or asks for too much work.
    pub fn on_challenge(
        &mut self,
        challenge: &[u8],
        known: &mut KnownKeys,
    ) -> Result<Vec<u8>, ScramError> {
        let text = std::str::from_utf8(challenge).map_err(|_| ScramError::Malformed)?;
        let mut parts = text.split(',');
        let mut field = |prefix: &str| {
            parts
                .next()
                .and_then(|part| part.strip_prefix(prefix))
                .ok_or(ScramError::Malformed)
        };
        let nonce = field("r=")?;
        let salt = field("s=")?;
        let iterations = field("i=")?;
        let own = self.first_bare.strip_prefix("n=,r=").unwrap_or_default();
        if !nonce.starts_with(own) || nonce.len() == own.len() || self.signature.is_some() {
            return Err(ScramError::Malformed);
        }
        let salt = BASE64.decode(salt).map_err(|_| ScramError::Malformed)?;
        if salt.is_empty() || salt.len() > MAX_SALT {
            return Err(ScramError::Malformed);
        }
        let iterations: u32 = iterations.parse().map_err(|_| ScramError::Malformed)?;
        if !(1..=MAX_ITERATIONS).contains(&iterations) {
            return Err(ScramError::Iterations(iterations));
        }
        let keys = match &self.proven {
            Some(proven) => proven
                .keys_for(Challenge {
                    salt: &salt,
                    iterations,
                })
                .ok_or(ScramError::OtherVerifier)?,
            None => known.of(&self.password, &salt, iterations),
        };
        let stored_key: Key = Sha256::digest(keys.client).into();
        let without_proof = format!("c={},r={nonce}", self.binding);
        let auth_message: [&[u8]; 5] = [
            self.first_bare.as_bytes(),
            b",",
            challenge,
            b",",
            without_proof.as_bytes(),
        ];
        let proof = xor(keys.client, hmac(&stored_key, &auth_message));
        self.signature = Some(hmac(&keys.server, &auth_message));
        self.password.zeroize();
        Ok(format!("{without_proof},p={}", BASE64.encode(proof)).into_bytes())
    }

    /// Checks the server's final message. AuthenticationOk must not be trusted without this check.
    ///
    /// # Errors
    ///
    /// The signature does not prove that the server knows the password.
    pub fn on_final(&self, data: &[u8]) -> Result<(), ScramError> {
        let signature = data
            .strip_prefix(b"v=")
            .and_then(|text| std::str::from_utf8(text).ok())
            .and_then(decode_key);
        match (signature, self.signature) {
            (Some(theirs), Some(ours)) if equal(&theirs, &ours) => Ok(()),
            _ => Err(ScramError::ServerSignature),
        }
    }
}

impl Drop for ClientExchange {
    fn drop(&mut self) {
        self.password.zeroize();
    }
}
