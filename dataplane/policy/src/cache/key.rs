//! The key of a cached result.

use std::hash::{Hash, Hasher};

/// Everything that can affect a result. The key is stored and compared in full, so a hash collision
/// cannot give one client another client's rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CacheKey(Vec<u8>);

impl CacheKey {
    /// The maximum size in bytes of a cacheable statement with its parameters.
    pub const MAX_STATEMENT: usize = 1 << 20;

    /// Builds a key from the bytes that `parts` feeds to a hasher. `Hash` writes lengths and
    /// terminators, so different parts never give the same bytes.
    pub fn of(parts: impl Hash) -> Self {
        let mut bytes = Recorder(Vec::with_capacity(512));
        parts.hash(&mut bytes);
        Self(bytes.0)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A `Hasher` that collects its input.
struct Recorder(Vec<u8>);

impl Hasher for Recorder {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.0)
    }
}
