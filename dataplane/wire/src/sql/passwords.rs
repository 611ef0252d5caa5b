//! Finds a password that a mistyped statement has in place of a string, as in `PASSWORD "x"`. The
//! server refuses the statement, but its digest text would keep the password as a name.

use memchr::{memchr, memchr_iter};

use super::keyword::is_one_of;

/// The first and the second words of statements about accounts and their logins.
const VERBS: &[&str] = &["alter", "change", "create", "set", "start"];
#[rustfmt::skip]
const NOUNS: &[&str] = &[
    "group", "group_replication", "master", "password", "replica", "replication", "role", "server", "slave",
    "subscription", "user",
];
/// The words of such a statement after which a password comes.
const BEFORE: &[&str] = &[
    "connection",
    "master_password",
    "password",
    "source_password",
];
/// The words after `IDENTIFIED` after which a password comes.
const AFTER_IDENTIFIED: &[&str] = &["as", "by", "replace", "using"];
/// The tokens that can stand between those words and the password: signs, functions, and the
/// prefixes of strings.
const BETWEEN: &[&str] = &[
    "(",
    "=",
    "_binary",
    "e",
    "n",
    "old_password",
    "password",
    "to",
    "x",
];
/// The tokens that a correct statement can have in a password's place.
#[rustfmt::skip]
const CORRECT: &[&str] = &[
    ")", ",", "?", "expire", "for", "history", "limit", "null", "random", "require", "reuse",
];

/// What the tokens of a statement have shown so far.
#[derive(Default)]
struct Statement<'a> {
    /// The number of tokens.
    count: usize,
    previous: &'a [u8],
    is_about_login: bool,
    has_identified: bool,
    /// `SET PASSWORD FOR`, which names a user before its `=`.
    names_user: bool,
    expects_password: bool,
}

/// Where the first password begins in a digest text. If the text `is_about_data`, only comparisons
/// and assignments are searched, which is quick.
pub(super) fn find(text: &[u8], is_about_data: bool) -> Option<usize> {
    let of_column = of_column(text);
    if is_about_data {
        return of_column;
    }
    of_login(&text[..of_column.unwrap_or(text.len())]).or(of_column)
}

/// Finds `password = "x"`, unless `"x"` qualifies a column.
fn of_column(text: &[u8]) -> Option<usize> {
    const COLUMN: &[u8] = b"password";
    let is_password = |quote: &usize| {
        let Some(before) = text[..*quote].trim_ascii_end().strip_suffix(b"=") else {
            return false;
        };
        let before = before.trim_ascii_end();
        let name = &before[before.len().saturating_sub(COLUMN.len())..];
        let after = &text[quote + 1..];
        let is_qualifier =
            || memchr(b'"', after).is_some_and(|end| after[end..].starts_with(b"\"."));
        name.eq_ignore_ascii_case(COLUMN) && !is_qualifier()
    };
    memchr_iter(b'"', text).find(is_password)
}

fn of_login(text: &[u8]) -> Option<usize> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let mut statement = Statement::default();
    let mut at = 0;
    // A `?` within a word has replaced some of its digits.
    let is_part = |byte: &u8| is_word(byte) || *byte == b'?';
    for token in text.chunk_by(|one, next| is_part(one) && is_word(next)) {
        match token {
            b" " => {}
            b";" => statement = Statement::default(),
            _ if statement.is_password(token) => return Some(at),
            _ => {}
        }
        at += token.len();
    }
    None
}

impl<'a> Statement<'a> {
    /// Takes the next token.
    fn is_password(&mut self, token: &'a [u8]) -> bool {
        let previous = std::mem::replace(&mut self.previous, token);
        self.count += 1;
        if self.expects_password {
            self.expects_password = is_one_of(token, BETWEEN);
            self.names_user = is_one_of(token, &["for"]);
            return !self.expects_password && !is_one_of(token, CORRECT);
        }
        self.is_about_login |=
            self.count == 2 && is_one_of(previous, VERBS) && is_one_of(token, NOUNS);
        if is_one_of(previous, &["identified"]) {
            let names_method = is_one_of(token, &["by", "via", "with"]);
            self.has_identified |= names_method;
            // `BY` is missing. The third token is the account's name, which may be any word.
            if self.is_about_login && self.count > 4 && !names_method {
                return true;
            }
        }
        // `RETAIN CURRENT PASSWORD` and the like name no password.
        let is_option = is_one_of(previous, &["current", "old", "random"]);
        self.expects_password = (self.is_about_login && is_one_of(token, BEFORE) && !is_option)
            || (self.has_identified && is_one_of(token, AFTER_IDENTIFIED))
            || (self.names_user && token == b"=");
        false
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, StatementFacts, scan_mysql, scan_pgsql};

    fn scan(is_mysql: bool, sql: &str) -> StatementFacts {
        let mut facts = StatementFacts::new();
        if is_mysql {
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
        } else {
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        }
        facts
    }

    #[test]
    fn a_digest_text_ends_before_a_misquoted_password() {
        for (is_mysql, sql) in [
            (false, r#"ALTER ROLE ann PASSWORD "secret""#),
            (false, "BEGIN; create user ann with password secret login"),
            (false, "CREATE ROLE ann PASSWORD 7secret"),
            (false, r#"CREATE SUBSCRIPTION s CONNECTION "dbname=secret""#),
            (false, r#"UPDATE users SET password = "secret""#),
            (true, "CREATE USER ann IDENTIFIED BY secret"),
            (true, "ALTER USER ann IDENTIFIED secret"),
            (true, "ALTER USER ann IDENTIFIED WITH p BY `secret`"),
            (true, "GRANT ALL ON a.* TO ann IDENTIFIED BY secret"),
            (true, "SET PASSWORD FOR ann = PASSWORD(secret)"),
            (true, "CHANGE MASTER TO MASTER_PASSWORD=secret"),
        ] {
            let facts = scan(is_mysql, sql);
            let text = String::from_utf8_lossy(&facts.digest_text);
            assert!(text.ends_with(" ...") && !text.contains("secret"), "{text}");
            assert!(facts.is_cut, "{sql}");
        }
    }

    #[test]
    fn correct_statements_keep_their_digest_texts() {
        for (is_mysql, sql) in [
            (
                false,
                "CREATE ROLE a CONNECTION LIMIT 5 PASSWORD E'x' LOGIN",
            ),
            (false, "ALTER ROLE a PASSWORD NULL"),
            (false, "CREATE TABLE role (password text, identified bool)"),
            (false, "GRANT SELECT ON password TO a"),
            (false, r#"UPDATE u SET password = "v".password FROM "v""#),
            (
                true,
                "ALTER USER a IDENTIFIED BY 'x' RETAIN CURRENT PASSWORD ACCOUNT LOCK",
            ),
            (
                true,
                "CREATE USER a IDENTIFIED BY RANDOM PASSWORD PASSWORD EXPIRE",
            ),
            (
                true,
                "CREATE USER a IDENTIFIED VIA p USING PASSWORD('x') OR q",
            ),
            (
                true,
                "SET PASSWORD FOR a@localhost = 'x'; SELECT user, password FROM t",
            ),
        ] {
            assert!(!scan(is_mysql, sql).is_cut, "{sql}");
        }
    }
}
