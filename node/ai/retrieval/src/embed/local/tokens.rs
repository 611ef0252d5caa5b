//! Cuts a text into tokens as `tokenizer.json` says. Pure.
//!
//! `rten_text` supplies the vocabularies of WordPiece and BPE. Its tokenizer lacks Unigram, the
//! special tokens around a text and some of BERT's rules, and cannot be shared by threads, so this
//! module implements those steps.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;

use regex::Regex;
use rten_text::TokenId;
use rten_text::models::{Bpe, BpeOptions, Model, WordPiece, WordPieceOptions};
use rten_text::pre_tokenizers::{self, PreTokenizer as _, Split};
use serde::Deserialize;
use serde_json::Value;

use super::normalizer::Normalizer;
use super::unigram::Unigram;

/// Only this many characters of a text are tokenized.
const MAX_CHARS: usize = 16_384;
/// The most tokens around a text: half of the smallest window.
const MAX_FRAME: usize = 8;

pub(super) struct Tokens {
    added: AddedTokens,
    normalizer: Normalizer,
    vocabulary: Vocabulary,
    /// The tokens before and after those of the text.
    frame: [Vec<TokenId>; 2],
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    added_tokens: Option<Vec<AddedToken>>,
    normalizer: Value,
    pre_tokenizer: Value,
    post_processor: Value,
    model: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AddedToken {
    id: TokenId,
    content: String,
    /// Whether the token swallows the blanks on that side.
    lstrip: bool,
    rstrip: bool,
}

/// Tokens such as `</s>`, which are found in a text before it is normalized.
struct AddedTokens {
    pattern: Option<Regex>,
    by_content: HashMap<String, AddedToken>,
}

enum Vocabulary {
    WordPiece {
        pieces: WordPiece,
        unknown: TokenId,
    },
    Bpe {
        pairs: Box<Bpe>,
        words: Option<Split>,
    },
    Unigram(Unigram),
}

impl Tokens {
    pub(super) fn parse(json: &str) -> Result<Self, String> {
        let file: File = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let frame = frame(&file.post_processor).filter(|it| it.concat().len() <= MAX_FRAME);
        Ok(Self {
            vocabulary: Vocabulary::parse(file.model, &file.pre_tokenizer)?,
            added: AddedTokens::new(file.added_tokens.unwrap_or_default())?,
            normalizer: Normalizer::parse(&file.normalizer)?,
            frame: frame.ok_or("its post_processor is unknown")?,
        })
    }

    /// The first tokens of `text` with the special tokens around them, `max_tokens` in all; `None`
    /// if the text has no tokens.
    pub(super) fn encode(&self, text: &str, max_tokens: usize) -> Option<Vec<TokenId>> {
        let [before, after] = &self.frame;
        let mut ids = self.ids(text)?;
        ids.truncate(max_tokens.saturating_sub(before.len() + after.len()));
        (!ids.is_empty()).then(|| [&before[..], &ids, after].concat())
    }

    /// The number of tokens, with the frame. Each byte beyond [`head`] counts as one.
    pub(super) fn count(&self, text: &str) -> usize {
        let [before, after] = &self.frame;
        let read = head(text);
        let own = self.ids(read).map_or(0, |ids| ids.len());
        before.len() + own + after.len() + (text.len() - read.len())
    }

    fn ids(&self, mut text: &str) -> Option<Vec<TokenId>> {
        let mut ids = Vec::new();
        while !text.is_empty() {
            let (plain, added, rest) = self.added.split_first(text);
            let plain = self.normalizer.apply(plain)?;
            ids.extend(self.vocabulary.encode(&plain, ids.is_empty())?);
            ids.extend(added);
            text = rest;
        }
        Some(ids)
    }
}

impl AddedTokens {
    fn new(mut tokens: Vec<AddedToken>) -> Result<Self, String> {
        tokens.retain(|token| !token.content.is_empty());
        tokens.sort_by_key(|token| Reverse(token.content.len()));
        let literals: Vec<_> = tokens
            .iter()
            .map(|token| regex::escape(&token.content))
            .collect();
        let pattern = (!literals.is_empty()).then(|| Regex::new(&literals.join("|")));
        Ok(Self {
            pattern: pattern
                .transpose()
                .map_err(|_| "it has too many added_tokens")?,
            by_content: tokens
                .into_iter()
                .map(|token| (token.content.clone(), token))
                .collect(),
        })
    }

    /// The text before the first added token, that token, and the rest.
    fn split_first<'a>(&self, text: &'a str) -> (&'a str, Option<TokenId>, &'a str) {
        let Some(found) = self.pattern.as_ref().and_then(|pattern| pattern.find(text)) else {
            return (text, None, "");
        };
        let token = &self.by_content[found.as_str()];
        let plain = &text[..found.start()];
        let rest = &text[found.end()..];
        let plain =
            plain.trim_end_matches(|character: char| token.lstrip && character.is_whitespace());
        let rest =
            rest.trim_start_matches(|character: char| token.rstrip && character.is_whitespace());
        (plain, Some(token.id), rest)
    }
}

impl Vocabulary {
    /// Older files do not name the model's type, so the type is inferred from the fields.
    fn parse(model: Value, words: &Value) -> Result<Self, String> {
        let is_word_piece =
            model["type"] == "WordPiece" || model["max_input_chars_per_word"].is_number();
        if model["vocab"].is_array() {
            Unigram::parse(model, words).map(Self::Unigram)
        } else if model["merges"].is_array() && words["type"] == "ByteLevel" {
            Self::bpe(&model, words)
        } else if is_word_piece && words["type"] == "BertPreTokenizer" {
            let pieces = WordPiece::from_vocab(ids_by_token(&model)?, WordPieceOptions::default());
            let unknown = pieces
                .get_token_id("[UNK]")
                .ok_or("it lacks the token [UNK]")?;
            Ok(Self::WordPiece { pieces, unknown })
        } else {
            Err("it must be BERT's WordPiece, byte-level BPE or Unigram".into())
        }
    }

    fn bpe(model: &Value, words: &Value) -> Result<Self, String> {
        if words["add_prefix_space"] == true {
            return Err("it has add_prefix_space".into());
        }
        let merges = model["merges"].as_array().into_iter().flatten();
        let merges: Option<Vec<_>> = merges.map(merge).collect();
        let pairs = Bpe::new(BpeOptions {
            merges: &merges.ok_or("one of its merges is no pair")?,
            vocab: Some(ids_by_token(model)?),
            end_of_word_suffix: model["end_of_word_suffix"].as_str().map(Into::into),
            ignore_merges: model["ignore_merges"] == true,
            ..BpeOptions::default()
        });
        Ok(Self::Bpe {
            pairs: Box::new(pairs.map_err(|error| error.to_string())?),
            words: (words["use_regex"] != false).then(Split::gpt2),
        })
    }

    fn encode(&self, text: &str, is_first: bool) -> Option<Vec<TokenId>> {
        match self {
            Self::Unigram(unigram) => Some(unigram.encode(text, is_first)),
            Self::WordPiece { pieces, unknown } => {
                let words = pre_tokenizers::Bert::new().pre_tokenize(text).ok()?;
                encode_words(pieces, &words, Some(*unknown))
            }
            Self::Bpe { pairs, words } => {
                let words = words
                    .as_ref()
                    .map_or(Ok(vec![text]), |it| it.pre_tokenize(text));
                encode_words(&**pairs, &words.ok()?, None)
            }
        }
    }
}

fn ids_by_token<'a, Map: Deserialize<'a>>(model: &'a Value) -> Result<Map, String> {
    Map::deserialize(&model["vocab"]).map_err(|error| error.to_string())
}

/// Reads `"a b"` or `["a", "b"]`.
fn merge(json: &Value) -> Option<(Cow<'_, str>, Cow<'_, str>)> {
    let (first, second) = match json.as_str() {
        Some(line) => line.split_once(' ')?,
        None => json[0].as_str().zip(json[1].as_str())?,
    };
    Some((first.into(), second.into()))
}

fn encode_words(
    model: &dyn Model,
    words: &[&str],
    unknown: Option<TokenId>,
) -> Option<Vec<TokenId>> {
    let mut ids = Vec::new();
    for word in words {
        let mut pieces = Vec::new();
        model
            .encode_with_offsets(word, &mut |_, id| pieces.push(id))
            .ok()?;
        // A word with an unknown piece is unknown as a whole.
        match unknown.filter(|id| pieces.contains(id)) {
            Some(id) => ids.push(id),
            None => ids.extend(pieces),
        }
    }
    Some(ids)
}

/// The beginning of a text that is tokenized.
pub(super) fn head(text: &str) -> &str {
    let end = text.char_indices().nth(MAX_CHARS);
    &text[..end.map_or(text.len(), |(at, _)| at)]
}

fn frame(processor: &Value) -> Option<[Vec<TokenId>; 2]> {
    let id = |value: &Value| TokenId::try_from(value.as_u64()?).ok();
    let mut frame = [Vec::new(), Vec::new()];
    match processor["type"].as_str() {
        None | Some("ByteLevel") => {}
        Some("BertProcessing" | "RobertaProcessing") => {
            frame[0].push(id(&processor["cls"][1])?);
            frame[1].push(id(&processor["sep"][1])?);
        }
        Some("TemplateProcessing") => {
            let mut side = 0;
            for item in processor["single"].as_array()? {
                match item["SpecialToken"]["id"].as_str() {
                    Some(name) => {
                        frame[side].push(id(&processor["special_tokens"][name]["ids"][0])?);
                    }
                    None => side = 1,
                }
            }
        }
        Some(_) => return None,
    }
    Some(frame)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn byte_pairs_are_merged_framed_and_cut() {
        // The characters by which BPE writes the 256 bytes.
        let signs = ('!'..='~').chain('¡'..='¬').chain('®'..='\u{143}');
        let signs = signs.map(String::from).chain(["ab".into()]);
        let vocabulary: serde_json::Map<_, _> = signs.zip((0..).map(Value::from)).collect();
        let file = json!({
            "pre_tokenizer": {"type": "ByteLevel"},
            "post_processor": {"type": "RobertaProcessing", "cls": ["<s>", 300], "sep": ["</s>", 301]},
            "model": {"vocab": vocabulary, "merges": ["a b"]},
        });
        let tokens = Tokens::parse(&file.to_string()).unwrap();
        assert_eq!(tokens.encode("ab!", 256).unwrap(), [300, 256, 0, 301]);
        let long = tokens.encode(&"ab".repeat(300), 256).unwrap();
        assert_eq!((long.len(), long.last()), (256, Some(&301)));
        assert_eq!(tokens.encode("", 256), None);
    }

    #[test]
    fn another_kind_is_refused() {
        let refusal = Tokens::parse(r#"{"model": {"type": "WordLevel", "vocab": {}}}"#).err();
        assert_eq!(
            refusal.unwrap(),
            "it must be BERT's WordPiece, byte-level BPE or Unigram"
        );
    }
}
