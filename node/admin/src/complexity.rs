//! Refuses statements that would exhaust the memory or overflow SQLite's stack, and so end the process.
//!
//! SQLite limits the depth of each expression as written, but then merges subqueries, whose depths add up. Every level
//! needs a word or an operator, so the count of words and operators bounds the total depth.

use quorumsql_raft::MAX_STATEMENT_BYTES;
use quorumsql_sql::SqlError;
use quorumsql_sql::lexer::{Kind, each_token};
use quorumsql_store::command::Rejection;

use super::error::{handler_error, rejection};

/// The most words and operators of a statement with subqueries. A stack of 2 MiB holds this many levels, and overflows
/// before 9,000.
const MAX_TERMS: usize = 2000;

/// The most tokens of any statement, each of which takes 32 bytes of memory. An INSERT of 16 MiB has fewer.
const MAX_TOKENS: usize = 8_000_000;

/// Refuses a statement that is too long or could be too deep. Must run before the statement is parsed.
pub(super) fn check(sql: &str) -> Result<(), SqlError> {
    if sql.len() > MAX_STATEMENT_BYTES {
        return Err(rejection(Rejection::long_statement(
            sql.len(),
            MAX_STATEMENT_BYTES,
        )));
    }
    if sql.len() > MAX_TOKENS && each_token(sql).nth(MAX_TOKENS).is_some() {
        return Err(handler_error(format!(
            "a statement can have at most {MAX_TOKENS} words, values and signs"
        )));
    }
    check_depth(sql)
}

fn check_depth(sql: &str) -> Result<(), SqlError> {
    if sql.len() <= MAX_TERMS {
        return Ok(());
    }
    let code = without_literals(sql);
    let code = code.as_deref().unwrap_or(sql);
    let words = || {
        code.split(|c: char| !c.is_ascii_alphabetic() && c != '_')
            .filter(|word| !word.is_empty())
    };
    let queries = words()
        .filter(|word| word.eq_ignore_ascii_case("SELECT") || word.eq_ignore_ascii_case("VALUES"))
        .count();
    if queries > 1
        && words().count()
            + code
                .bytes()
                .filter(|byte| b"+-*/%&|~<>=".contains(byte))
                .count()
            > MAX_TERMS
    {
        return Err(handler_error(format!(
            "a statement with subqueries can have at most {MAX_TERMS} words and operators"
        )));
    }
    Ok(())
}

/// The text without strings and comments. `None` if SQLite might tokenize the text differently: SQLite reads `#a`,
/// `$a(')` and `:::a(')` as parameters.
fn without_literals(sql: &str) -> Option<String> {
    let mut code = String::new();
    let mut end = 0;
    for token in each_token(sql) {
        if token.kind == Kind::Parameter
            || sql[end..token.start].contains('#')
            || sql[token.start..].starts_with(":::")
        {
            return None;
        }
        code.push_str(match token.kind {
            Kind::String => "",
            Kind::DoubleQuoted | Kind::Name => "name",
            _ => token.text,
        });
        code.push(' ');
        end = token.end();
    }
    (!sql[end..].contains('#')).then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_of_too_many_tokens_is_refused_and_one_long_value_is_not() {
        let commas = ",".repeat(MAX_TOKENS);
        assert!(check(&format!("SELECT {commas}")).is_err());
        assert!(check(&format!("SELECT '{commas}'")).is_ok());
    }

    #[test]
    fn depths_that_add_up_are_refused_and_long_lists_are_not() {
        let deep = format!("SELECT x{} x FROM (", "+1".repeat(900)).repeat(10) + "t))))))))))";
        for start in [
            "",
            "SELECT #a UNION ",
            "SELECT $a(') UNION ",
            "SELECT :::a(') UNION ",
        ] {
            assert!(check(&format!("{start}{deep}")).is_err(), "{start}");
        }
        let rows = "(-1, NULL, '^SELECT #', \"^SELECT\"), ".repeat(MAX_TERMS);
        assert!(check(&format!("INSERT INTO t VALUES {rows} (1, 2, 3, 4)")).is_ok());
        let names = "'a-b', ".repeat(MAX_TERMS);
        assert!(
            check(&format!(
                "SELECT * FROM (SELECT x FROM t WHERE x IN ({names} 'c'))"
            ))
            .is_ok()
        );
    }
}
