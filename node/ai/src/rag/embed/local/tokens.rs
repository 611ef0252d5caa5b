//! Cuts a text into tokens as `tokenizer.json` says. Pure.
//!
//! `rten_text` has the vocabularies. It lacks the tokens around a text and some of BERT's rules,
//! and its way through WordPiece panics on a rare word at a text's end, so those steps are here.

use std::sync::LazyLock;

use regex::Regex;
use rten_text::normalizers::{self, BertOptions, Normalizer as _};
use rten_text::pre_tokenizers::{self, PreTokenizer as _};
use rten_text::{TokenId, Tokenizer};
use serde_json::Value;

/// The tokens of a text that the model sees. Time and memory grow with their square.
const MAX_TOKENS: usize = 256;
/// The characters of a text in which these are looked for.
const MAX_CHARS: usize = 64 * MAX_TOKENS;

/// What BERT's `clean_text` drops.
static INVISIBLE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"[\p{Cc}\p{Cf}\p{Co}\x{FFFD}--\t\n\r]"));
/// What BERT's `handle_chinese_chars` makes words of their own.
static IDEOGRAPH: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"[\x{3400}-\x{4DBF}\x{4E00}-\x{9FFF}\x{F900}-\x{FAFF}\x{20000}-\x{2FA1F}]")
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a valid pattern")
}

pub(super) struct Tokens {
    tokenizer: Tokenizer,
    /// `None` for BPE.
    bert: Option<Bert>,
    /// The tokens before and after those of the text.
    frame: [Vec<TokenId>; 2],
}

struct Bert {
    normalizer: normalizers::Bert,
    cleans: bool,
    parts_ideographs: bool,
    unknown: TokenId,
}

impl Tokens {
    pub(super) fn parse(json: &str) -> Result<Self, String> {
        let mut file: Value = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let is_bert = file["model"]["type"] == "WordPiece"
            && file["normalizer"]["type"] == "BertNormalizer"
            && file["pre_tokenizer"]["type"] == "BertPreTokenizer";
        if !is_bert {
            complete_bpe(&mut file)?;
        }
        let tokenizer = Tokenizer::from_json(&file.to_string());
        let tokenizer = tokenizer.map_err(|error| error.to_string())?;
        let bert = is_bert.then(|| Bert::new(&file["normalizer"], &tokenizer));
        let frame = frame(&file["post_processor"]).filter(|it| it.concat().len() < MAX_TOKENS);
        Ok(Self {
            bert: bert.transpose()?,
            frame: frame.ok_or("its post_processor is unknown")?,
            tokenizer,
        })
    }

    /// The first tokens of `text` in their frame; `None` if it has none.
    pub(super) fn encode(&self, text: &str) -> Option<Vec<TokenId>> {
        let [before, after] = &self.frame;
        let mut ids = match &self.bert {
            Some(bert) => bert.encode(&self.tokenizer, text)?,
            None => self.tokenizer.encode(text, None).ok()?.into_token_ids(),
        };
        ids.truncate(MAX_TOKENS - before.len() - after.len());
        (!ids.is_empty()).then(|| [&before[..], &ids, after].concat())
    }
}

impl Bert {
    fn new(options: &Value, tokenizer: &Tokenizer) -> Result<Self, String> {
        let lowercase = options["lowercase"] == true;
        let unknown = tokenizer.get_token_id("[UNK]");
        Ok(Self {
            normalizer: normalizers::Bert::new(BertOptions {
                lowercase,
                strip_accents: options["strip_accents"].as_bool().unwrap_or(lowercase),
            }),
            cleans: options["clean_text"] == true,
            parts_ideographs: options["handle_chinese_chars"] == true,
            unknown: unknown.map_err(|_| "it lacks the token [UNK]")?,
        })
    }

    fn encode(&self, tokenizer: &Tokenizer, text: &str) -> Option<Vec<TokenId>> {
        let mut text = text.to_owned();
        if self.cleans {
            text = INVISIBLE.replace_all(&text, "").into_owned();
        }
        if self.parts_ideographs {
            text = IDEOGRAPH.replace_all(&text, " $0 ").into_owned();
        }
        let (text, _) = self.normalizer.normalize(&text).ok()?;
        let mut ids = Vec::new();
        for word in pre_tokenizers::Bert::new().pre_tokenize(&text).ok()? {
            let mut pieces = Vec::new();
            let mut add = |_, id| pieces.push(id);
            tokenizer.model().encode_with_offsets(word, &mut add).ok()?;
            // A word with an unknown piece is unknown as a whole.
            match pieces.contains(&self.unknown) {
                true => ids.push(self.unknown),
                false => ids.extend(pieces),
            }
            if ids.len() >= MAX_TOKENS {
                break;
            }
        }
        Some(ids)
    }
}

/// Adds what older files leave out and `rten_text` requires. Refuses what it would get wrong.
fn complete_bpe(file: &mut Value) -> Result<(), String> {
    let (model, words) = (&file["model"], &file["pre_tokenizer"]);
    if !model["merges"].is_array() || words["type"] != "ByteLevel" {
        return Err("it must be BERT's WordPiece, or byte-level BPE".into());
    }
    if words["add_prefix_space"] == true {
        return Err("it has add_prefix_space".into());
    }
    let (ignores_merges, splits) = (model["ignore_merges"] == true, words["use_regex"] != false);
    file["model"]["type"] = "BPE".into();
    file["model"]["ignore_merges"] = ignores_merges.into();
    file["pre_tokenizer"]["use_regex"] = splits.into();
    Ok(())
}

/// The part of a text that can matter.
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
        // The signs by which BPE writes the 256 bytes.
        let signs = ('!'..='~').chain('¡'..='¬').chain('®'..='\u{143}');
        let signs = signs.map(String::from).chain(["ab".into()]);
        let vocabulary: serde_json::Map<_, _> = signs.zip((0..).map(Value::from)).collect();
        let file = json!({
            "pre_tokenizer": {"type": "ByteLevel"},
            "post_processor": {"type": "RobertaProcessing", "cls": ["<s>", 300], "sep": ["</s>", 301]},
            "model": {"vocab": vocabulary, "merges": ["a b"]},
        });
        let tokens = Tokens::parse(&file.to_string()).unwrap();
        assert_eq!(tokens.encode("ab!").unwrap(), [300, 256, 0, 301]);
        let long = tokens.encode(&"ab".repeat(300)).unwrap();
        assert_eq!((long.len(), long.last()), (MAX_TOKENS, Some(&301)));
        assert_eq!(tokens.encode(""), None);
    }

    #[test]
    fn another_kind_is_refused() {
        let refusal = Tokens::parse(r#"{"model": {"type": "Unigram", "vocab": []}}"#).err();
        assert_eq!(
            refusal.unwrap(),
            "it must be BERT's WordPiece, or byte-level BPE"
        );
    }
}
