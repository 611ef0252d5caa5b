//! Finds the client's files that a text names in `LOAD DATA LOCAL INFILE 'name'` or `LOAD XML`.

use super::Lexer;
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use crate::sql::{Encoding, ScanOptions};

/// The names of the files, as a server will ask for them.
#[must_use]
pub fn local_files(sql: &[u8], options: &ScanOptions, encoding: Encoding) -> Vec<Vec<u8>> {
    let plain = encoding.plain(sql);
    let mut lexer = Lexer::new(&plain, options.backslash_escapes, options.ansi_quotes);
    let mut names = Vec::new();
    let mut before = [Token::End; 2];
    loop {
        let token = lexer.next();
        match (before, token) {
            (_, Token::End) => return names,
            (
                [
                    Token::Word(Keyword::Local, _),
                    Token::Word(Keyword::Infile, _),
                ],
                Token::String(inner),
            ) => {
                let quote = lexer.span().start;
                let written = &sql[quote + 1..][..inner.len()];
                names.push(unescape(written, inner, sql[quote], options));
            }
            _ => {}
        }
        before = [before[1], token];
    }
}

/// The value of a string. In `plain`, no part of a wider character looks like a backslash.
pub(super) fn unescape(written: &[u8], plain: &[u8], quote: u8, options: &ScanOptions) -> Vec<u8> {
    let mut value = Vec::with_capacity(written.len());
    let mut bytes = written.iter().zip(plain);
    while let Some((&byte, &seen)) = bytes.next() {
        let escapes = seen == quote || seen == b'\\' && options.backslash_escapes;
        let escaped = if escapes { bytes.next() } else { None };
        match escaped.map(|(escaped, _)| *escaped) {
            None => value.push(byte),
            Some(b'0') => value.push(0),
            Some(b'b') => value.push(8),
            Some(b'n') => value.push(b'\n'),
            Some(b'r') => value.push(b'\r'),
            Some(b't') => value.push(b'\t'),
            Some(b'Z') => value.push(26),
            Some(wildcard @ (b'%' | b'_')) => value.extend([byte, wildcard]),
            Some(other) => value.push(other),
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(sql: &[u8]) -> Vec<Vec<u8>> {
        local_files(sql, &ScanOptions::MYSQL, Encoding::Plain)
    }

    #[test]
    fn names_are_read_as_a_server_reads_them() {
        let cases: [(&str, &[&str]); 6] = [
            (
                "load data local/**/infile\"a\"\"b\" into table t",
                &["a\"b"],
            ),
            (r"LOAD XML LOCAL INFILE 'C:\\t\t\_\x'", &["C:\\t\t\\_x"]),
            (
                "LOAD DATA LOCAL INFILE 'a'; LOAD DATA LOCAL INFILE 'b'",
                &["a", "b"],
            ),
            ("LOAD DATA INFILE 'a' INTO TABLE t", &[]),
            ("SELECT \"LOCAL INFILE 'a'\" -- LOCAL INFILE 'b'", &[]),
            ("LOAD DATA LOCAL INFILE '", &[""]),
        ];
        for (sql, expected) in cases {
            let expected: Vec<_> = expected.iter().map(|name| name.as_bytes()).collect();
            assert_eq!(files(sql.as_bytes()), expected, "{sql}");
        }
        let without_escapes = ScanOptions {
            backslash_escapes: false,
            ..ScanOptions::MYSQL
        };
        let sql = b"LOAD DATA LOCAL INFILE '\x95\\t'";
        for (options, encoding) in [
            (without_escapes, Encoding::Plain),
            (ScanOptions::MYSQL, Encoding::Sjis),
        ] {
            assert_eq!(local_files(sql, &options, encoding), [b"\x95\\t"]);
        }
    }

    #[test]
    fn any_name_is_found_again() {
        bolero::check!().with_type::<Vec<u8>>().for_each(|name| {
            let mut sql = b"LOAD DATA LOCAL INFILE '".to_vec();
            let _ = files(&[&sql[..], name].concat());
            for byte in name {
                sql.extend(b"'\\".contains(byte).then_some(b'\\'));
                sql.push(*byte);
            }
            sql.push(b'\'');
            assert_eq!(files(&sql), [&name[..]]);
        });
    }
}
