//! The MCP server as an OAuth resource server: it accepts the access tokens of one issuer.
//!
//! `urls` reads the two URLs, `discovery` fetches the issuer's keys, and `keys` keeps them
//! current. `jwt` verifies a token, and `claims` decides as which MCP user the token acts. The
//! token is never passed on or stored.

pub(crate) mod claims;
mod discovery;
mod jwt;
mod keys;
mod signature;
mod urls;

use std::sync::Arc;

use quorumsql_proto::ai;
use tokio::sync::Notify;

use self::claims::Claims;
use self::jwt::Token;
use self::keys::Keys;
pub(crate) use self::urls::{METADATA_PATH, Urls};
use crate::auth_error::AuthError;

/// Checks the column `claims` of `mcp_users`. The error names the first user whose value is wrong.
pub fn check_claims(users: &[ai::User]) -> Result<(), String> {
    users.iter().try_for_each(|user| {
        let parsed = claims::Condition::parse(&user.claims).map(drop);
        parsed.map_err(|why| format!("mcp_users ({}): claims {why}", user.name))
    })
}

/// The configured issuer with its keys.
pub(crate) struct Oauth {
    pub(crate) urls: Urls,
    keys: Keys,
}

impl Oauth {
    /// Begins to fetch the issuer's keys. `changed` is told when [`Self::error`] changes.
    pub(crate) fn start(urls: Urls, changed: Arc<Notify>) -> Self {
        let keys = Keys::start(urls.clone(), changed);
        Self { urls, keys }
    }

    /// Verifies `token`, which must be for one of `audiences`, and returns its claims.
    pub(crate) async fn verify(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Claims, AuthError> {
        let token = Token::parse(token)?;
        let attempt = || token.verify(&self.keys.current()?, &self.urls.issuer, audiences);
        match attempt() {
            // The issuer may have a new key, also under an old id.
            Err(AuthError::Signature | AuthError::NoKeys) => {
                self.keys.refresh().await;
                attempt()
            }
            outcome => outcome,
        }
    }

    /// Why the last fetch of the keys has failed; empty if it has not.
    pub(crate) fn error(&self) -> String {
        self.keys.error()
    }
}
