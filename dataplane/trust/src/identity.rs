//! The node's own certificates and keys.

use std::sync::Arc;

use rustls::Error;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::algorithms::OWN_KEYS;
use crate::readable::{Role, readable};
use crate::rust_crypto::P521Key;

/// Pairs a chain with the key of its first certificate, for a server or a client.
///
/// # Errors
/// The key is of an unsupported type, or belongs to another certificate.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<Arc<SingleCertAndKey>, Error> {
    let unsupported = || Error::General(format!("the private key is unusable; use {OWN_KEYS}"));
    let key = match any_supported_type(key) {
        Ok(key) => key,
        Err(_) => Arc::new(P521Key::read(key).ok_or_else(unsupported)?),
    };
    // Only rustls gets the copy, to compare the keys. The peer gets the original chain.
    let copy = chain.first().map(|leaf| readable(leaf, Role::Key));
    let mut certified = CertifiedKey::new(Vec::from_iter(copy), key);
    certified.keys_match()?;
    certified.cert = chain;
    Ok(Arc::new(certified.into()))
}
