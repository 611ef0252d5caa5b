//! Finds calls of `set_config` anywhere in a statement, with any arguments.

use super::lexer::Lexer;
use super::session::{SessionChange, SettingValue, plain_string};
use crate::sql::token::Token;

/// The most calls in one statement.
const MAX_CALLS: usize = 64;

/// The known arguments of a call; `None` stands for an expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigCall {
    pub(super) name: Option<SettingValue>,
    pub(super) is_local: Option<SettingValue>,
}

impl ConfigCall {
    /// The call's change, given the `values` of its Bind.
    pub(super) fn change(&self, values: &[Option<&[u8]>]) -> SessionChange {
        let text = |argument: &Option<SettingValue>| argument.as_ref()?.with(values);
        let name = text(&self.name).map(|name| name.to_ascii_lowercase());
        // The last spelling is the binary format of `true`.
        let is_true = |text: String| {
            ["t", "true", "on", "yes", "y", "1", "\u{1}"].contains(&&*text.to_ascii_lowercase())
        };
        if text(&self.is_local).is_some_and(is_true) {
            SessionChange::Local(name.unwrap_or_default())
        } else {
            name.map_or(SessionChange::Unfollowed, SessionChange::unread)
        }
    }

    /// The change, or the call itself if that depends on a Bind.
    pub(super) fn into_change(self) -> SessionChange {
        if [&self.name, &self.is_local]
            .iter()
            .any(|argument| matches!(argument, Some(SettingValue::Bound(_))))
        {
            SessionChange::Call(Box::new(self))
        } else {
            self.change(&[])
        }
    }
}

/// The changes of a query or write that runs now. `None` for any other statement, which may store
/// the call for later.
pub(super) fn read(sql: &[u8], backslash_escapes: bool) -> Option<Vec<SessionChange>> {
    let mut lexer = Lexer::new(sql, backslash_escapes);
    let next = || Some((lexer.next(), lexer.position())).filter(|(token, _)| *token != Token::End);
    let tokens: Vec<_> = std::iter::from_fn(next).collect();
    let is = |at: usize, word: &str| matches!(tokens.get(at), Some((Token::Word(_, text) | Token::Quoted(text), _)) if text.eq_ignore_ascii_case(word.as_bytes()));
    ["select", "with", "values", "insert", "update", "delete"]
        .iter()
        .find(|verb| is(0, verb))?;
    let mut changes = Vec::new();
    for at in 0..tokens.len() {
        if is(at, "pg_settings") || changes.len() > MAX_CALLS {
            return None;
        }
        if is(at, "set_config") {
            let [name, _, is_local] = arguments(&tokens[at + 1..])?[..] else {
                return None;
            };
            let [name, is_local] =
                [name, is_local].map(|tokens| constant(sql, tokens, backslash_escapes));
            changes.push(ConfigCall { name, is_local }.into_change());
        }
    }
    Some(changes)
}

/// Tokens, each with the position of its end.
type Tokens<'t, 'a> = &'t [(Token<'a>, usize)];

/// The arguments of the call whose parenthesis comes first.
fn arguments<'t, 'a>(tokens: Tokens<'t, 'a>) -> Option<Vec<Tokens<'t, 'a>>> {
    let mut all = Vec::new();
    let mut start = 1;
    let mut depth = 0;
    for (at, (token, _)) in tokens.iter().enumerate() {
        match token {
            Token::Symbol(b'(' | b'[') => depth += 1,
            _ if depth == 0 => return None,
            Token::Symbol(b',' | b')') if depth == 1 => {
                all.push(&tokens[start..at]);
                start = at + 1;
                if *token == Token::Symbol(b')') {
                    return Some(all);
                }
            }
            Token::Symbol(b')' | b']') => depth -= 1,
            _ => {}
        }
    }
    None
}

/// A constant or a parameter, with or without a cast that keeps its value.
fn constant(sql: &[u8], tokens: Tokens<'_, '_>, backslash_escapes: bool) -> Option<SettingValue> {
    let keeps = |name: &[u8]| {
        ["text", "varchar", "bool", "boolean"]
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    let (token, end) = match *tokens {
        [only] => only,
        [
            first,
            (Token::Symbol(b':'), _),
            (Token::Symbol(b':'), _),
            (Token::Word(_, name), _),
        ] if keeps(name) => first,
        _ => return None,
    };
    match token {
        Token::String(inner) => plain_string(sql, inner, backslash_escapes).map(SettingValue::Text),
        Token::Word(_, word) if word.eq_ignore_ascii_case(b"true") => {
            Some(SettingValue::Text("true".into()))
        }
        Token::Symbol(b'$') => SettingValue::parameter_before(sql, end),
        _ => None,
    }
}
