//! Confines a probe: the statement that makes a server parse users' code, as the body of a temporary
//! function. The executor can change every table, so none of that code may run. Pure.
//!
//! Parsing alone could run it in two ways:
//! 1. A server does not quote all that it prints. PostgreSQL 15.18 prints the field of `EXTRACT` bare,
//!    so that a view can end the body and go on with statements of its own.
//! 2. The parser converts constants. The input functions of arrays, rows and ranges run the checks of
//!    the domains inside (`domain_in` in PostgreSQL's `domains.c`). A cast from `text` is only noted.

use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};

/// The form of `probe` that is one statement and runs no users' code; `None` if there is none.
/// `probe` begins with `CREATE … BEGIN ATOMIC`, and has no users' code before those words.
pub(super) fn confined(probe: &str) -> Option<String> {
    let mut sql = String::new();
    let mut copied = 0;
    let mut begins_statement = false;
    for lexeme in lexemes(Dialect::Pgsql, probe) {
        let span = lexeme.span;
        let token = probe.get(span.clone())?;
        sql.push_str(probe.get(copied..span.start)?);
        copied = span.end;
        if begins_statement && token.eq_ignore_ascii_case("END") {
            return (copied == probe.len()).then(|| sql + token);
        }
        begins_statement = token == ";" || token.eq_ignore_ascii_case("ATOMIC");
        if lexeme.kind == LexemeKind::String && may_have_elements(plain_content(token)?) {
            sql.extend(["(", token, "::text)"]);
        } else {
            sql.push_str(token);
        }
    }
    None
}

/// The text between a string's quotes; `None` for the forms that servers never print, in which an
/// escape or a continuation could hide the first character.
fn plain_content(string: &str) -> Option<&str> {
    let content = string.strip_prefix('\'')?.strip_suffix('\'')?;
    let is_continued = content.replace("''", "").contains('\'');
    (!is_continued).then_some(content)
}

/// Whether a constant begins as an array, a row, a range or a multirange does.
fn may_have_elements(constant: &str) -> bool {
    constant.trim_start().starts_with(['{', '(', '['])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "CREATE FUNCTION pg_temp.f() RETURNS void BEGIN ATOMIC";

    fn confined_body(body: &str) -> Option<String> {
        confined(&format!("{HEAD} {body}")).map(|sql| sql[HEAD.len() + 1..].into())
    }

    #[test]
    fn constants_with_elements_are_not_converted() {
        assert_eq!(
            confined_body("SELECT ' {1}'::d[], ROW('(1)'), 'it''s {', \"'[\"; END").as_deref(),
            Some("SELECT (' {1}'::text)::d[], ROW(('(1)'::text)), 'it''s {', \"'[\"; END")
        );
        for hidden in ["E'\\173'", "U&'\\007b'", "$${$$", "''\n'{'"] {
            assert_eq!(confined_body(&format!("SELECT {hidden}; END")), None);
        }
    }

    #[test]
    fn nothing_follows_the_body() {
        for body in [
            "END",
            "SELECT CASE WHEN a THEN '; END; --' END; DELETE FROM \"; END\"; END",
        ] {
            assert_eq!(confined_body(body).as_deref(), Some(body));
        }
        for body in [
            "SELECT 1; END; SELECT 2; END",
            "SELECT 1; /* ' */ end; SELECT 2; -- '\nEND",
            "SELECT '; END",
        ] {
            assert_eq!(confined_body(body), None, "{body}");
        }
    }
}
