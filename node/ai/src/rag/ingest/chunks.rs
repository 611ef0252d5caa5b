//! Cuts a body into chunks. Pure.

use std::ops::Range;

use text_splitter::{ChunkConfig, TextSplitter};

use crate::rag::config::{Chunking, Unit};

/// The most chunks of a document.
const MAX_CHUNKS: usize = 2000;
/// The largest chunk. Only a source without chunking can reach it.
const MAX_CHUNK_BYTES: usize = 2 << 20;
/// The estimate for a token. A service does not say how its model cuts words.
pub(super) const CHARS_OF_TOKEN: usize = 4;

/// The chunks of `body`, as ranges of bytes; `None` beyond the caps. It cuts at a blank line if it
/// can, or else at the end of a line, a sentence, a word or a grapheme.
pub(super) fn split(body: &str, chunking: &Chunking) -> Option<Vec<Range<usize>>> {
    let scale = match chunking.unit {
        Unit::Chars => 1,
        Unit::Tokens => CHARS_OF_TOKEN,
    };
    let (size, text) = (chunking.chunk_size * scale, body.trim());
    if !chunking.enabled || text.len() <= size || text.chars().count() <= size {
        let start = body.len() - body.trim_start().len();
        let whole = Some(start..start + text.len()).filter(|it| !it.is_empty());
        return (text.len() <= MAX_CHUNK_BYTES).then(|| whole.into_iter().collect());
    }
    let config = ChunkConfig::new(size).with_overlap(chunking.overlap * scale);
    let splitter = TextSplitter::new(config.ok()?);
    let chunks = splitter.chunk_indices(body).take(MAX_CHUNKS + 1);
    let mut ranges: Vec<_> = chunks.map(|(at, chunk)| at..at + chunk.len()).collect();
    if ranges.len() > MAX_CHUNKS {
        return None;
    }
    if let [.., before, last] = &mut ranges[..]
        && body[last.clone()].chars().count() < chunking.min_chunk_size * scale
    {
        before.end = last.end;
        ranges.pop();
    }
    Some(ranges)
}
