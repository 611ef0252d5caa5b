//! Bearer tokens of the MCP server: `qsql_ID_SECRET`. The log has the id and the hash of the
//! secret.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorumsql_proto::log as pb;
use sha2::{Digest as _, Sha256};

use crate::command::Op;

/// The feature level that introduced MCP tokens.
pub(crate) const LEVEL: u32 = 5;

const PREFIX: &str = "qsql_";
const ID_CHARS: usize = 12;
const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// A token that is not stored yet.
pub struct NewToken {
    /// The token's public id.
    pub id: String,
    /// The whole token, as its user sends it.
    pub text: String,
    /// The write that stores the token's hash.
    pub op: Op,
}

impl NewToken {
    /// Generates a token. `expires_at` is in seconds since 1970; 0 = never.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn new(user: String, expires_at: u64, comment: String) -> Result<Self, String> {
        let mut random = [0; ID_CHARS + 32];
        getrandom::fill(&mut random).map_err(|error| format!("no random bytes: {error}"))?;
        let (id, secret) = random.split_at(ID_CHARS);
        let letter = |byte: &u8| char::from(BASE32[usize::from(byte % 32)]);
        let id: String = id.iter().map(letter).collect();
        let secret = URL_SAFE_NO_PAD.encode(secret);
        let grant = pb::McpGrant {
            user,
            sha256: hash(&secret).into(),
            expires_at,
            comment,
        };
        Ok(Self {
            text: format!("{PREFIX}{id}_{secret}"),
            op: Op::McpToken(pb::McpToken {
                id: id.clone(),
                grant: Some(grant),
            }),
            id,
        })
    }
}

/// The SHA-256 hash that is stored in place of a secret.
#[must_use]
pub fn hash(secret: &str) -> Vec<u8> {
    Sha256::digest(secret).to_vec()
}

/// The write that revokes a token, given its id or its whole text. `None` = the id is malformed.
#[must_use]
pub fn revocation(id_or_token: &str) -> Option<Op> {
    let id = id_or_token
        .trim()
        .trim_start_matches(PREFIX)
        .split('_')
        .next()?;
    let is_id = id.len() == ID_CHARS && id.bytes().all(|byte| BASE32.contains(&byte));
    is_id.then(|| {
        Op::McpToken(pb::McpToken {
            id: id.to_owned(),
            grant: None,
        })
    })
}

/// Replaces the secret of every token in `text` with `***`.
pub fn mask(text: &mut String) {
    let is_part =
        |character: char| character.is_ascii_alphanumeric() || character == '_' || character == '-';
    let mut from = 0;
    while let Some(found) = text[from..].find(PREFIX) {
        from += found + PREFIX.len();
        let rest = &text[from..];
        let length = rest
            .find(|character| !is_part(character))
            .unwrap_or(rest.len());
        if length > ID_CHARS + 1 && rest.as_bytes()[ID_CHARS] == b'_' {
            text.replace_range(from + ID_CHARS + 1..from + length, "***");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_id_of_a_token_is_kept() {
        let token = NewToken::new("ann".into(), 0, String::new()).unwrap();
        let secret = &token.text[PREFIX.len() + ID_CHARS + 1..];
        assert_eq!(secret.len(), 43);
        assert!(!format!("{:?}", token.op).contains(secret));
        assert_eq!(revocation(&token.text), revocation(&token.id));
        assert!(revocation(&token.id).is_some());
        assert_eq!(revocation("ann"), None);

        let mut text = format!("ä '{0}', qsql_table, qsql_{0} qsql_", token.text);
        mask(&mut text);
        let masked = format!("qsql_{}_***", token.id);
        assert_eq!(
            text,
            format!("ä '{masked}', qsql_table, qsql_{masked} qsql_")
        );
    }
}
