//! The statement that MariaDB's `SET STATEMENT … FOR` runs.

use super::lexer::Lexer;
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;

/// The rest of a digest text after `SET STATEMENT … FOR`; `None` for any other statement.
#[must_use]
pub fn inner_statement(digest_text: &[u8]) -> Option<&[u8]> {
    // Rules ask this of every new digest. A comment comes first only with `keep_comment`.
    let start = digest_text.get(..3)?;
    if !start.eq_ignore_ascii_case(b"set") && !start.starts_with(b"/*") {
        return None;
    }
    let mut lexer = Lexer::new(digest_text, false, false);
    let mut inner = None;
    let mut token = lexer.next();
    while matches!(token, Token::Word(Keyword::Set, _))
        && matches!(lexer.next(), Token::Word(Keyword::Statement, _))
    {
        skip_assignments(&mut lexer)?;
        token = lexer.next();
        inner = Some(&digest_text[lexer.span().start..]);
    }
    inner
}

/// Reads up to the FOR that ends the assignments; `None` if the statement has none.
fn skip_assignments(lexer: &mut Lexer<'_>) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        match lexer.next() {
            Token::End | Token::Symbol(b';') => return None,
            Token::Symbol(b'(') => depth += 1,
            Token::Symbol(b')') => depth = depth.checked_sub(1)?,
            Token::Word(Keyword::For, _) if depth == 0 => return Some(()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statement_begins_after_the_last_assignment() {
        for (text, inner) in [
            (
                "SET STATEMENT a=? FOR SELECT ? FOR UPDATE",
                Some("SELECT ? FOR UPDATE"),
            ),
            (
                "set statement a=substr(? from ? for ?),b=? for (select ?)",
                Some("(select ?)"),
            ),
            (
                "/* a */ SET STATEMENT a=? FOR SET STATEMENT b=? FOR DO ?",
                Some("DO ?"),
            ),
            ("SET STATEMENT a=? FOR SET b=?", Some("SET b=?")),
            ("SET statement = ?; SELECT ? FOR UPDATE", None),
            ("SET PASSWORD FOR a = ?", None),
            ("SELECT ? FOR UPDATE", None),
        ] {
            assert_eq!(
                inner_statement(text.as_bytes()),
                inner.map(str::as_bytes),
                "{text}"
            );
        }
    }
}
