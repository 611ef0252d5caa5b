//! SentencePiece's Unigram model: cuts each word into its most probable pieces. Pure.

use std::collections::HashMap;

use rten_text::TokenId;
use serde_json::Value;

/// An unknown character scores this much below the rarest piece, as in SentencePiece.
const UNKNOWN_PENALTY: f64 = 10.0;
/// The longest piece. The time for a word grows with it.
const MAX_PIECE_BYTES: usize = 256;

pub(super) struct Unigram {
    pieces: HashMap<Box<str>, Piece>,
    longest: usize,
    unknown: Piece,
    metaspace: Metaspace,
}

#[derive(Clone, Copy)]
struct Piece {
    id: TokenId,
    /// The logarithm of the piece's probability.
    score: f64,
}

/// The last piece of the best segmentation that ends at some byte.
#[derive(Clone, Copy)]
struct Ending {
    start: usize,
    id: TokenId,
    total: f64,
}

/// The pre-tokenizer, which writes a marker for each blank.
struct Metaspace {
    marker: String,
    splits_at_whitespace: bool,
    splits_at_marker: bool,
    prepend: Prepend,
}

/// The parts of a text that begin with a marker even without a blank.
#[derive(Clone, Copy)]
enum Prepend {
    Always,
    First,
    Never,
}

impl Metaspace {
    fn parse(json: &Value) -> Option<Self> {
        let sequence = json["pretokenizers"].as_array().map(Vec::as_slice);
        let (splits_at_whitespace, json) = match sequence {
            None => (false, json),
            Some([only]) => (false, only),
            Some([first, second]) if first["type"] == "WhitespaceSplit" => (true, second),
            Some(_) => return None,
        };
        let marker = json["replacement"]
            .as_str()
            .filter(|_| json["type"] == "Metaspace")?;
        Some(Self {
            marker: marker.parse::<char>().ok()?.into(),
            splits_at_whitespace,
            splits_at_marker: json["split"] != false,
            prepend: match json["prepend_scheme"].as_str() {
                Some("first") => Prepend::First,
                Some("never") => Prepend::Never,
                _ if json["add_prefix_space"] == false => Prepend::Never,
                _ => Prepend::Always,
            },
        })
    }

    fn words(&self, text: &str, is_first: bool) -> Vec<String> {
        let mut words = Vec::new();
        let parts =
            text.split(|character: char| self.splits_at_whitespace && character.is_whitespace());
        for (at, part) in parts.enumerate().filter(|(_, part)| !part.is_empty()) {
            let mut part = part.replace(' ', &self.marker);
            let needs_marker = match self.prepend {
                Prepend::Always => true,
                Prepend::First => is_first && at == 0,
                Prepend::Never => false,
            };
            if needs_marker && !part.starts_with(&self.marker) {
                part.insert_str(0, &self.marker);
            }
            let markers = part.match_indices(&self.marker).map(|(at, _)| at);
            let mut start = 0;
            for end in markers
                .filter(|at| self.splits_at_marker && *at > 0)
                .chain([part.len()])
            {
                words.push(part[start..end].into());
                start = end;
            }
        }
        words
    }
}

impl Unigram {
    pub(super) fn parse(mut model: Value, pre_tokenizer: &Value) -> Result<Self, String> {
        if model["byte_fallback"] == true {
            return Err("it has byte_fallback".into());
        }
        let vocabulary: Vec<(Box<str>, f64)> =
            serde_json::from_value(model["vocab"].take()).map_err(|error| error.to_string())?;
        let longest = vocabulary
            .iter()
            .map(|(text, _)| text.len())
            .max()
            .unwrap_or(0);
        if longest > MAX_PIECE_BYTES {
            return Err(format!("it has a token above {MAX_PIECE_BYTES} bytes"));
        }
        let least = vocabulary
            .iter()
            .map(|(_, score)| *score)
            .fold(f64::MAX, f64::min);
        let unknown = model["unk_id"]
            .as_u64()
            .filter(|id| *id < vocabulary.len() as u64);
        let numbered = vocabulary.into_iter().zip(0..);
        Ok(Self {
            unknown: Piece {
                id: unknown.ok_or("it lacks a valid unk_id")? as TokenId,
                score: least - UNKNOWN_PENALTY,
            },
            metaspace: Metaspace::parse(pre_tokenizer)
                .ok_or("its pre_tokenizer is not Metaspace")?,
            pieces: numbered
                .map(|((text, score), id)| (text, Piece { id, score }))
                .collect(),
            longest,
        })
    }

    /// `is_first` is false for a text that follows an added token.
    pub(super) fn encode(&self, text: &str, is_first: bool) -> Vec<TokenId> {
        let words = self.metaspace.words(text, is_first);
        words.iter().flat_map(|word| self.segment(word)).collect()
    }

    /// Viterbi's algorithm.
    fn segment(&self, word: &str) -> Vec<TokenId> {
        let mut best: Vec<Option<Ending>> = vec![None; word.len() + 1];
        for (start, first) in word.char_indices() {
            let before = best[start].map_or(0.0, |ending| ending.total);
            let shortest = first.len_utf8();
            for length in shortest..=self.longest.max(shortest).min(word.len() - start) {
                let end = start + length;
                let known = word.get(start..end).and_then(|text| self.pieces.get(text));
                let Some(piece) = known.or((length == shortest).then_some(&self.unknown)) else {
                    continue;
                };
                let id = piece.id;
                let total = before + piece.score;
                if best[end].is_none_or(|other| total > other.total) {
                    best[end] = Some(Ending { start, id, total });
                }
            }
        }
        let path = std::iter::successors(best[word.len()], |ending| best[ending.start]);
        let mut ids: Vec<_> = path.map(|ending| ending.id).collect();
        ids.reverse();
        // A run of unknown characters is one token.
        ids.dedup_by(|a, b| a == b && *a == self.unknown.id);
        ids
    }
}
