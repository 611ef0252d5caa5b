//! Cuts a body into chunks. Pure.

use std::ops::Range;

use text_splitter::{ChunkConfig, ChunkSizer, TextSplitter};

use crate::config::{Chunking, Unit};
use crate::embed::Window;

/// The most chunks of a document.
const MAX_CHUNKS: usize = 2000;
/// The largest chunk. Only a source without chunking can reach it.
const MAX_CHUNK_BYTES: usize = 2 << 20;
/// The estimated characters of a token. A service does not reveal its tokenizer.
pub(super) const CHARS_OF_TOKEN: usize = 4;
/// A chunk with more bytes for each token of the window counts as too long without being tokenized.
const MAX_BYTES_OF_TOKEN: usize = 12;

/// The chunks of `body`, as ranges of bytes; `None` if they exceed the caps. A chunk ends at a
/// blank line if possible, or else at the end of a line, a sentence, a word or a grapheme.
pub(super) fn split(body: &str, chunking: &Chunking) -> Option<Vec<Range<usize>>> {
    let scale = match chunking.unit {
        Unit::Chars => 1,
        Unit::Tokens => CHARS_OF_TOKEN,
    };
    let size = chunking.chunk_size * scale;
    let text = body.trim();
    if !chunking.enabled || text.len() <= size || text.chars().count() <= size {
        let start = body.len() - body.trim_start().len();
        let whole = Some(start..start + text.len()).filter(|it| !it.is_empty());
        return (text.len() <= MAX_CHUNK_BYTES).then(|| whole.into_iter().collect());
    }
    let config = ChunkConfig::new(size).with_overlap(chunking.overlap * scale);
    let mut ranges = ranges(config.ok()?, body)?;
    if let [.., before, last] = &mut ranges[..]
        && body[last.clone()].chars().count() < chunking.min_chunk_size * scale
    {
        before.end = last.end;
        ranges.pop();
    }
    Some(ranges)
}

/// The window that a source's chunks are measured against.
#[derive(Clone)]
pub(super) struct WindowFit {
    pub(super) window: Window,
    /// Whether chunks are cut to fit the window. If not, longer chunks are only reported.
    pub(super) cuts: bool,
}

impl WindowFit {
    /// The final chunks of `body`, given the `ranges` that [`split`] has made.
    pub(super) fn apply(
        &self,
        title: &str,
        body: &str,
        chunking: &Chunking,
        ranges: Vec<Range<usize>>,
    ) -> Vec<Range<usize>> {
        let fits = |range: &Range<usize>| self.window.holds(title, &body[range.clone()]);
        if !self.cuts || ranges.iter().all(fits) {
            return ranges;
        }
        // If fitting would make too many chunks, truncated chunks serve better than a skipped row.
        self.cut(title, body, chunking).unwrap_or(ranges)
    }

    fn cut(&self, title: &str, body: &str, chunking: &Chunking) -> Option<Vec<Range<usize>>> {
        let window = &self.window;
        let room = window.max_tokens.saturating_sub(window.tokens(title, ""));
        // A title that nearly fills the window is not counted, or the body would be cut into tiny
        // chunks.
        let title = if room < window.max_tokens / 8 {
            ""
        } else {
            title
        };
        let overhead = window.tokens(title, "");
        let room = window.max_tokens.checked_sub(overhead)?;
        let config = ChunkConfig::new(room).with_sizer(TokenSizer {
            window,
            title,
            overhead,
        });
        let config = config.with_overlap(room * chunking.overlap / chunking.chunk_size);
        ranges(config.ok()?, body)
    }
}

/// Measures a chunk as the model gets it, since a token may span the end of the title.
struct TokenSizer<'a> {
    window: &'a Window,
    title: &'a str,
    /// The tokens without any chunk.
    overhead: usize,
}

impl ChunkSizer for TokenSizer<'_> {
    fn size(&self, chunk: &str) -> usize {
        // The splitter also asks about the whole rest of a body, for every chunk.
        let least = chunk.len() / MAX_BYTES_OF_TOKEN;
        if least > self.window.max_tokens {
            return least;
        }
        self.window
            .tokens(self.title, chunk)
            .saturating_sub(self.overhead)
    }
}

fn ranges(config: ChunkConfig<impl ChunkSizer>, body: &str) -> Option<Vec<Range<usize>>> {
    let splitter = TextSplitter::new(config);
    let chunks = splitter.chunk_indices(body).take(MAX_CHUNKS + 1);
    let ranges: Vec<_> = chunks.map(|(at, chunk)| at..at + chunk.len()).collect();
    (ranges.len() <= MAX_CHUNKS).then_some(ranges)
}
