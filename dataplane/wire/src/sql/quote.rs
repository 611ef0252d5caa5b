//! Quotes names and strings for MySQL and PostgreSQL.
//!
//! A quoted name means the same in every session. A backslash in a string does not, so the caller
//! picks the form by what it knows about the session:
//!
//! | Session | Function |
//! |---|---|
//! | MySQL with `NO_BACKSLASH_ESCAPES` | [`string`] |
//! | MySQL without `NO_BACKSLASH_ESCAPES` | [`mysql_string`] |
//! | MySQL with any `sql_mode` | [`mysql_hex_string`] |
//! | PostgreSQL with `standard_conforming_strings=on` | [`string`] |
//! | PostgreSQL with any settings | [`pgsql_string`] |

use data_encoding::HEXUPPER;

use super::Dialect;

/// Quotes a name for `dialect`.
pub fn identifier(dialect: Dialect, name: &str) -> String {
    match dialect {
        Dialect::Mysql => mysql_identifier(name),
        Dialect::Pgsql => pgsql_identifier(name),
    }
}

/// Puts a name in backticks, which mean the same in every `sql_mode`.
pub fn mysql_identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Puts a name in double quotes.
pub fn pgsql_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a string as standard SQL does, where a backslash is an ordinary character. The admin
/// interface also reads this form.
pub fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Quotes a string for a MySQL session in which a backslash starts an escape.
pub fn mysql_string(text: &str) -> String {
    string(&text.replace('\\', r"\\"))
}

/// Writes a string in hexadecimal digits, so that no `sql_mode` or character set changes its meaning.
pub fn mysql_hex_string(text: &str) -> String {
    format!("_utf8mb4 X'{}'", HEXUPPER.encode(text.as_bytes()))
}

/// Quotes a string as `E'…'`, which does not depend on `standard_conforming_strings`.
pub fn pgsql_string(text: &str) -> String {
    format!("E{}", mysql_string(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_ends_its_quotes() {
        assert_eq!(identifier(Dialect::Mysql, "a`\"\\"), "`a``\"\\`");
        assert_eq!(identifier(Dialect::Pgsql, "a`\"\\"), "\"a`\"\"\\\"");
        assert_eq!(string(r"a'\"), r"'a''\'");
        assert_eq!(mysql_string(r"a'\"), r"'a''\\'");
        assert_eq!(pgsql_string(r"a'\"), r"E'a''\\'");
        assert_eq!(mysql_hex_string(r"é'\"), "_utf8mb4 X'C3A9275C'");
    }
}
