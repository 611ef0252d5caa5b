//! The start of a text that only sets parameters, before any statement that may read one.

use super::SessionChange;
use crate::sql::{StatementClass, StatementFacts};

/// The leading statements of a text that control the transaction or set parameters, such as the
/// first two of `BEGIN; SET LOCAL app.tenant = 1; SELECT …`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Prelude {
    /// How many of the text's changes the prelude makes.
    changes: u32,
    /// The number of statements up to the prelude's last change.
    pub statements: u32,
    /// Another statement follows the prelude.
    pub is_followed: bool,
}

impl Prelude {
    /// Adds the text's next statement, whose changes are the last in `facts`.
    pub(super) fn add(facts: &mut StatementFacts, sql: &[u8], class: StatementClass) {
        const READER: &[u8] = b"current_setting";
        let changes = facts.changes.len() as u32;
        let prelude = &mut facts.prelude;
        let reads = || (sql.windows(READER.len())).any(|part| part.eq_ignore_ascii_case(READER));
        if changes > prelude.changes && !reads() {
            (prelude.changes, prelude.statements) = (changes, facts.statements);
        } else {
            prelude.is_followed = changes > prelude.changes
                || !matches!(class, StatementClass::Transaction(_) | StatementClass::Set);
        }
    }

    /// The prelude's part of a text's `changes`.
    #[must_use]
    pub fn of(self, changes: &[SessionChange]) -> &[SessionChange] {
        changes.get(..self.changes as usize).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, StatementFacts, scan_pgsql};

    #[test]
    fn a_prelude_ends_where_a_parameter_may_be_read() {
        for (sql, expected) in [
            ("BEGIN;", (0, 0, false)),
            ("SET LOCAL a.x = 1;;", (1, 1, false)),
            ("SET TRANSACTION READ ONLY; SET a.x = 1", (1, 2, false)),
            (
                "BEGIN; SET LOCAL a.x = 1; SET a.y = 2; TABLE t; SET a.z = 3",
                (2, 3, true),
            ),
            (
                "SELECT set_config('a.x', $1, true), set_config($2, $3, true)",
                (2, 1, false),
            ),
            ("SHOW a.x; SET a.x = 1", (0, 0, true)),
            (
                "SELECT set_config('a.x', Current_Setting('a.x', true), true)",
                (0, 0, true),
            ),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            let prelude = facts.prelude;
            let found = (
                prelude.of(&facts.changes).len(),
                prelude.statements,
                prelude.is_followed,
            );
            assert_eq!(found, expected, "{sql}");
        }
    }
}
