//! Notices that a service gives different texts the same vector. Pure.

use std::collections::HashMap;

use crate::batch::Hash;
use crate::hash::digest;
use crate::vector::to_bytes;

/// No real model has fewer dimensions. A stub for trials may, and may always give one vector.
const MIN_MODEL_DIM: usize = 16;

/// What a service has answered so far.
#[derive(Default)]
pub(super) struct Repeats {
    /// The hashes of the last vector and of its text.
    last: Option<(Hash, Hash)>,
    /// Whether the service has ever given two different vectors.
    has_varied: bool,
}

impl Repeats {
    /// The position of a vector that another text has got too, in this answer or just before it.
    pub(super) fn find(&mut self, texts: &[&str], vectors: &[Vec<f32>]) -> Option<usize> {
        let mut seen: HashMap<Hash, Hash> = self.last.clone().into_iter().collect();
        let mut repeated = None;
        for (at, (text, vector)) in texts.iter().zip(vectors).enumerate() {
            let (of_vector, of_text) = self.note(text, vector);
            if *seen.entry(of_vector).or_insert_with(|| of_text.clone()) != of_text {
                repeated = Some(at);
            }
        }
        self.has_varied |= seen.len() > 1;
        repeated.filter(|at| self.has_varied || vectors[*at].len() >= MIN_MODEL_DIM)
    }

    /// Remembers the last text and its vector, and returns their hashes as in `last`.
    pub(super) fn note(&mut self, text: &str, vector: &[f32]) -> (Hash, Hash) {
        let hashes = (digest([&to_bytes(vector)[..]]), digest([text.as_bytes()]));
        self.last.insert(hashes).clone()
    }
}
