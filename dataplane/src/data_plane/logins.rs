//! The secrets with which clients log in.

use std::sync::Arc;

use quorumsql_wire::mysql::server_auth::ServerKey;
use sha2::{Digest, Sha256};

use super::DataPlane;

impl DataPlane {
    /// As [`Self::hide_users_with`], with a text that all nodes have.
    pub fn share_login_secret(&self, secret: &str) {
        self.hide_users_with(Sha256::digest(secret).into());
    }

    /// Gives MySQL's clients without TLS this RSA key, in place of the one that follows from the
    /// secret. `false` = it is no unencrypted private key of 2048 to 4096 bits, or comes too late.
    #[must_use]
    pub fn use_rsa_key(&self, pem: &str) -> bool {
        let known = &self.plane.shared.logins.rsa_key;
        ServerKey::from_pem(pem).is_some_and(|key| known.set(Arc::new(key)).is_ok())
    }
}
