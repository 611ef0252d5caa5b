//! The server's side: checks a client's proof.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use super::{
    BINDING_HEADER, Binding, Challenge, Key, NONCE_BYTES, ScramError, Verifier, decode_key, hmac,
    xor,
};
use crate::pgsql::password::equal;
use crate::pgsql::proven_key::ProvenKey;

/// The server's side after its first message.
#[derive(Clone)]
pub struct ServerExchange {
    /// client-first-message-bare , server-first-message.
    pub(super) transcript: Vec<u8>,
    /// The value that `c=` must have.
    pub(super) binding: String,
    pub(super) nonce: String,
}

impl ServerExchange {
    /// Answers the client's first message; returns the challenge to send in SASLContinue. `nonce`
    /// is [`NONCE_BYTES`] of fresh randomness.
    ///
    /// # Errors
    /// A message that breaks the grammar, or whose channel binding is not that of its mechanism. If
    /// a client could bind but believes that the node cannot, the offer was removed in transit.
    pub fn start(
        secret: Challenge<'_>,
        client_first: &[u8],
        nonce: &[u8; NONCE_BYTES],
        offer: Binding<'_>,
    ) -> Result<(Self, Vec<u8>), ScramError> {
        let message = std::str::from_utf8(client_first).map_err(|_| ScramError::Malformed)?;
        let (binding, bare) = match (offer, message.get(..3)) {
            (Binding::Bound(data), _) => (
                Binding::bound(data),
                message
                    .strip_prefix(BINDING_HEADER)
                    .ok_or(ScramError::Malformed)?,
            ),
            (_, Some("n,,")) => ("biws".to_owned(), &message[3..]),
            (Binding::NotOffered, Some("y,,")) => ("eSws".to_owned(), &message[3..]),
            (Binding::NotChosen, Some("y,,")) => return Err(ScramError::ChannelBinding),
            _ => return Err(ScramError::Malformed),
        };
        let mut parts = bare.split(',');
        if !parts.next().is_some_and(|user| user.starts_with("n=")) {
            return Err(ScramError::Malformed);
        }
        let client_nonce = parts
            .next()
            .and_then(|part| part.strip_prefix("r="))
            .ok_or(ScramError::Malformed)?;
        if client_nonce.is_empty() || !client_nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Malformed);
        }
        // Unlike `format!`, `concat` allocates once.
        let nonce = [client_nonce, &BASE64.encode(nonce)].concat();
        let salt = BASE64.encode(secret.salt);
        let iterations = secret.iterations.to_string();
        let challenge = ["r=", &nonce, ",s=", &salt, ",i=", &iterations].concat();
        let transcript = [bare.as_bytes(), b",", challenge.as_bytes()].concat();
        Ok((
            Self {
                transcript,
                binding,
                nonce,
            },
            challenge.into_bytes(),
        ))
    }

    /// Checks the client's final message against `verifiers` of the salt and iterations that the
    /// challenge named; returns the data of SASLFinal.
    ///
    /// # Errors
    /// A message that breaks the grammar, or a proof that does not fit.
    pub fn finish(
        &self,
        client_final: &[u8],
        verifiers: &[Verifier],
    ) -> Result<Vec<u8>, ScramError> {
        Ok(self.finish_with_key(client_final, verifiers)?.0)
    }

    /// Like [`Self::finish`], and also returns the key that the proof reveals.
    pub(in crate::pgsql) fn finish_with_key(
        &self,
        client_final: &[u8],
        verifiers: &[Verifier],
    ) -> Result<(Vec<u8>, ProvenKey), ScramError> {
        let message = std::str::from_utf8(client_final).map_err(|_| ScramError::Malformed)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let proof: Key = decode_key(proof).ok_or(ScramError::Malformed)?;
        let mut parts = without_proof.split(',');
        let binding = parts
            .next()
            .and_then(|part| part.strip_prefix("c="))
            .ok_or(ScramError::Malformed)?;
        let nonce = parts
            .next()
            .and_then(|part| part.strip_prefix("r="))
            .ok_or(ScramError::Malformed)?;
        if nonce != self.nonce {
            return Err(ScramError::Malformed);
        }
        if binding != self.binding {
            return Err(ScramError::ChannelBinding);
        }
        let auth_message: [&[u8]; 3] = [&self.transcript, b",", without_proof.as_bytes()];
        let proven = |verifier: &Verifier| {
            let client_key = xor(proof, hmac(&verifier.stored_key, &auth_message));
            equal(&Sha256::digest(client_key), &verifier.stored_key).then(|| ProvenKey {
                verifier: verifier.clone(),
                client_key,
            })
        };
        let proven = verifiers.iter().find_map(proven);
        let proven = proven.ok_or(ScramError::WrongPassword)?;
        let signature = BASE64.encode(hmac(&proven.verifier.server_key, &auth_message));
        Ok((["v=", &signature].concat().into_bytes(), proven))
    }
}
