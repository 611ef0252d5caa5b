//! Join tokens. A token is the base64 of the cluster id, the key hashes of the members to join through, and 32 secret
//! bytes.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use data_encoding::HEXLOWER_PERMISSIVE;
use sha2::{Digest, Sha256};

use crate::{identity::uuid_text, network::tls::KeyHash};

/// A token that admits one node once, or any number of satellites.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct JoinToken {
    pub(crate) cluster_id: String,
    /// The key hashes by which the joining node recognises a member.
    pub(crate) pins: Vec<[u8; 32]>,
    pub(crate) secret: [u8; 32],
}

/// The most key hashes in a token, enough for all voters.
const MAX_PINS: usize = 9;

impl JoinToken {
    /// Creates a token with a new random secret.
    pub(crate) fn new(
        cluster_id: &str,
        members: impl IntoIterator<Item = KeyHash>,
    ) -> Result<Self, getrandom::Error> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret)?;
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            pins: members
                .into_iter()
                .take(MAX_PINS)
                .map(|key| key.0)
                .collect(),
            secret,
        })
    }

    /// The hash that the log stores instead of the secret.
    pub(crate) fn secret_sha256(&self) -> [u8; 32] {
        Sha256::digest(self.secret).into()
    }

    pub(crate) fn encode(&self) -> Option<String> {
        let hex = self.cluster_id.replace('-', "");
        let mut bytes = HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?;
        let whole = bytes.len() == 16 && !self.pins.is_empty();
        bytes.extend(self.pins.iter().flatten());
        bytes.extend_from_slice(&self.secret);
        whole.then(|| URL_SAFE_NO_PAD.encode(bytes))
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).ok()?;
        let (id, rest) = bytes.split_first_chunk::<16>()?;
        let (pins, secret) = rest.split_last_chunk::<32>()?;
        let (pins, odd) = pins.as_chunks::<32>();
        if !odd.is_empty() || !(1..=MAX_PINS).contains(&pins.len()) {
            return None;
        }
        Some(Self {
            cluster_id: uuid_text(id),
            pins: pins.to_vec(),
            secret: *secret,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_being_typed_and_damaged_ones_are_refused() {
        for members in 1..=MAX_PINS {
            let token = JoinToken::new(
                "0b0e7a52-1234-4000-8000-0000000000ff",
                (0..20).map(|byte| KeyHash([byte; 32])).take(members),
            )
            .unwrap();
            let text = token.encode().unwrap();
            assert!(
                JoinToken::decode(&format!(" {text}\n")).is_some_and(|decoded| decoded == token)
            );
            for damaged in ["", "x", &text[1..], &format!("{text}AAAA"), "€"] {
                assert!(JoinToken::decode(damaged).is_none(), "{damaged}");
            }
        }
    }
}
