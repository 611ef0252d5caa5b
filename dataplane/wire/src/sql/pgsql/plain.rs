//! The words with which PostgreSQL code can begin session state. Code without them is *plain*.
//!
//! Isolation rests on this list alone, so nothing here excuses a word by what the code does later.

use super::code::closing;
use super::lexer::Lexer;
use super::{composed, functions};
use crate::sql::Effects;
use crate::sql::code::{Cursor, Word};

/// The keywords that count wherever they stand. CREATE makes a temporary object if `search_path`
/// says so.
const KEYWORDS: [&str; 10] = [
    "create",
    "deallocate",
    "discard",
    "hold",
    "listen",
    "load",
    "prepare",
    "reset",
    "temp",
    "temporary",
];

/// The names that count, apart from those of [`functions`].
const NAMES: [&str; 4] = ["pg_settings", "set_limit", "ts_rewrite", "ts_stat"];
/// The beginnings of further names.
const PREFIXES: [&str; 3] = ["crosstab", "pg_temp", "set_config"];

/// The effects of the built-in functions that count.
const STATEFUL: Effects = Effects::LOCK
    .with(Effects::SEED)
    .with(Effects::HIDDEN)
    .with(Effects::CALLS_UNKNOWN);

/// Whether the word at `here` can begin state.
pub(super) fn begins_state(here: Cursor<'_>) -> bool {
    let keyword = if here.is(-1, b'.') { "" } else { here.word(0) };
    match keyword {
        "set" => here.begins_statement() && (here.word(1) != "local" || here.is(2, b'.')),
        "do" => !matches!(here.word(1), "nothing" | "update"),
        "execute" => composed::insert(here).is_none(),
        _ if KEYWORDS.contains(&keyword) => true,
        _ => here.name(0).is_some_and(is_stateful) && !is_local_set_config(here),
    }
}

/// Whether the use of a built-in function or relation with this name can begin state.
pub(super) fn is_stateful(name: &str) -> bool {
    let function = functions::lookup(name.as_bytes()).filter(|_| name != "pg_backend_pid");
    NAMES.contains(&name)
        || PREFIXES.iter().any(|start| name.starts_with(start))
        || function.is_some_and(|call| call.effects.intersects(STATEFUL))
}

/// Whether this is a call of `set_config` whose last argument is `true`.
pub(super) fn is_local_set_config(here: Cursor<'_>) -> bool {
    here.name(0) == Some("set_config")
        && here.is(1, b'(')
        && closing(here.after(1)).is_some_and(|end| end.word(-1) == "true" && end.is(-2, b','))
}

/// Whether a body in the language SQL has `SELECT … INTO`, which creates a table there.
#[must_use]
pub fn selects_into_table(body: &[u8]) -> bool {
    let mut lexer = Lexer::new(body, false);
    let words = Word::all(body, || lexer.next_with_span());
    Cursor::all(&words)
        .any(|here| here.word(0) == "into" && !matches!(here.word(-1), "insert" | "merge"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_plain(body: &str) -> bool {
        let mut lexer = Lexer::new(body.as_bytes(), false);
        let words = Word::all(body.as_bytes(), || lexer.next_with_span());
        !Cursor::all(&words).any(begins_state)
    }

    #[test]
    fn a_word_counts_whatever_follows() {
        for body in [
            "CREATE TEMP TABLE t (i int) ON COMMIT DROP",
            "CREATE TABLE t (i int); DROP TABLE t",
            "IF x THEN SET work_mem = '9MB'; END IF",
            "SET local.tenant = 1",
            "PERFORM \"set_config\"('a.b', 'c', NOT true)",
            "PERFORM pg_catalog.pg_try_advisory_lock(1), pg_advisory_unlock(1)",
            "EXECUTE 'SELECT 1'",
            "SELECT 1 INTO pg_temp_3.t",
            "SELECT query_to_xml(q, true, true, '')",
            "DECLARE temp int; BEGIN END",
        ] {
            assert!(!is_plain(body), "{body}");
        }
        assert!(selects_into_table(b"SELECT * INTO work FROM notes"));
    }

    #[test]
    fn usual_triggers_are_plain() {
        for body in [
            "BEGIN new.at := now(); new.temp := 0; RETURN new; END",
            "INSERT INTO t VALUES (pg_backend_pid()) ON CONFLICT (a) DO UPDATE SET a = 2",
            "SET LOCAL app.t = 1; PERFORM set_config('app.u', f(a, b), true)",
            "PERFORM pg_advisory_xact_lock(1), pg_notify('create', 'temp'), nextval('s')",
        ] {
            assert!(is_plain(body), "{body}");
            assert!(!selects_into_table(body.as_bytes()), "{body}");
        }
    }
}
