//! Cuts a text into tokens as `tokenizer.json` says. Pure.

use tokenizers::{PostProcessor as _, Tokenizer, TruncationDirection};

/// Only this many characters of a text are tokenized.
const MAX_CHARS: usize = 16_384;
/// The most tokens around a text: half of the smallest window.
const MAX_FRAME: usize = 8;

pub(super) struct Tokens {
    tokenizer: Tokenizer,
    /// The number of special tokens around a text.
    frame: usize,
}

impl Tokens {
    pub(super) fn parse(json: &str) -> Result<Self, String> {
        let mut tokenizer = json.parse::<Tokenizer>().map_err(|why| why.to_string())?;
        // The file's padding and truncation are left over from its last use before it was saved.
        let unlimited = tokenizer.with_padding(None).with_truncation(None);
        unlimited.map_err(|why| why.to_string())?;
        let processor = tokenizer.get_post_processor();
        let frame = processor.map_or(0, |processor| processor.added_tokens(false));
        if frame > MAX_FRAME {
            return Err(format!("it puts over {MAX_FRAME} tokens around a text"));
        }
        Ok(Self { tokenizer, frame })
    }

    /// The first tokens of `text` with the special tokens around them, `max_tokens` in all; `None`
    /// if the text has no tokens.
    pub(super) fn encode(&self, text: &str, max_tokens: usize) -> Option<Vec<u32>> {
        let mut own = self.tokenizer.encode_fast(text, false).ok()?;
        let room = max_tokens.saturating_sub(self.frame);
        own.truncate(room, 0, TruncationDirection::Right);
        own.take_overflowing();
        if own.is_empty() {
            return None;
        }
        let framed = self.tokenizer.post_process(own, None, true).ok()?;
        Some(framed.get_ids().to_vec())
    }

    /// The number of tokens, with the frame. Each byte beyond [`head`] counts as one.
    pub(super) fn count(&self, text: &str) -> usize {
        let read = head(text);
        let own = self.tokenizer.encode_fast(read, false);
        self.frame + own.map_or(0, |own| own.len()) + (text.len() - read.len())
    }
}

/// The beginning of a text that is tokenized.
pub(super) fn head(text: &str) -> &str {
    let end = text.char_indices().nth(MAX_CHARS);
    &text[..end.map_or(text.len(), |(at, _)| at)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tokens_are_framed_and_cut_whatever_limits_the_file_has() {
        let file = json!({
            "truncation": {"max_length": 4, "strategy": "LongestFirst", "stride": 0},
            "padding": {
                "strategy": {"Fixed": 9}, "direction": "Right",
                "pad_id": 9, "pad_type_id": 0, "pad_token": "<pad>",
            },
            "post_processor": {"type": "BertProcessing", "cls": ["<s>", 300], "sep": ["</s>", 301]},
            "model": {"type": "BPE", "vocab": {"!": 0, "a": 1, "b": 2, "ab": 3}, "merges": ["a b"]},
        });
        let tokens = Tokens::parse(&file.to_string()).unwrap();
        assert_eq!(tokens.encode("ab!", 256).unwrap(), [300, 3, 0, 301]);
        let long = "ab".repeat(300);
        let cut = tokens.encode(&long, 256).unwrap();
        assert_eq!((cut.len(), cut.last()), (256, Some(&301)));
        assert_eq!(tokens.count(&long), 302);
        assert_eq!(tokens.encode("", 256), None);
    }
}
