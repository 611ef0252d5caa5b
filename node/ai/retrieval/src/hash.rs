//! The hash that names rows, texts and settings in an index.

use sha2::{Digest, Sha256};

use crate::batch::Hash;

/// A hash of `parts` and their lengths. Indexes store these hashes, so a change of the function
/// rebuilds every index.
pub(crate) fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Hash {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.finalize()[..16].to_vec()
}
