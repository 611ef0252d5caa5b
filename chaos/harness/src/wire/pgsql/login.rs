//! The client's side of a login, apart from the socket.

use anyhow::{Context as _, Result, bail};
use quorumsql_wire::pgsql::auth::{CleartextPolicy, ClientAuth, ClientStep};

use super::CancelKey;

/// Answers the messages between the StartupMessage and the first ReadyForQuery. A request for the
/// password in clear text is an error.
pub struct Login {
    /// `None` after AuthenticationOk.
    auth: Option<ClientAuth>,
    /// The key that the server has sent.
    pub key: CancelKey,
    /// Whether ReadyForQuery has arrived.
    pub is_complete: bool,
}

impl Login {
    /// Prepares to prove the password of `user`.
    pub fn new(user: &str, password: &str) -> Self {
        Self {
            auth: Some(ClientAuth::new(user, password, CleartextPolicy::Refuse)),
            key: CancelKey::default(),
            is_complete: false,
        }
    }

    /// Takes the server's next message, and returns the reply, which may be empty.
    pub fn on_message(&mut self, tag: u8, body: &[u8]) -> Result<Vec<u8>> {
        let mut reply = Vec::new();
        match (tag, &mut self.auth) {
            (b'R', Some(auth)) => {
                // A test's password is no secret, so the nonce need not be random.
                if auth.on_request(body, &[7; _], &mut reply)? == ClientStep::Done {
                    self.auth = None;
                }
            }
            (b'S' | b'N', None) => {}
            (b'K', None) => {
                let (id, secret) = body.split_first_chunk().context("a short key")?;
                self.key.id = u32::from_be_bytes(*id);
                self.key.secret = secret.to_vec();
            }
            (b'Z', None) => self.is_complete = true,
            _ => bail!("login: {} {}", char::from(tag), body.escape_ascii()),
        }
        Ok(reply)
    }
}
