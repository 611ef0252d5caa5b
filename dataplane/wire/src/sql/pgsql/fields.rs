//! Finds the names that select a field of a value. `(x).f` calls `f(x)` if `x` has no such field,
//! whatever the type of `x` (manual, "Using Composite Types in Queries"). So does `x.f` if
//! `x` is a function in FROM that returns a single value, or a parameter of an SQL function.

use std::collections::HashSet;

use super::code::closing;
use crate::sql::code::Cursor;
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;

/// The functions without parentheses.
const BARE_FUNCTIONS: [&str; 12] = [
    "current_catalog",
    "current_date",
    "current_role",
    "current_schema",
    "current_time",
    "current_timestamp",
    "current_user",
    "localtime",
    "localtimestamp",
    "session_user",
    "system_user",
    "user",
];

/// The names that the server gives to a result whose function or type has another name in the text
/// (`FigureColname` in `parse_target.c`).
const IMPLICIT_NAMES: [&str; 17] = [
    "bool",
    "bpchar",
    "btrim",
    "float4",
    "float8",
    "int2",
    "int4",
    "int8",
    "ltrim",
    "numeric",
    "pg_collation_for",
    "rtrim",
    "timestamptz",
    "timetz",
    "timezone",
    "varbit",
    "varchar",
];

/// The part of a field selection that the last token was.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Selection {
    #[default]
    Outside,
    /// A closing parenthesis or bracket, or a parameter.
    Value,
    Dot,
    /// The name of a field, or of a function.
    Field,
}

impl Selection {
    #[inline]
    pub(super) fn after(self, token: Token<'_>) -> Self {
        match (self, token) {
            (_, Token::Symbol(b')' | b']' | b'$')) => Self::Value,
            (Self::Value | Self::Field, Token::Symbol(b'.')) => Self::Dot,
            (Self::Dot, Token::Word(..) | Token::Quoted(_)) => Self::Field,
            _ => Self::Outside,
        }
    }
}

/// Tells from a statement's tokens whether it may have a function in FROM. Few statements do, and only
/// those need [`FunctionAliases`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum FromList {
    #[default]
    Before,
    /// An item of the list may begin at the next token.
    AtItem,
    /// The last token may be the name of an item.
    AtName,
    Elsewhere,
    HasFunction,
}

impl FromList {
    #[inline]
    pub(super) fn after(self, token: Token<'_>) -> Self {
        let is = |word: &[u8], wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
        match (self, token) {
            (Self::HasFunction, _) => self,
            (_, Token::Word(Keyword::From, _)) => Self::AtItem,
            (_, Token::Word(_, word)) if is(word, "using") => Self::AtItem,
            (Self::Before, _) => self,
            (_, Token::Word(_, word)) if is(word, "join") || is(word, "lateral") => Self::AtItem,
            (_, Token::Word(Keyword::Select | Keyword::Values, _)) => Self::Elsewhere,
            (Self::AtItem, Token::Word(_, word)) if is_bare_function(word) => Self::HasFunction,
            (Self::AtItem, Token::Word(..) | Token::Quoted(_)) => Self::AtName,
            (Self::AtName, Token::Symbol(b'(')) => Self::HasFunction,
            // `COLLATION FOR (…)`.
            (Self::AtName, Token::Word(Keyword::For, _)) => self,
            (Self::AtItem, Token::Symbol(b'('))
            | (Self::AtName, Token::Symbol(b'.'))
            | (_, Token::Symbol(b',')) => Self::AtItem,
            _ => Self::Elsewhere,
        }
    }
}

fn is_bare_function(word: &[u8]) -> bool {
    (BARE_FUNCTIONS.iter()).any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// The names by which a text may refer to the results of functions in FROM.
#[derive(Default)]
pub(super) struct FunctionAliases<'w> {
    /// Each function's own name, and the name that follows the call.
    names: HashSet<&'w str>,
    /// The columns that an alias lists, each after that alias.
    columns: HashSet<(&'w str, &'w str)>,
}

impl<'w> FunctionAliases<'w> {
    pub(super) fn of(text: impl Iterator<Item = Cursor<'w>>) -> Self {
        let mut aliases = Self::default();
        let mut list = FromList::default();
        for here in text {
            list = list.after(here.token(0));
            if list == FromList::HasFunction {
                list = FromList::Elsewhere;
                let name = if here.is(0, b'(') { -1 } else { 0 };
                aliases.names.extend(here.name(name));
                aliases.names.extend(IMPLICIT_NAMES);
                if matches!(here.word(name), "cast" | "treat") {
                    aliases.add_inside(here);
                }
                aliases.add_after(here);
            } else if here.word(0) == "from" && here.word(-1) == "rows" {
                aliases.add_after(here);
            }
        }
        aliases
    }

    /// Adds the names in the cast that begins at `open`, which is named after its operand or its type.
    fn add_inside(&mut self, open: Cursor<'w>) {
        let end = closing(open).map_or(usize::MAX, |end| end.at);
        let inside = open.nearby().take_while(|next| next.at < end);
        let unqualified = inside.filter(|next| !next.is(1, b'.'));
        self.names
            .extend(unqualified.filter_map(|next| next.name(0)));
    }

    /// Adds the alias after the parentheses that begin at `here` or right after it, or else after `here`.
    fn add_after(&mut self, here: Cursor<'w>) {
        let open = [here, here.after(1)].into_iter().find(|at| at.is(0, b'('));
        let last = open.and_then(closing).unwrap_or(here);
        let alias = last.after(1).skip(|next| next.word(0) == "as");
        let Some(name) = alias.name(0) else {
            return;
        };
        self.names.insert(name);
        if alias.is(1, b'(')
            && let Some(end) = closing(alias.after(1))
        {
            let list = alias.after(2).rest().take_while(|next| next.at < end.at);
            let columns = list.filter_map(|next| next.name(0));
            self.columns.extend(columns.map(|column| (name, column)));
        }
    }

    /// Whether the name at `here` may be a function that is called with such a result.
    pub(super) fn may_be_call(&self, here: Cursor<'w>) -> bool {
        let is_call = |field: (&'w str, &'w str)| {
            !self.columns.contains(&field) && self.names.contains(field.0)
        };
        here.is(-1, b'.') && here.name(-2).zip(here.name(0)).is_some_and(is_call)
    }
}
