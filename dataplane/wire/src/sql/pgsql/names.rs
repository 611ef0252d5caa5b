//! The names in a body of SQL or PL/pgSQL, with those in the strings that it executes.

use super::lexer::Lexer;
use crate::sql::Names;
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;

/// The names in a routine's body.
pub(super) fn of_body(body: &[u8]) -> Names {
    let mut lexer = Lexer::new(body, false);
    let mut names = Names::default();
    let mut strings = Vec::new();
    let mut executes = false;
    loop {
        match lexer.next() {
            Token::End => break,
            Token::String(text) => strings.push(text),
            token => {
                executes |= matches!(token, Token::Word(Keyword::Execute, _));
                names.add_pgsql_token(token);
            }
        }
    }
    for text in strings.into_iter().filter(|_| executes) {
        names.add_pgsql_string(text);
        if takes_a_name(text) {
            names.open();
        }
    }
    names
}

/// Adds the names in the string of a DO block.
pub(super) fn add_block(body: &[u8], names: &mut Names) {
    names.add_pgsql_string(body);
    // The string still has its escapes, which may spell a name.
    if body.contains(&b'\\') || takes_a_name(body) {
        names.open();
    }
}

/// Whether `format()` would put a name into this text: `%I`, `%1$I`.
fn takes_a_name(text: &[u8]) -> bool {
    text.split(|byte| *byte == b'%').skip(1).any(|part| {
        let is_option = |byte: &&u8| byte.is_ascii_digit() || b"$-*".contains(byte);
        part.iter().find(|byte| !is_option(byte)) == Some(&b'I')
    })
}
