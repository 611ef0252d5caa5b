//! Full-text search in scripts that do not separate words by blanks. Pure.
//!
//! FTS5 takes a whole sentence of such a script for one word. So each character is indexed together
//! with its successor, and a word is searched as the phrase of its pairs. Only queries are split by
//! a dictionary, so a newer dictionary fits every stored index. Text in other scripts is not
//! changed.

use std::borrow::Cow;
use std::collections::HashSet;

use icu_segmenter::WordSegmenter;

use crate::words::MAX_TERMS;

/// The longest beginning of a Korean word that is searched, in syllables.
const MAX_STEM_CHARS: usize = 8;
/// The first character of a plane for private use.
const PRIVATE_PLANE: u32 = 0xF_0000;

/// Whether the character belongs to a script without blanks. Stored indexes depend on these ranges,
/// so they must never change.
fn is_unspaced(character: char) -> bool {
    is_hangul(character)
        || matches!(character,
            // Thai and Lao, Myanmar, Khmer
            '\u{E01}'..='\u{EDF}' | '\u{1000}'..='\u{109F}' | '\u{1780}'..='\u{17D3}'
            // Kana
            | '\u{3041}'..='\u{309F}' | '\u{30A1}'..='\u{30FA}' | '\u{30FC}'..='\u{30FF}'
            | '\u{31F0}'..='\u{31FF}' | '\u{FF66}'..='\u{FF9F}'
            // Han
            | '\u{3005}'..='\u{3007}' | '\u{3400}'..='\u{4DBF}' | '\u{4E00}'..='\u{9FFF}'
            | '\u{F900}'..='\u{FAFF}' | '\u{20000}'..='\u{3FFFD}')
}

fn is_hangul(character: char) -> bool {
    matches!(character, '\u{1100}'..='\u{11FF}' | '\u{3131}'..='\u{318E}' | '\u{AC00}'..='\u{D7A3}')
}

/// Whether [`indexed`] changes `text`.
pub(super) fn applies_to(text: &str) -> bool {
    !text.is_ascii() && text.contains(is_unspaced)
}

/// Splits `text` wherever `class` changes.
fn runs(mut text: &str, class: fn(char) -> bool) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first = class(text.chars().next()?);
        let run;
        (run, text) = text.split_at(
            text.find(|character| class(character) != first)
                .unwrap_or(text.len()),
        );
        Some(run)
    })
}

/// Maps a character to the private-use plane if needed: FTS5 splits at vowel and tone marks, but
/// takes private-use characters as letters.
fn letter(character: char) -> char {
    match character {
        ..='\u{17D3}' | '\u{3099}'..='\u{309C}' => {
            char::from_u32(PRIVATE_PLANE + u32::from(character)).unwrap_or(character)
        }
        _ => character,
    }
}

/// The pairs of neighbouring characters, each preceded by a blank.
fn pairs(run: &str) -> impl Iterator<Item = char> {
    let letters = || run.chars().map(letter);
    letters()
        .zip(letters().skip(1))
        .flat_map(|(first, second)| [' ', first, second])
}

/// The text that FTS5 indexes. The last character of a run is also a token by itself, so that every
/// character begins a token.
pub(super) fn indexed(text: &str) -> Cow<'_, str> {
    if !applies_to(text) {
        return text.into();
    }
    let mut tokens = String::new();
    for run in runs(text, is_unspaced) {
        match run.chars().next_back().filter(|last| is_unspaced(*last)) {
            Some(last) => tokens.extend(pairs(run).chain([' ', letter(last), ' '])),
            None => tokens.push_str(run),
        }
    }
    tokens.into()
}

/// The first [`MAX_TERMS`] distinct words of an FTS5 query that has only quoted terms.
fn words(query: &str) -> Vec<&str> {
    let terms = query.split('"').skip(1).step_by(2);
    let all = terms.flat_map(|term| runs(term, is_unspaced));
    let mut words = Vec::new();
    for run in all.flat_map(|run| runs(run, is_hangul)) {
        if run.starts_with(is_hangul) {
            // Korean has blanks, but joins particles and endings to its words.
            let ends = run.char_indices().take(MAX_STEM_CHARS + 1).skip(2);
            words.extend(ends.map(|(end, _)| &run[..end]));
        } else if applies_to(run) {
            words.extend(dictionary_words(run));
        }
        words.extend(run.contains(char::is_alphanumeric).then_some(run));
    }
    let mut seen = HashSet::new();
    words.retain(|word| seen.insert(*word));
    words.truncate(MAX_TERMS);
    words
}

/// Splits `run` by the dictionary. A single character is mostly a particle, or part of a word that
/// the dictionary lacks. Alone it would match almost any text, so it is searched with each of its
/// neighbours.
fn dictionary_words(run: &str) -> Vec<&str> {
    let segmenter = WordSegmenter::new_dictionary(Default::default());
    let breaks: Vec<usize> = segmenter.segment_str(run).collect();
    let mut words = Vec::new();
    for (&start, &end) in breaks.iter().zip(breaks.iter().skip(1)) {
        if run[start..end].chars().count() > 1 {
            words.push(&run[start..end]);
            continue;
        }
        let before = run[..start].chars().next_back();
        let after = run[end..].chars().next();
        words.extend(before.map(|character| &run[start - character.len_utf8()..end]));
        words.extend(after.map(|character| &run[start..end + character.len_utf8()]));
    }
    words
}

/// Rewrites an FTS5 query of quoted terms that are joined by OR.
pub(super) fn query(query: &str) -> Cow<'_, str> {
    if !applies_to(query) {
        return query.into();
    }
    let phrase = |word: &str| match word.chars().count() {
        _ if !applies_to(word) => format!("\"{word}\""),
        1 => format!("\"{}\"*", word.chars().map(letter).collect::<String>()),
        _ => format!("\"{}\"", pairs(word).collect::<String>()),
    };
    let phrases: Vec<_> = words(query).into_iter().map(phrase).collect();
    if phrases.is_empty() {
        query.into()
    } else {
        phrases.join(" OR ").into()
    }
}

/// The longest word of `query` that `text` has, in brackets, with `context` characters on each
/// side.
pub(super) fn snippet(query: &str, text: &str, context: usize) -> Option<String> {
    let folded = text.to_ascii_lowercase();
    let find = |word: &str| Some((word.len(), folded.find(&word.to_ascii_lowercase())?));
    let (length, start) = words(query).into_iter().filter_map(find).max()?;
    let (before, rest) = text.split_at(start);
    let (word, after) = rest.split_at(length);
    let before = match before.char_indices().nth_back(context) {
        Some((at, character)) => format!("…{}", &before[at + character.len_utf8()..]),
        None => before.into(),
    };
    Some(match after.char_indices().nth(context) {
        Some((at, _)) => format!("{before}[{word}]{}…", &after[..at]),
        None => format!("{before}[{word}]{after}"),
    })
}

#[cfg(test)]
mod tests {
    use crate::batch::Batch;
    use crate::store::Ranked;
    use crate::store::tests::{Scratch, document};
    use crate::words::{any_of, terms};

    const TEXTS: [&str; 9] = [
        "MySQL数据库连接失败，请检查网络设置",
        "東京の天気は晴れです。ニュースの猫",
        "データベースのバックアップ",
        "데이터베이스 서버가 연결에 실패했습니다",
        "인터페이스 백업을 완료했습니다",
        "การเชื่อมต่อฐานข้อมูลล้มเหลว",
        "วันนี้อากาศดี ไปกินข้าวที่ร้าน",
        "ข่าวด่วนจากโรงงาน",
        "The disks are full",
    ];

    fn apply(scratch: &Scratch, has_bigrams: bool, texts: &[&str]) {
        let mut batch = Batch::default();
        batch.layout.has_bigrams = has_bigrams;
        for (key, text) in texts.iter().enumerate() {
            batch.documents.push(document(&key.to_string(), "", text));
        }
        scratch.apply(&batch);
    }

    fn search(scratch: &Scratch, text: &str) -> Vec<Ranked> {
        scratch.read(|store| store.match_words(&any_of(&terms(text)).unwrap(), 10, None))
    }

    #[test]
    fn words_are_found_without_blanks() {
        let scratch = Scratch::new(0);
        apply(&scratch, false, &TEXTS);
        assert_eq!(search(&scratch, "网络"), []);
        apply(&scratch, true, &[]);
        #[rustfmt::skip]
        let cases = [
            ("网络", "0"), ("数据库", "0"), ("为什么数据库连接失败？", "0"), ("mysql", "0"), ("败请", ""),
            ("天気", "1"), ("猫", "1"), ("晴", "1"), ("大阪の天気", "1"), ("データベース", "2"),
            ("서버", "3"), ("서버를", "3"), ("데이터베이스", "3"), ("완료했습니다", "4"),
            ("ฐานข้อมูล", "5"), ("ทำไมฐานข้อมูลช้า", "5"), ("อากาศ", "6"), ("ดี", "6"), ("ข้าว", "6"),
            ("ข่าว", "7"), ("磁盘disk", "8"), ("。", ""),
        ];
        for (text, expected) in cases {
            let keys = search(&scratch, text).into_iter().map(|hit| hit.key);
            assert_eq!(keys.collect::<String>(), expected, "{text}");
        }
        let hit = search(&scratch, "网络").remove(0);
        let snippet = scratch.read(|store| store.snippet("\"网络\"", hit.id, 3));
        assert_eq!(snippet.unwrap(), "…请检查[网络]设置");
        // A replaced text leaves nothing behind that would change a score.
        apply(&scratch, true, &TEXTS[..4]);
        assert_eq!(search(&scratch, "网络")[0].cost, hit.cost);
    }

    #[test]
    fn a_query_without_blanks_is_capped() {
        let text: String = ('\u{4E00}'..).take(2700).collect();
        assert_eq!(super::words(&format!("\"{text}\"")).len(), super::MAX_TERMS);
    }

    #[test]
    fn other_scripts_keep_their_scores() {
        let scratch = Scratch::new(0);
        apply(
            &scratch,
            false,
            &["disks are full", "Größe: α-disk", "x", "y", "z"],
        );
        let before = search(&scratch, "full disk größe");
        apply(&scratch, true, &[]);
        assert_eq!(search(&scratch, "full disk größe"), before);
    }
}
