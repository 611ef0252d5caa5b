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
