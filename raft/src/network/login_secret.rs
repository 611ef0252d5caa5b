//! A secret that all members share, so that a client's login looks the same on every node.
//!
//! The secret is a hash of the key of the members' authority, which every voter has. A joining node
//! is sent the hash, because a learner does not get the key. A restored cluster keeps the
//! former secret, because MySQL clients may have the RSA key that is derived from it.

use std::io;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::{authority::Authority, certificates::write_file};
use crate::identity::Layout;
use crate::own_file;

const FILE: &str = "login-secret";

/// Reads or derives the secret. `None` on a learner that joined through an earlier build.
pub(crate) fn load(layout: &Layout) -> Option<String> {
    if let Ok(given) = own_file::read_to_string(layout.tls().join(FILE))
        && !given.trim().is_empty()
    {
        return Some(given.trim().to_owned());
    }
    let hash = Sha256::new()
        .chain_update("secret of logins")
        .chain_update(Authority::load(layout).ok()?.key_pem.trim());
    Some(HEXLOWER.encode(&hash.finalize()))
}

/// Stores the secret from the leader's answer to a join, or from a backup.
pub(crate) fn store(layout: &Layout, secret: &str) -> io::Result<()> {
    write_file(&layout.tls().join(FILE), secret.as_bytes(), 0o600)
}
