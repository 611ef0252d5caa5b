//! Dynamic SQL in stored code: PREPARE, EXECUTE and EXECUTE IMMEDIATE.

use super::code::begins_statement;
use super::composed::{Text, TextRisk};
use crate::sql::code::{Code, Cursor, Word};
use crate::sql::{Lifelong, Suspect};

/// Notes the dynamic SQL of a body, and what the body's `strings` can do in a composed statement.
pub(super) fn note_dynamic_sql(words: &[Word<'_>], strings: &[Text], code: &mut Code) {
    code.effects.composes_state = strings.iter().any(|text| text.risk() == TextRisk::State);
    let mut is_dynamic = false;
    for here in Cursor::all(words) {
        let stays_within_call = match here.word(0) {
            "prepare" if prepared_name(here).is_some() => is_used_up(here),
            "execute" if here.word(1) == "immediate" => true,
            "execute" if begins_statement(here) => {
                let mut earlier = Cursor::all(words).take(here.at);
                earlier.any(|other| prepared_name(other).is_some_and(|it| here.name(1) == Some(it)))
            }
            _ => continue,
        };
        is_dynamic = true;
        if !stays_within_call {
            code.effects.keep(Lifelong::DynamicSql);
        }
    }
    if is_dynamic {
        code.effects.suspects.add(Suspect::Anything);
        code.effects.writes = true;
        code.effects.causes_report = true;
        code.names.open();
        code.calls.extend(strings.iter().flat_map(Text::calls));
        (code.qualifiers).extend(strings.iter().flat_map(Text::qualifiers));
    }
}

/// The name in the `PREPARE name FROM` at `here`.
fn prepared_name(here: Cursor<'_>) -> Option<&str> {
    let is_prepare = here.word(0) == "prepare" && here.word(2) == "from";
    here.name(1).filter(|_| is_prepare)
}

/// Whether no later call needs the statement of the PREPARE at `here`: the body deallocates it, or
/// executes it before any branch or block ends.
fn is_used_up(here: Cursor<'_>) -> bool {
    let name = here.name(1);
    let deallocates = |other: Cursor<'_>| {
        matches!(other.word(-1), "deallocate" | "drop")
            && other.word(0) == "prepare"
            && other.name(1) == name
    };
    let ends_branch = |other: &Cursor<'_>| {
        other.is(-1, b';') && matches!(other.word(0), "else" | "elseif" | "end" | "until" | "when")
    };
    let mut branch = here.rest().take_while(|other| !ends_branch(other));
    here.rest().any(deallocates)
        || branch.any(|other| other.word(0) == "execute" && other.name(1) == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::read_mysql_code;

    fn read(body: &str) -> Code {
        read_mysql_code(body.as_bytes(), "", &[])
    }

    #[test]
    fn a_statement_that_ends_with_the_call_is_only_suspected() {
        for body in [
            "EXECUTE IMMEDIATE CONCAT('UPDATE t SET a = ', value)",
            "BEGIN PREPARE s FROM 'DELETE FROM t'; EXECUTE s; END",
            "BEGIN IF a THEN PREPARE s FROM q; END IF; EXECUTE s; DROP PREPARE s; END",
        ] {
            let code = read(body).effects;
            assert!(code.suspects.has(&Suspect::Anything), "{body}");
            assert!(code.keeps.is_none() && !code.composes_state, "{body}");
        }
    }

    #[test]
    fn a_statement_that_outlasts_the_call_pins() {
        for body in [
            "PREPARE s FROM 'SELECT 1'",
            "BEGIN EXECUTE s; END",
            "BEGIN IF @is_ready IS NULL THEN PREPARE s FROM 'SELECT 1'; END IF; EXECUTE s; END",
        ] {
            assert_eq!(
                read(body).effects.keeps,
                Some(Lifelong::DynamicSql),
                "{body}"
            );
        }
    }

    #[test]
    fn the_strings_of_a_caller_count_too() {
        assert!(
            read("CALL run(CONCAT('CREATE TEMPORARY TABLE ', name))")
                .effects
                .composes_state
        );
        assert_eq!(read("EXECUTE IMMEDIATE 'DO f()'").calls, ["f".into()]);
    }
}
