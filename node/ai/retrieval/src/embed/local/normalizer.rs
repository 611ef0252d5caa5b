//! The `normalizer` of `tokenizer.json`. Pure.

use std::sync::LazyLock;

use base64::Engine as _;
use regex::Regex;
use rten_text::normalizers::{self, Bert, BertOptions, Replace, Unicode};
use serde_json::Value;
use unicode_segmentation::UnicodeSegmentation as _;

/// The characters that BERT's `clean_text` drops.
static INVISIBLE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"[\p{Cc}\p{Cf}\p{Co}\x{FFFD}--\t\n\r]"));
/// The characters that BERT's `handle_chinese_chars` makes words of their own.
static IDEOGRAPH: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"[\x{3400}-\x{4DBF}\x{4E00}-\x{9FFF}\x{F900}-\x{FAFF}\x{20000}-\x{2FA1F}]")
});
/// Hugging Face looks a longer grapheme up character by character.
const MAX_GRAPHEME_BYTES: usize = 5;

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a valid pattern")
}

pub(super) struct Normalizer(Vec<Step>);

enum Step {
    Library(Box<dyn normalizers::Normalizer + Send + Sync>),
    Replace(Regex, &'static str),
    CharacterMap(CharacterMap),
}

impl Normalizer {
    pub(super) fn parse(json: &Value) -> Result<Self, String> {
        let mut normalizer = Self(Vec::new());
        normalizer.add(json)?;
        Ok(normalizer)
    }

    fn add(&mut self, json: &Value) -> Result<(), String> {
        let Some(kind) = json["type"].as_str() else {
            return Ok(());
        };
        match kind {
            "Sequence" => {
                for step in json["normalizers"].as_array().into_iter().flatten() {
                    self.add(step)?;
                }
            }
            "BertNormalizer" => {
                self.replace_if(&json["clean_text"], &INVISIBLE, "");
                self.replace_if(&json["handle_chinese_chars"], &IDEOGRAPH, " $0 ");
                let lowercase = json["lowercase"] == true;
                self.push(Bert::new(BertOptions {
                    lowercase,
                    strip_accents: json["strip_accents"].as_bool().unwrap_or(lowercase),
                }));
            }
            "Lowercase" => self.push(Bert::new(BertOptions {
                lowercase: true,
                strip_accents: false,
            })),
            "NFC" => self.push(Unicode::Nfc),
            "NFD" => self.push(Unicode::Nfd),
            "NFKC" => self.push(Unicode::Nfkc),
            "NFKD" => self.push(Unicode::Nfkd),
            "StripAccents" => self.0.push(Step::Replace(pattern(r"\p{M}"), "")),
            "Strip" => {
                self.replace_if(&json["strip_left"], &pattern(r"^\s+"), "");
                self.replace_if(&json["strip_right"], &pattern(r"\s+$"), "");
            }
            "Replace" => self.push(replacement(json).ok_or("its normalizer Replace is invalid")?),
            "Precompiled" => {
                let map = json["precompiled_charsmap"]
                    .as_str()
                    .and_then(CharacterMap::parse);
                self.0.push(Step::CharacterMap(
                    map.ok_or("its precompiled_charsmap is invalid")?,
                ));
            }
            other => return Err(format!("it has the normalizer {other:.40}")),
        }
        Ok(())
    }

    fn push(&mut self, step: impl normalizers::Normalizer + Send + Sync + 'static) {
        self.0.push(Step::Library(Box::new(step)));
    }

    fn replace_if(&mut self, flag: &Value, pattern: &Regex, content: &'static str) {
        if *flag == true {
            self.0.push(Step::Replace(pattern.clone(), content));
        }
    }

    pub(super) fn apply(&self, text: &str) -> Option<String> {
        let mut text = text.to_owned();
        for step in &self.0 {
            text = match step {
                Step::Library(step) => step.normalize(&text).ok()?.0,
                Step::Replace(pattern, content) => pattern.replace_all(&text, *content).into(),
                Step::CharacterMap(map) => map.apply(&text),
            };
        }
        Some(text)
    }
}

fn replacement(json: &Value) -> Option<Replace> {
    let literal = json["pattern"]["String"].as_str().map(regex::escape);
    let pattern = literal.as_deref().or(json["pattern"]["Regex"].as_str())?;
    Replace::new(pattern, json["content"].as_str()?.into()).ok()
}

/// SentencePiece's normalization rules: a double-array trie in the format of Darts-clone, whose
/// values are offsets of NUL-terminated replacements.
struct CharacterMap {
    trie: Vec<u32>,
    replacements: String,
}

impl CharacterMap {
    const IS_VALUE: u32 = 1 << 31;
    const HAS_VALUE: u32 = 1 << 8;
    const HAS_LONG_OFFSET: u32 = 1 << 9;

    fn parse(encoded: &str) -> Option<Self> {
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(encoded)
            .ok()?;
        let (length, rest) = bytes.split_first_chunk()?;
        let (trie, replacements) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(Self {
            trie: trie
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(u32::from_le_bytes)
                .collect(),
            replacements: String::from_utf8(replacements.into()).ok()?,
        })
    }

    fn apply(&self, text: &str) -> String {
        let mut result = String::with_capacity(text.len());
        for grapheme in text.graphemes(true) {
            match self
                .find(grapheme)
                .filter(|_| grapheme.len() <= MAX_GRAPHEME_BYTES)
            {
                Some(replacement) => result.push_str(replacement),
                None => {
                    let characters = grapheme.matches(|_| true);
                    result.extend(characters.map(|it| self.find(it).unwrap_or(it)));
                }
            }
        }
        result
    }

    /// The replacement of the shortest prefix of `text` that has one.
    fn find(&self, text: &str) -> Option<&str> {
        let offset = |unit: u32| match unit & Self::HAS_LONG_OFFSET {
            0 => (unit >> 10) as usize,
            _ => ((unit >> 10) as usize) << 8,
        };
        let mut children = offset(*self.trie.first()?);
        for byte in text.bytes().take_while(|byte| *byte != 0) {
            let node = children ^ usize::from(byte);
            let unit = *self.trie.get(node)?;
            if unit & (Self::IS_VALUE | 0xff) != u32::from(byte) {
                return None;
            }
            children = node ^ offset(unit);
            if unit & Self::HAS_VALUE != 0 {
                let start = self.trie.get(children)? & !Self::IS_VALUE;
                return self.replacements.get(start as usize..)?.split('\0').next();
            }
        }
        None
    }
}
