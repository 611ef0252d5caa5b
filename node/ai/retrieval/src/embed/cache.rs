//! The vectors of recent queries.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::Model;

const MAX_ENTRIES: usize = 10_000;
const MAX_BYTES: usize = 32 << 20;

pub(super) type Key = [u8; 32];

pub(super) fn key(model: &Model, text: &str) -> Key {
    let mut hash = Sha256::new();
    hash.update(model.encode_length_delimited_to_vec());
    hash.update(text);
    hash.finalize().into()
}

/// A bounded cache that evicts the oldest entry first.
#[derive(Default)]
pub(super) struct Cache {
    vectors: HashMap<Key, Arc<[f32]>>,
    order: VecDeque<Key>,
    bytes: usize,
}

impl Cache {
    pub(super) fn get(&self, key: &Key) -> Option<Arc<[f32]>> {
        self.vectors.get(key).cloned()
    }

    pub(super) fn insert(&mut self, key: Key, vector: Arc<[f32]>) {
        if self.vectors.contains_key(&key) {
            return;
        }
        self.bytes += size_of_val(&*vector);
        self.vectors.insert(key, vector);
        self.order.push_back(key);
        while (self.order.len() > MAX_ENTRIES || self.bytes > MAX_BYTES)
            && let Some(oldest) = self.order.pop_front()
        {
            let removed = self.vectors.remove(&oldest);
            self.bytes -= removed.map_or(0, |vector| size_of_val(&*vector));
        }
    }
}
