//! Keeps texts and lists within a size limit.

/// The longest prefix of `text` that has at most `max` bytes and ends between two characters.
pub fn cut(text: &str, max: usize) -> &str {
    let end = (0..=max.min(text.len())).rfind(|&at| text.is_char_boundary(at));
    &text[..end.unwrap_or(0)]
}

/// The first `max` characters of `text`.
pub fn first_chars(text: &str, max: usize) -> String {
    text.chars().take(max).collect()
}

/// How many of the first `sizes` fit into `max_bytes` together.
pub fn count_within(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> usize {
    let sums = sizes.scan(0, |sum, size| {
        *sum += size;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= max_bytes).count()
}

/// The size of a JSON text as a tree. A small value takes a hundred times its text in memory once it
/// is parsed, so a limit on bytes does not bound the parser.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JsonExtent {
    /// How deep arrays and objects nest.
    pub depth: usize,
    /// The number of items and members.
    pub values: usize,
}

impl JsonExtent {
    /// Measures `text` without allocating.
    pub fn of(text: &[u8]) -> Self {
        let mut extent = Self::default();
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut bytes = text.iter();
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' => in_string = !in_string,
                b'\\' if in_string => drop(bytes.next()),
                _ if in_string => {}
                b'[' | b'{' => {
                    depth += 1;
                    extent.depth = extent.depth.max(depth);
                    extent.values += 1;
                }
                b']' | b'}' => depth = depth.saturating_sub(1),
                b',' => extent.values += 1,
                _ => {}
            }
        }
        extent
    }
}
