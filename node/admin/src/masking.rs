//! Masks secrets in statements and errors, before history or logs see the text.

use quorumsql_sql::lexer::{Kind, tokens};
use quorumsql_store::sqlite_message::SqliteMessage;
use quorumsql_store::tables::Schema;

use crate::error::{sql_error, sqlite_message};

/// Parts of names that suggest a secret in the statement. The names of tables with secret columns count too.
const SUSPECT: [&str; 6] = [
    "password",
    "credentials",
    "_endpoint_auth",
    "_users",
    "secret",
    "global_variables",
];
/// The most characters of a statement that history keeps.
const MASKED_CHARS: usize = 4096;

/// Whether the text names anything that holds secrets.
pub(crate) fn is_suspect(sql: &str) -> bool {
    let lower = sql.to_ascii_lowercase();
    let tables = Schema::newest()
        .tables
        .iter()
        .filter(|table| !table.secrets.is_empty())
        .map(|table| table.name);
    tables.chain(SUSPECT).any(|word| lower.contains(word))
}

/// The form of a valid statement that history stores. A statement that names anything secret loses all literals and
/// comments, because any could hold the secret.
pub(crate) fn masked(sql: &str) -> String {
    let start = first_chars(sql, MASKED_CHARS);
    if !is_suspect(sql) {
        return start.to_owned();
    }
    let mut out = String::new();
    let mut end = None;
    for token in tokens(start) {
        if end
            .replace(token.end())
            .is_some_and(|end| end < token.start)
        {
            out.push(' ');
        }
        out.push_str(
            if matches!(token.kind, Kind::String | Kind::DoubleQuoted | Kind::Number) {
                "'***'"
            } else {
                token.text
            },
        );
    }
    out
}

/// The first words of a statement, up to where values can begin. Safe for an invalid statement, in which a secret may
/// lack its quotes.
pub(crate) fn outline(sql: &str) -> String {
    let found = tokens(first_chars(sql, 256));
    let mut out = String::new();
    for token in &found {
        let joins = token.is_sign('-') || token.is_sign('.');
        if is_suspect(&out)
            || !(joins || matches!(token.kind, Kind::Word | Kind::Number | Kind::Name))
        {
            return out + " ...";
        }
        if !(joins || out.is_empty() || out.ends_with(['-', '.'])) {
            out.push(' ');
        }
        out.push_str(token.text);
    }
    out
}

/// Masks the value that SQLite's error quotes, if the statement names anything secret.
pub(crate) fn masked_error(sql: &str, mut message: String) -> String {
    if !is_suspect(sql) {
        return message;
    }
    let mut in_values = false;
    let mut is_assigned = false;
    for token in tokens(sql) {
        // A password may lack its quotes.
        let is_bare_value =
            (in_values || is_assigned) && token.text.chars().any(char::is_alphanumeric);
        if is_bare_value || token.text.starts_with(['\'', '"']) {
            message = message.replace(&format!("\"{}\"", token.text), "\"***\"");
            if sqlite_message(&message) == SqliteMessage::NoSuchColumn(&token.unquoted()) {
                message = sql_error("no such column: ***").message;
            }
        }
        (in_values, is_assigned) = (in_values || token.is("VALUES"), token.is_sign('='));
    }
    message
}

fn first_chars(text: &str, count: usize) -> &str {
    text.char_indices()
        .nth(count)
        .map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_ends_before_the_values() {
        for (sql, expected) in [
            ("/* x */ KILL  QUERY 7", "KILL QUERY 7"),
            (
                "INSERT INTO disk.mysql_user VALUES (bob, hunter2)",
                "INSERT INTO disk.mysql_user VALUES ...",
            ),
            (
                "SET mysql-monitor_password TO hunter2",
                "SET mysql-monitor_password ...",
            ),
        ] {
            assert_eq!(outline(sql), expected);
        }
    }

    #[test]
    fn literals_of_suspect_statements_are_masked() {
        for (sql, expected) in [
            (
                "INSERT INTO mysql_users (username, password) VALUES ('bob', \"pa'ss\")",
                "INSERT INTO mysql_users (username, password) VALUES ('***', '***')",
            ),
            (
                "UPDATE global_variables SET variable_value='x' WHERE variable_name='mysql-monitor_password'",
                "UPDATE global_variables SET variable_value='***' WHERE variable_name='***'",
            ),
            (
                "UPDATE mysql_users /* was abc */ SET password=123456",
                "UPDATE mysql_users SET password='***'",
            ),
            (
                "UPDATE global_variables SET variable_value='x' WHERE rowid=7",
                "UPDATE global_variables SET variable_value='***' WHERE rowid='***'",
            ),
            (
                "DELETE FROM mysql_servers WHERE hostname='db1'",
                "DELETE FROM mysql_servers WHERE hostname='db1'",
            ),
        ] {
            assert_eq!(masked(sql), expected);
        }
    }
}
