//! Removes comments and extra blanks from a statement, and keeps its literals. MCP query rules
//! match the result.

use super::token::Token;
use super::{Dialect, mysql, pgsql};

/// A statement as the server reads it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Folded {
    /// The tokens, with one blank wherever blanks or comments stood, and without a last `;`.
    pub text: String,
    /// One of the tokens is WHERE.
    pub has_where: bool,
}

/// Folds `sql` as a server with default settings reads it.
#[must_use]
pub fn fold(sql: &str, dialect: Dialect) -> Folded {
    let bytes = sql.as_bytes();
    let mut mysql = mysql::lexer::Lexer::new(bytes, true, false);
    let mut pgsql = pgsql::lexer::Lexer::new(bytes, false);
    let mut text = Vec::new();
    let mut end = 0;
    let mut kept = 0;
    let mut has_where = false;
    loop {
        let (token, span) = match dialect {
            Dialect::Mysql => (mysql.next(), mysql.span()),
            Dialect::Pgsql => pgsql.next_with_span(),
        };
        if token == Token::End {
            break;
        }
        if span.start > end && !text.is_empty() {
            text.push(b' ');
        }
        end = span.end;
        text.extend_from_slice(&bytes[span]);
        has_where |= matches!(token, Token::Word(_, word) if word.eq_ignore_ascii_case(b"where"));
        if token != Token::Symbol(b';') {
            kept = text.len();
        }
    }
    Folded {
        text: String::from_utf8_lossy(&text[..kept]).into_owned(),
        has_where,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_blanks_hide_nothing_and_literals_stay() {
        use Dialect::{Mysql, Pgsql};
        for (dialect, sql, text, has_where) in [
            (
                Mysql,
                " SELECT/**/a # b\n\tFROM t ; -- c",
                "SELECT a FROM t",
                false,
            ),
            (
                Mysql,
                "SELECT 'where  -- é\\'' ;;",
                "SELECT 'where  -- é\\''",
                false,
            ),
            (
                Mysql,
                "SELECT /*! salary */ FROM t where 1",
                "SELECT salary FROM t where 1",
                true,
            ),
            (
                Pgsql,
                "SELECT 1 # 2 /* a /* b */ where */+$x$ /* $x$",
                "SELECT 1 # 2 +$x$ /* $x$",
                false,
            ),
            (
                Pgsql,
                "SELECT '\\'--'\r, \"é\" WHERE a<>$1",
                "SELECT '\\' , \"é\" WHERE a<>$1",
                true,
            ),
        ] {
            let text = text.to_owned();
            assert_eq!(fold(sql, dialect), Folded { text, has_where });
        }
    }
}
