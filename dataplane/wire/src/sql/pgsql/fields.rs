//! Finds the names that select a field of a value. `(x).f` calls `f(x)` if `x` has no such field,
//! whatever the type of `x` (manual, "Using Composite Types in Queries").

use crate::sql::token::Token;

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
