//! The words with which MySQL code can begin session state. Code without them is *plain*.
//!
//! Isolation rests on this list alone, so nothing here excuses a word by what the code does later.
//! No word tells `SET name` of a system variable from that of a local one. The server's session
//! tracking does, so such a SET is only noted.

use crate::sql::CodeEffects;
use crate::sql::code::{Cursor, Word};
use crate::sql::token::Token;

/// The functions that count.
const FUNCTIONS: [&str; 6] = [
    "get_lock",
    "lastval",
    "nextval",
    "service_get_read_locks",
    "service_get_write_locks",
    "setval",
];

/// The last word of a statement that decides what its SETs and variables mean.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lead {
    Other,
    /// A SET names columns, or the items of a SIGNAL.
    Columns,
    Set,
    /// Any user variable may get a value: after INTO, CALL or GET DIAGNOSTICS.
    Targets,
}

/// Sets the code's `needs_reset` and `sets_names`.
pub(super) fn note_words(words: &[Word<'_>], code: &mut CodeEffects) {
    let mut lead = Lead::Other;
    let mut depth = 0_u32;
    for here in Cursor::all(words) {
        let begins_item = here.word(-1) == "set" || here.is(-1, b',') && depth == 0;
        let is_target = lead == Lead::Set && begins_item;
        let is_column = matches!(here.word(0), "new" | "old") && here.is(1, b'.');
        code.sets_names |= is_target && !is_column;
        code.needs_reset |= match here.token(0) {
            Token::UserVariable => is_target || lead == Lead::Targets,
            Token::SystemVariable(..) => is_target,
            Token::Symbol(b':') => here.is(1, b'='),
            _ => begins_state(here),
        };
        depth = match here.token(0) {
            Token::Symbol(b'(') => depth + 1,
            Token::Symbol(b')') => depth.saturating_sub(1),
            Token::Symbol(b';') => 0,
            _ => depth,
        };
        lead = lead.after(here, depth);
    }
}

impl Lead {
    /// The lead after the token at `here`, which stands within `depth` parentheses.
    fn after(self, here: Cursor<'_>, depth: u32) -> Self {
        if here.is(0, b';') {
            return Self::Other;
        }
        if here.is(-1, b'.') {
            return self;
        }
        match (here.word(0), self) {
            // MariaDB's SET STATEMENT is followed by a statement.
            ("call" | "into", Self::Other | Self::Set) | ("diagnostics", Self::Other) => {
                Self::Targets
            }
            // A condition, a subquery or a function's argument begins no statement.
            _ if depth > 0 => self,
            ("from", Self::Targets) => Self::Other,
            ("update", _) if here.word(-1) == "for" => self,
            ("insert" | "replace", _) if here.is(1, b'(') => self,
            ("insert" | "replace" | "update" | "signal" | "resignal", Self::Other) => Self::Columns,
            ("set", Self::Other | Self::Targets) if !names_type(here) => Self::Set,
            _ => self,
        }
    }
}

/// Whether the SET at `here` is that of `CHARACTER SET` or of the type `SET('a', 'b')`.
pub(super) fn names_type(here: Cursor<'_>) -> bool {
    matches!(here.word(-1), "character" | "char") || here.is(1, b'(')
}

fn begins_state(here: Cursor<'_>) -> bool {
    let name = here.name(0).unwrap_or_default();
    // A server reports nothing once its tracking is off.
    if FUNCTIONS.contains(&name) || name.starts_with("session_track_") {
        return true;
    }
    let before = here.word(-1);
    match here.word(0) {
        _ if here.is(-1, b'.') => false,
        "backup" | "execute" | "flush" | "prepare" | "temporary" | "xa" => true,
        "transaction" => matches!(before, "set" | "session" | "local"),
        "resource" | "role" => before == "set",
        "lock" => here.word(1) != "in",
        "handler" => here.word(2) == "open" || here.word(4) == "open",
        "value" => matches!(before, "next" | "previous"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Lexer;
    use super::*;

    /// Whether the body needs a reset, and whether it sets names.
    fn judge(body: &str) -> (bool, bool) {
        let mut lexer = Lexer::new(body.as_bytes(), true, false);
        let words = Word::all(body.as_bytes(), || (lexer.next(), lexer.span()));
        let mut code = CodeEffects::default();
        note_words(&words, &mut code);
        (code.needs_reset, code.sets_names)
    }

    #[test]
    fn a_word_counts_whatever_follows() {
        for body in [
            "SET @busy = 1; SET @busy = NULL",
            "SET NEW.a = IF(b, 1, 2), @a = 1",
            "IF (SELECT a FROM t FOR UPDATE) THEN SET @a = 1; END IF",
            "UPDATE t SET a = (@n := 1)",
            "SELECT a, b INTO c, @d FROM t",
            "SELECT a FROM t FOR UPDATE INTO @d",
            "CALL p((SELECT 1 FROM t), @out)",
            "GET DIAGNOSTICS @n = ROW_COUNT",
            "SET @@tx_isolation = 'SERIALIZABLE'",
            "SET TRANSACTION READ ONLY; START TRANSACTION",
            "SET session_track_state_change = OFF",
            "CREATE TEMPORARY TABLE t (a INT); DROP TABLE t",
            "DO GET_LOCK('a', 0), RELEASE_LOCK('a')",
            "FLUSH TABLES WITH READ LOCK",
        ] {
            assert!(judge(body).0, "{body}");
        }
    }

    #[test]
    fn the_server_judges_a_set_of_a_name() {
        for (body, sets_names) in [
            ("DECLARE time_zone INT; SET time_zone = 1", true),
            ("DECLARE EXIT HANDLER FOR NOT FOUND SET done = 1", true),
            ("SET NEW.a = 1, timestamp = 2", true),
            ("SET NEW.a = IF(b, c, @d), NEW.e = @f", false),
            ("UPDATE t SET a = 1, b = @b", false),
            ("INSERT INTO t SET handler = @who", false),
            ("DECLARE a TEXT CHARACTER SET utf8mb4", false),
            (
                "SELECT a INTO b FROM t WHERE c = @c LOCK IN SHARE MODE",
                false,
            ),
            ("START TRANSACTION; SIGNAL x SET MESSAGE_TEXT = 'no'", false),
        ] {
            assert_eq!(judge(body), (false, sets_names), "{body}");
        }
    }
}
