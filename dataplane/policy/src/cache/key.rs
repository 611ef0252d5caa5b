//! What tells cached results apart.

use std::hash::{Hash, Hasher};

/// All that can change a result, in full: equal hashes alone never give one client another's rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CacheKey(Vec<u8>);

impl CacheKey {
    /// Bytes of the longest statement, with its parameters, that is cached.
    pub const MAX_STATEMENT: usize = 1 << 20;

    /// `Hash` writes lengths and ends, so that different parts never give the same bytes.
    pub fn of(parts: impl Hash) -> Self {
        let mut bytes = Recorder(Vec::with_capacity(512));
        parts.hash(&mut bytes);
        Self(bytes.0)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Keeps what a hasher would be fed.
struct Recorder(Vec<u8>);

impl Hasher for Recorder {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.0)
    }
}
