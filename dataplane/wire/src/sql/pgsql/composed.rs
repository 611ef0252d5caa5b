//! The texts that a PL/pgSQL body may compose for EXECUTE, as far as its literals show them.

use crate::sql::code::{Cursor, Word};
use crate::sql::token::Token;

/// Stands in a text for an operand that is not a literal. The lexer reads it as a parameter.
const OPERAND: &[u8] = b" $0 ";

/// Joins the literals that `||` connects, and returns each result. The messages of RAISE are
/// left out.
pub(super) fn texts(words: &[Word<'_>]) -> Vec<Vec<u8>> {
    let mut texts = Vec::new();
    let mut text = Vec::new();
    // The unfinished texts outside the open parentheses.
    let mut outer = Vec::new();
    let mut is_message = false;
    for here in Cursor::all(words) {
        match here.token(0) {
            Token::Symbol(b'(') => outer.push(std::mem::take(&mut text)),
            Token::Symbol(b')') => {
                texts.push(std::mem::replace(
                    &mut text,
                    outer.pop().unwrap_or_default(),
                ));
            }
            Token::Symbol(b';') => {
                texts.push(std::mem::take(&mut text));
                is_message = false;
            }
            Token::String(inside) if !is_message => {
                if !(here.is(-1, b'|') && here.is(-2, b'|')) {
                    texts.push(std::mem::take(&mut text));
                } else if text.is_empty() && here.string(-3).is_none() {
                    text.extend_from_slice(OPERAND);
                }
                unquote(here.text()[0], inside, &mut text);
                let is_continued = here.is(1, b'|') && here.is(2, b'|');
                if is_continued && here.string(3).is_none() {
                    text.extend_from_slice(OPERAND);
                }
            }
            _ => is_message |= here.word(0) == "raise" && here.begins_statement(),
        }
    }
    texts.push(text);
    texts.append(&mut outer);
    texts.retain(|text| !text.is_empty());
    texts
}

/// Appends the value of a literal whose token begins with `first`. Numeric escapes are not decoded.
pub(super) fn unquote(first: u8, inside: &[u8], out: &mut Vec<u8>) {
    if first == b'$' {
        return out.extend_from_slice(inside);
    }
    let mut bytes = inside.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            // A doubled quote, or the gap between two parts of one literal.
            b'\'' => {
                let is_doubled = bytes.position(|byte| byte == b'\'') == Some(0);
                out.extend(is_doubled.then_some(b'\''));
            }
            b'\\' if first.eq_ignore_ascii_case(&b'e') => {
                out.extend(bytes.next().map(|byte| match byte {
                    b'n' | b'r' => b'\n',
                    b't' | b'f' => b' ',
                    other => other,
                }));
            }
            _ => out.push(byte),
        }
    }
}

/// Whether `text` begins an UPDATE or ALTER whose SET clause must come from another text.
pub(super) fn lacks_set_clause(text: &[u8]) -> bool {
    let mut words = text.trim_ascii_start().split(u8::is_ascii_whitespace);
    let is = |word: &[u8], wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
    let has_verb = (words.next()).is_some_and(|verb| is(verb, "update") || is(verb, "alter"));
    // A lone 'UPDATE' is a value, such as that of TG_OP.
    has_verb && words.clone().next().is_some() && !words.any(|word| is(word, "set"))
}
