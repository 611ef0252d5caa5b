//! The tokenizer for SQLite's SQL: enough to split a query into statements, to recognise commands
//! and to rewrite names.
//!
//! A quote inside a string or name is doubled, and a backslash is an ordinary character. Blanks and
//! comments yield no token. An unterminated string, name or comment extends to the end of the text.

/// The rules for `#`, `@`, `:` and `$`, on which clients and SQLite disagree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    /// `#` begins a comment, `@@name` is a variable, and `::` is a cast.
    Client,
    /// `#`, `@` and `:` begin parameters.
    Sqlite,
}

/// The kind of a [`Token`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An unquoted identifier or a keyword.
    Word,
    /// Digits, and any letters directly after the digits.
    Number,
    /// `'…'`.
    String,
    /// `"…"`, a name or (legacy) a string.
    DoubleQuoted,
    /// `` `…` `` or `[…]`.
    Name,
    /// `@@name`, with a scope such as `@@global.name`.
    SystemVariable,
    /// `?`, `?1`, `$1`, `:name`, `@name`.
    Parameter,
    /// Any other single character.
    Sign,
}

/// A token and its position in the statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token<'a> {
    /// The token's kind.
    pub kind: Kind,
    /// The text as written, including any quotes.
    pub text: &'a str,
    /// The byte offset in the statement.
    pub start: usize,
}

impl Token<'_> {
    /// Whether the token is the keyword `word`, in any letter case.
    pub fn is(&self, word: &str) -> bool {
        self.kind == Kind::Word && self.text.eq_ignore_ascii_case(word)
    }

    /// Whether the token is the character `sign`.
    pub fn is_sign(&self, sign: char) -> bool {
        self.kind == Kind::Sign && self.text.starts_with(sign)
    }

    /// The byte offset after the token.
    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }

    /// The text without its quotes.
    pub fn unquoted(&self) -> String {
        let inner = |quote: char| {
            let body = self
                .text
                .get(1..self.text.len().saturating_sub(1))
                .unwrap_or("");
            body.replace(&format!("{quote}{quote}"), &quote.to_string())
        };
        match self.kind {
            Kind::String => inner('\''),
            Kind::DoubleQuoted => inner('"'),
            Kind::Name if self.text.starts_with('`') => inner('`'),
            Kind::Name => self
                .text
                .get(1..self.text.len().saturating_sub(1))
                .unwrap_or("")
                .into(),
            _ => self.text.into(),
        }
    }

    /// Whether the token can be an identifier.
    pub fn is_name(&self) -> bool {
        matches!(self.kind, Kind::Word | Kind::DoubleQuoted | Kind::Name)
    }
}

/// Tokenizes `sql` as a MySQL or PostgreSQL client means the text, with `#` comments, `@@variables`
/// and `::` casts.
pub fn tokens(sql: &str) -> Vec<Token<'_>> {
    each_token(sql).collect()
}

/// Like [`tokens`], but takes no memory, however long the text is.
pub fn each_token(sql: &str) -> impl Iterator<Item = Token<'_>> {
    scan(sql, Syntax::Client)
}

/// Tokenizes `sql` as SQLite will read the text. SQLite has no `#` comments, so a check that must
/// see every word that SQLite executes uses this function.
pub fn sqlite_tokens(sql: &str) -> Vec<Token<'_>> {
    scan(sql, Syntax::Sqlite).collect()
}

fn scan(sql: &str, syntax: Syntax) -> impl Iterator<Item = Token<'_>> {
    let first = next_token(sql, 0, syntax);
    std::iter::successors(first, move |token| next_token(sql, token.end(), syntax))
}

/// The first token from the offset `at` on.
fn next_token(sql: &str, mut at: usize, syntax: Syntax) -> Option<Token<'_>> {
    let bytes = sql.as_bytes();
    while at < bytes.len() {
        let start = at;
        let kind = match bytes[at] {
            byte if byte.is_ascii_whitespace() => {
                at += 1;
                continue;
            }
            b'-' if bytes.get(at + 1) == Some(&b'-') => {
                at = find(bytes, at, b"\n");
                continue;
            }
            b'0'..=b'9' | b'?' | b':' | b'@' | b'#' if syntax == Syntax::Sqlite => {
                at = run(bytes, at + 1);
                while bytes.get(at) == Some(&b'.') {
                    at = run(bytes, at + 1);
                }
                if bytes[start].is_ascii_digit() {
                    Kind::Number
                } else {
                    Kind::Parameter
                }
            }
            b'$' if syntax == Syntax::Sqlite => {
                at = run(bytes, at + 1);
                Kind::Word
            }
            b'#' => {
                at = find(bytes, at, b"\n");
                continue;
            }
            b'/' if bytes.get(at + 1) == Some(&b'*') => {
                at = find(bytes, at + 2, b"*/");
                continue;
            }
            b'\'' => quoted(bytes, &mut at, b'\'', Kind::String),
            b'"' => quoted(bytes, &mut at, b'"', Kind::DoubleQuoted),
            b'`' => quoted(bytes, &mut at, b'`', Kind::Name),
            b'[' => {
                at = find(bytes, at, b"]");
                Kind::Name
            }
            b'@' if bytes.get(at + 1) == Some(&b'@') => {
                at = variable_end(bytes, at + 2);
                Kind::SystemVariable
            }
            b'?' | b'@' | b'$' => {
                at = run(bytes, at + 1);
                Kind::Parameter
            }
            b':' if bytes.get(at + 1).is_some_and(|next| is_word(*next))
                && !(at > 0 && bytes[at - 1] == b':') =>
            {
                at = run(bytes, at + 1);
                Kind::Parameter
            }
            byte if byte.is_ascii_digit() => {
                at = run(bytes, at + 1);
                Kind::Number
            }
            byte if is_word(byte) => {
                at = run(bytes, at + 1);
                Kind::Word
            }
            _ => {
                at += 1;
                Kind::Sign
            }
        };
        return Some(Token {
            kind,
            text: &sql[start..at],
            start,
        });
    }
    None
}

/// Splits a client's query at the semicolons outside quotes and comments. Empty statements are left
/// out.
pub fn statements(sql: &str) -> Vec<&str> {
    each_statement(sql).collect()
}

/// Like [`statements`], but takes no memory, however long the query is.
pub fn each_statement(sql: &str) -> impl Iterator<Item = &str> {
    let mut tokens = each_token(sql);
    let mut start = 0;
    std::iter::from_fn(move || {
        let mut is_used = false;
        for token in tokens.by_ref() {
            if !token.is_sign(';') {
                is_used = true;
                continue;
            }
            let piece = &sql[start..token.start];
            start = token.end();
            if is_used {
                return Some(piece.trim());
            }
        }
        is_used.then(|| sql[start..].trim())
    })
}

/// Removes the `#` comments of a client's text, which SQLite would take for parameters. Other
/// comments stay, because they may be hints.
pub fn without_hash_comments(sql: &str) -> String {
    let mut kept = String::with_capacity(sql.len());
    let mut at = 0;
    let places = tokens(sql)
        .into_iter()
        .map(|token| (token.start, token.end()));
    for (start, end) in places.chain([(sql.len(), sql.len())]) {
        // Only blanks and comments lie between two tokens.
        while at < start {
            let next = match &sql.as_bytes()[at..] {
                [b'#', ..] | [b'-', b'-', ..] => find(sql.as_bytes(), at, b"\n"),
                [b'/', b'*', ..] => find(sql.as_bytes(), at + 2, b"*/"),
                _ => at + 1,
            };
            let piece = &sql[at..next];
            kept.push_str(if piece.starts_with('#') { "\n" } else { piece });
            at = next;
        }
        kept.push_str(&sql[start..end]);
        at = end;
    }
    kept
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

fn run(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() && (is_word(bytes[at]) || bytes[at] == b'$') {
        at += 1;
    }
    at
}

/// The end of a name such as `@@mysql-max_connections`. A dash or dot before a letter belongs to
/// the name.
fn variable_end(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() {
        let joins = matches!(bytes[at], b'-' | b'.')
            && bytes.get(at + 1).is_some_and(u8::is_ascii_alphabetic);
        if !is_word(bytes[at]) && !joins {
            break;
        }
        at += 1;
    }
    at
}

/// The offset after the next `needle`, or the end of `bytes`.
fn find(bytes: &[u8], from: usize, needle: &[u8]) -> usize {
    let rest = bytes.get(from..).unwrap_or_default();
    rest.windows(needle.len())
        .position(|window| window == needle)
        .map_or(bytes.len(), |found| from + found + needle.len())
}

fn quoted(bytes: &[u8], at: &mut usize, quote: u8, kind: Kind) -> Kind {
    *at += 1;
    while *at < bytes.len() {
        if bytes[*at] == quote {
            if bytes.get(*at + 1) == Some(&quote) {
                *at += 1;
            } else {
                *at += 1;
                break;
            }
        }
        *at += 1;
    }
    *at = (*at).min(bytes.len());
    kind
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_split_outside_quotes_and_comments() {
        for (sql, expected) in [
            ("SELECT 1", vec!["SELECT 1"]),
            ("SELECT 1; SELECT ';' ;", vec!["SELECT 1", "SELECT ';'"]),
            (
                "/* ; */ SELECT `a;b`, \"x;\" -- ;\n; ;LOAD",
                vec!["/* ; */ SELECT `a;b`, \"x;\" -- ;", "LOAD"],
            ),
            ("SELECT 'it''s; fine'; x", vec!["SELECT 'it''s; fine'", "x"]),
            (" ; -- nothing\n", vec![]),
            ("SELECT 'open ; end", vec!["SELECT 'open ; end"]),
        ] {
            assert_eq!(statements(sql), expected, "{sql}");
        }
    }

    #[test]
    fn tokens_carry_kind_and_text() {
        let found: Vec<(Kind, &str)> =
            tokens("SELECT @@global.read_only, @@mysql-wait_timeout,$1::int FROM \"t\"")
                .iter()
                .map(|token| (token.kind, token.text))
                .collect();
        assert_eq!(found[1], (Kind::SystemVariable, "@@global.read_only"));
        assert_eq!(found[3], (Kind::SystemVariable, "@@mysql-wait_timeout"));
        assert_eq!(found[5], (Kind::Parameter, "$1"));
        assert_eq!(found.last(), Some(&(Kind::DoubleQuoted, "\"t\"")));
    }

    #[test]
    fn sqlite_tokens_cover_everything_but_blanks_and_comments() {
        for (sql, expected) in [
            ("", &[][..]),
            ("a", &["a"]),
            ("'", &["'"]),
            ("''", &["''"]),
            ("'''", &["'''"]),
            ("[x", &["[x"]),
            ("\"ä\"\"b\"", &["\"ä\"\"b\""]),
            ("/* x", &[]),
            ("/*/", &[]),
            ("-- y", &[]),
            ("x'0", &["x", "'0"]),
            ("ä.ö", &["ä", ".", "ö"]),
            ("1e5.x", &["1e5.x"]),
            ("\u{0}\u{7f}€", &["\u{0}", "\u{7f}", "€"]),
            ("#a USING", &["#a", "USING"]),
        ] {
            let found: Vec<_> = sqlite_tokens(sql).iter().map(|token| token.text).collect();
            assert_eq!(found, expected, "{sql:?}");
        }
    }

    #[test]
    fn any_text_is_lexed_without_gaps_in_order() {
        bolero::check!().with_type::<String>().for_each(|sql| {
            for found in [tokens(sql), sqlite_tokens(sql)] {
                let mut end = 0;
                for token in found {
                    assert!(token.start >= end && !token.text.is_empty());
                    end = token.end();
                    let _ = token.unquoted();
                }
            }
            let _ = statements(sql);
        });
    }

    #[test]
    fn only_comments_that_begin_with_a_hash_are_removed() {
        let script = "# it's; one\nSELECT '#' /* # */ -- #\n, 2 # two\n;# end";
        let expected = "\nSELECT '#' /* # */ -- #\n, 2 \n;\n";
        assert_eq!(without_hash_comments(script), expected);
    }
}
