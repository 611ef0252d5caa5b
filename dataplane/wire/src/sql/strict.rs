//! A digest that a firewall can rely on.
//!
//! The ordinary digest covers only the start of a long text, takes the code in `DO '…'` for a
//! value, and for MySQL replaces numbers in quoted names and drops the marks of executable
//! comments. So two texts that do different things can have one digest. Such texts get another
//! hash here. So do MySQL texts with unusual names or comments, because whitelists hold those
//! hashes. All others keep their digest.

use super::bytes::{self, DIGIT, HIGH, SPACE, WORD};
use super::token::Token;
use super::{Dialect, Effects, ScanOptions, StatementFacts, mysql, pgsql, spooky_hash64};

/// The part of a text that distinguishes it from texts that do something else.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    DigestText,
    /// The tokens as the server reads them, without the values.
    Tokens,
    /// Every byte.
    Text,
}

/// A hash that `sql` shares only with texts that differ from it in values, blanks and comments.
/// `facts` are the scan of `sql` under `options`.
#[must_use]
pub fn strict_digest(
    sql: &[u8],
    dialect: Dialect,
    options: &ScanOptions,
    facts: &StatementFacts,
) -> u64 {
    let identity = match dialect {
        _ if facts.is_uncertain || facts.effects.contains(Effects::AMBIGUOUS) => Identity::Text,
        Dialect::Mysql => mysql_identity(sql, options, facts),
        Dialect::Pgsql => pgsql_identity(sql, options),
    };
    match identity {
        Identity::DigestText if !facts.is_cut => spooky_hash64(&facts.digest_text),
        Identity::DigestText | Identity::Tokens => spooky_hash64(&tokens(sql, dialect, options)),
        Identity::Text => spooky_hash64(sql),
    }
}

fn mysql_identity(sql: &[u8], options: &ScanOptions, facts: &StatementFacts) -> Identity {
    let mut lexer = mysql::lexer::Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut end = 0;
    let mut is_plain = true;
    loop {
        let token = lexer.next();
        let span = lexer.span();
        is_plain &= is_plain_gap(sql, end, span.start);
        end = span.end;
        is_plain &= match token {
            Token::End => break,
            Token::Word(..) | Token::Number(_) | Token::String(_) => true,
            Token::Symbol(_) if span.len() == 1 => true,
            _ => is_plain_name(&sql[span]),
        };
    }
    let has_code = Effects::PREPARE_TEXT | Effects::EXECUTE_TEXT;
    if lexer.is_ambiguous() || lexer.sets_variables() || facts.effects.intersects(has_code) {
        Identity::Text
    } else if is_plain {
        Identity::DigestText
    } else {
        Identity::Tokens
    }
}

/// Whether only usual blanks and comments stand between two of MySQL's tokens.
fn is_plain_gap(sql: &[u8], mut at: usize, end: usize) -> bool {
    let sql = &sql[..end];
    loop {
        at = bytes::skip(sql, at, SPACE);
        let is_line_comment = match sql[at..] {
            [] => return true,
            [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => return false,
            [b'/', b'*', ..] => false,
            [b'#', ..] => true,
            [b'-', b'-', next, ..] if bytes::is(next, SPACE) && !sql[..at].ends_with(b"-") => true,
            _ => return false,
        };
        if !is_line_comment {
            at = bytes::comment_end(sql, at + 2).0;
            continue;
        }
        let line_end = bytes::find(sql, at, b'\n');
        if sql[at..line_end].trim_ascii_end().contains(&b'\r') {
            return false;
        }
        at = line_end;
    }
}

/// Whether `name` has nothing that looks like a value or a comment.
fn is_plain_name(name: &[u8]) -> bool {
    let is_value = |pair: &[u8]| !bytes::is(pair[0], WORD) && bytes::is(pair[1], DIGIT);
    name.iter()
        .all(|byte| bytes::is(*byte, WORD | HIGH) || b"`@. -".contains(byte))
        && !name.windows(2).any(|pair| pair == b"--" || is_value(pair))
}

/// PostgreSQL's digest reads as the server does, but some statements have code in a string.
fn pgsql_identity(sql: &[u8], options: &ScanOptions) -> Identity {
    let mut lexer = pgsql::lexer::Lexer::new(sql, options.backslash_escapes);
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut first_word = None;
    loop {
        match lexer.next() {
            Token::End => return Identity::DigestText,
            Token::Symbol(b';') => first_word = None,
            Token::Word(_, word) => {
                let verb = *first_word.get_or_insert(word);
                let defines = is(verb, "create") && (is(word, "function") || is(word, "procedure"));
                if defines || is(verb, "do") || is(verb, "copy") && is(word, "program") {
                    return Identity::Text;
                }
            }
            _ => {}
        }
    }
}

/// The tokens, each preceded by its length. A value counts as an empty token.
fn tokens(sql: &[u8], dialect: Dialect, options: &ScanOptions) -> Vec<u8> {
    let mut out = Vec::new();
    let mut put = |text: &[u8]| {
        out.extend_from_slice(&(text.len() as u32).to_le_bytes());
        out.extend_from_slice(text);
    };
    let backslash = options.backslash_escapes;
    let mut mysql = mysql::lexer::Lexer::new(sql, backslash, options.ansi_quotes);
    let mut pgsql = pgsql::lexer::Lexer::new(sql, backslash);
    loop {
        let (token, span) = match dialect {
            Dialect::Mysql => (mysql.next(), mysql.span()),
            Dialect::Pgsql => pgsql.next_with_span(),
        };
        match token {
            Token::End => return out,
            Token::Number(name) if dialect == Dialect::Mysql && !mysql::lexer::is_value(name) => {
                put(name)
            }
            Token::String(_) | Token::Number(_) => put(b""),
            _ => put(&sql[span]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::{scan_mysql, scan_pgsql};

    const ANSI: ScanOptions = ScanOptions {
        ansi_quotes: true,
        backslash_escapes: false,
        ..ScanOptions::MYSQL
    };
    const MYSQL: (Dialect, ScanOptions) = (Dialect::Mysql, ScanOptions::MYSQL);
    const PGSQL: (Dialect, ScanOptions) = (Dialect::Pgsql, ScanOptions::PGSQL);

    /// The ordinary digest and the strict one.
    fn digests((dialect, options): (Dialect, ScanOptions), sql: &str) -> (u64, u64) {
        let mut facts = StatementFacts::new();
        match dialect {
            Dialect::Mysql => scan_mysql(sql.as_bytes(), &options, &mut facts),
            Dialect::Pgsql => scan_pgsql(sql.as_bytes(), &options, &mut facts),
        }
        let strict = strict_digest(sql.as_bytes(), dialect, &options, &facts);
        (facts.digest, strict)
    }

    #[test]
    fn ordinary_texts_keep_their_digest() {
        let list = format!("SELECT a FROM t WHERE b IN ({}1)", "1, ".repeat(50_000));
        for (how, sql) in [
            (
                MYSQL,
                "SELECT `a`, @b, @@c FROM `my-db`.t1 WHERE d = 'it\\'s' AND e = \"x\"",
            ),
            (
                MYSQL,
                "/* app */ SELECT /*+ NO_ICP(t) */ a -- why\r\n FROM t # end",
            ),
            (MYSQL, "BEGIN; UPDATE t SET a = a - 1; COMMIT"),
            (MYSQL, &list),
            ((Dialect::Mysql, ANSI), "SELECT 'C:\\', 'a'"),
            (
                PGSQL,
                "INSERT INTO \"t'\" VALUES ($1, $$a$$) ON CONFLICT DO NOTHING -- end",
            ),
            (
                PGSQL,
                "BEGIN; INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING; COMMIT",
            ),
            (PGSQL, "SELECT program, function FROM t WHERE a = 1"),
            (PGSQL, &list),
        ] {
            let (digest, strict) = digests(how, sql);
            assert_eq!(strict, digest, "{sql:.100}");
        }
    }

    #[test]
    fn texts_that_do_different_things_are_told_apart() {
        let long = |columns: usize, end: &str| format!("SELECT {}b{end}", "a, ".repeat(columns));
        let listed = long(2000, "");
        let other = long(2000, "; DELETE FROM t");
        let cut = long(40_000, "");
        let other_cut = long(40_000, "; DELETE FROM t");
        let ansi = (Dialect::Mysql, ANSI);
        let filtered = "SELECT a FROM t WHERE b = 1";
        for (how, listed, other) in [
            (MYSQL, &*listed, &*other),
            (PGSQL, &listed, &other),
            (MYSQL, &cut, &other_cut),
            (PGSQL, &cut, &other_cut),
            (
                MYSQL,
                "SELECT a FROM t LIMIT x",
                "SELECT a FROM t /*!99999 LIMIT x*/",
            ),
            (
                MYSQL,
                filtered,
                "SELECT /*+ SET_VAR(sql_mode='') */ a FROM t WHERE b = 1",
            ),
            (MYSQL, "SELECT a FROM `1`", "SELECT a FROM `2`"),
            (
                MYSQL,
                "PREPARE s FROM 'SELECT 1'",
                "PREPARE s FROM 'DELETE FROM t'",
            ),
            (
                MYSQL,
                "EXECUTE IMMEDIATE 'DO 1'",
                "EXECUTE IMMEDIATE 'DELETE FROM t'",
            ),
            (ansi, "SELECT a FROM \"1\"", "SELECT a FROM \"2\""),
            (
                MYSQL,
                "DO 1 /*!99999 '*/'",
                "DO 1 /*!99999 '*/; DELETE FROM t; -- '",
            ),
            (PGSQL, "DO 'BEGIN END'", "DO 'BEGIN DELETE FROM t; END'"),
            (
                PGSQL,
                "SELECT 1; DO 'BEGIN END'",
                "SELECT 1; DO 'BEGIN DELETE FROM t; END'",
            ),
            (PGSQL, "COPY t TO PROGRAM 'a'", "COPY t TO PROGRAM 'b'"),
        ] {
            let one = digests(how, listed);
            let two = digests(how, other);
            assert_eq!(one.0, two.0, "one digest: {other:.100}");
            assert!(two.1 != one.1 && two.1 != one.0, "{other:.100}");
        }
    }

    #[test]
    fn quotes_and_comments_hide_no_code_from_the_firewall() {
        let ansi = (Dialect::Mysql, ANSI);
        for (mode, allowed, other) in [
            (
                MYSQL,
                "SELECT a FROM t WHERE b = 1",
                "SELECT a FROM t -- \rWHERE b = 1",
            ),
            (
                MYSQL,
                "SELECT `1` FROM t",
                "SELECT `'` FROM u UNION SELECT `'` FROM t",
            ),
            (ansi, "SELECT 'a'", "SELECT 'a\\'; DELETE FROM t; -- '"),
            (ansi, "SELECT a FROM \"t\"", "SELECT a FROM \"u\""),
        ] {
            assert_ne!(digests(mode, allowed).1, digests(mode, other).1, "{other}");
        }
    }

    #[test]
    fn a_name_that_begins_with_a_digit_counts_where_the_tokens_do() {
        assert_ne!(
            digests(MYSQL, "SELECT `it's` FROM 2fa").1,
            digests(MYSQL, "SELECT `it's` FROM 3d").1
        );
    }

    #[test]
    fn values_do_not_count_where_the_tokens_do() {
        let ansi = (Dialect::Mysql, ANSI);
        assert_eq!(
            digests(ansi, "SELECT \"a\" FROM t WHERE b = 1 AND c = 'x\\'").1,
            digests(ansi, "SELECT \"a\"  FROM t WHERE b = 22 AND c = 'y'").1
        );
    }
}
