//! The texts that a PL/pgSQL body may compose for EXECUTE, as far as its literals show them.

use super::code::{closing, quotes_all_arguments};
use super::lexer::Lexer;
use super::plain;
use crate::sql::code::{Cursor, Word};
use crate::sql::keyword::is_among;
use crate::sql::token::Token;

/// Stands in a text for an operand that is not a literal. The lexer reads it as a parameter.
const OPERAND: &[u8] = b" $0 ";
/// Stands in a text for a quoted name or value.
const QUOTED_NAME: &str = "__qsql_name";
/// The first words of a text that is a query, a write or DDL.
const VERBS: &str = "alter analyze comment create delete drop grant insert lock merge refresh \
    reindex rename replace revoke select table truncate update with";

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

/// The text of the EXECUTE at `here`, if that is an INSERT of plain words whose only computed part is
/// the quoted name of its table. That is the usual trigger for audits or partitions.
pub(super) fn insert(here: Cursor<'_>) -> Option<Vec<u8>> {
    if here.word(0) != "execute" {
        return None;
    }
    let text = join_quoted(here.after(1))?;
    let mut lexer = Lexer::new(&text, false);
    let words = Word::all(&text, || lexer.next_with_span());
    let start = Cursor::all(&words).next()?;
    let is_computed = |here: Cursor<'_>| {
        here.is(0, b'%') || here.name(0).is_some_and(|name| name.contains(QUOTED_NAME))
    };
    // A placeholder of `format()` has two tokens: `%` and `I`.
    let is_in_name = |here: &Cursor<'_>| {
        here.is(0, b'.') || here.is(-1, b'.') || here.is(-1, b'%') || here.at == 2
    };
    let mut name = start.after(2).rest().take_while(is_in_name);
    let mut rest = start.after(2).skip(is_in_name).rest();
    let is_plain = [start.word(0), start.word(1)] == ["insert", "into"]
        && !lexer.has_escaped_names()
        && name.any(is_computed)
        && !rest.any(|here| is_computed(here) || here.string(0).is_some_and(has_placeholder))
        && !Cursor::all(&words).any(|here| here.word(0) == "execute" || plain::begins_state(here));
    is_plain.then(|| text.clone())
}

fn has_placeholder(text: &[u8]) -> bool {
    text.contains(&b'%')
        || text
            .windows(QUOTED_NAME.len())
            .any(|it| it == QUOTED_NAME.as_bytes())
}

/// Whether the expression at `first` yields a query, a write or DDL, and quotes all computed parts.
pub(super) fn is_quoted_statement(first: Cursor<'_>) -> bool {
    let literal = first.string(if first.word(0) == "format" { 2 } else { 0 });
    let text = literal.unwrap_or_default().trim_ascii_start();
    let verb = text.split(u8::is_ascii_whitespace).next();
    verb.is_some_and(|verb| is_among(verb, VERBS)) && join_quoted(first).is_some()
}

/// Joins the expression at `operand`, with [`QUOTED_NAME`] for each call of a function that quotes.
/// `None` unless it has only literals, quoted names and quoted values: any other part may be an
/// expression that takes a lock or changes a setting.
fn join_quoted(mut operand: Cursor<'_>) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    loop {
        let is_call = operand.is(1, b'(');
        let last = match operand.word(0) {
            "quote_ident" | "quote_literal" | "quote_nullable" if is_call => {
                text.extend_from_slice(QUOTED_NAME.as_bytes());
                closing(operand.after(1))?
            }
            "format" if is_call && operand.is(3, b',') => {
                let inside = operand.string(2).filter(|it| quotes_all_arguments(it))?;
                unquote(operand.after(2).text()[0], inside, &mut text);
                closing(operand.after(1))?
            }
            _ => {
                let inside = operand.string(0)?;
                unquote(operand.text()[0], inside, &mut text);
                operand
            }
        };
        if !(last.is(1, b'|') && last.is(2, b'|')) {
            let is_whole = last.is(1, b';') || matches!(last.word(1), "using" | "into" | "loop");
            return is_whole.then_some(text);
        }
        operand = last.after(3);
    }
}

/// Whether `text` may read a table that it names, or that follows it.
pub(super) fn reads_table(text: &[u8]) -> bool {
    let mut lexer = Lexer::new(text, false);
    let words = Word::all(text, || lexer.next_with_span());
    Cursor::all(&words).any(|here| match here.word(0) {
        "from" => here.word(-1) != "delete",
        "table" => !matches!(
            here.word(-1),
            "alter" | "create" | "drop" | "lock" | "truncate"
        ),
        word => matches!(word, "copy" | "join" | "using"),
    })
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
