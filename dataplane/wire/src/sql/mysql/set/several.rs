//! The SET statements of a multi-statement text.
//!
//! A server runs the statements in order and stops at the first error. So the number of results
//! before that error tells which SETs have taken effect.

use std::ops::Range;

use super::{MysqlSet, NAMES, SettingChanges, read};
use crate::sql::keyword::Keyword;
use crate::sql::mysql::command::Parser;
use crate::sql::{Effects, Encoding, StatementClass};

/// The most SET and USE statements of one text. A text with more pins its session.
const MAX_STATEMENTS: usize = 256;

/// The SETs of a multi-statement text, if none of them would pin a session on its own. A text with a
/// CALL has this record even without a SET, to show whether a USE changes what the call means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetStatements {
    /// The SETs of session variables, each with its position among all statements.
    sets: Vec<(u32, SettingChanges)>,
    /// The positions of the USE statements, which a server also reports as changes of the session.
    uses: Vec<u32>,
    /// The position of the first statement that may return several results, such as a CALL.
    first_call: Option<u32>,
    /// A statement sets a global variable or a password.
    pub changes_server: bool,
    /// A statement is a [`MysqlSet::UserVariables`].
    pub(in crate::sql::mysql) computes_variables: bool,
}

/// The combined effect of the [`SetStatements`] that a server has run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExecutedSets {
    /// The changes of all these SETs.
    pub changes: SettingChanges,
    /// How many of the server's reports of a changed session these SETs, and any USE, explain.
    pub reports: usize,
    /// Another kind of statement has run before a SET, and may have begun a transaction.
    pub follows_others: bool,
}

impl SetStatements {
    /// Whether the text also has a USE.
    #[must_use]
    pub fn has_use(&self) -> bool {
        !self.uses.is_empty()
    }

    /// Whether one of the SETs changes `sql_mode`.
    pub(in crate::sql::mysql) fn has_sql_mode(&self) -> bool {
        self.sets.iter().any(|(_, changes)| changes.sql_mode)
    }

    /// Whether the text also has a CALL or an EXECUTE.
    #[must_use]
    pub fn has_call(&self) -> bool {
        self.first_call.is_some()
    }

    /// The SETs that have run. `results_before_error` is `None` if the whole text has succeeded.
    /// Returns `None` if the extra results of a CALL leave open whether a later SET has run.
    #[must_use]
    pub fn executed(&self, results_before_error: Option<u32>) -> Option<ExecutedSets> {
        let has_run = |position: u32| results_before_error.is_none_or(|count| position < count);
        let mut executed = ExecutedSets {
            reports: self.uses.iter().filter(|at| has_run(**at)).count(),
            ..ExecutedSets::default()
        };
        for (index, (position, changes)) in (0..).zip(&self.sets) {
            if !has_run(*position) {
                break;
            }
            if results_before_error.is_some() && self.first_call.is_some_and(|at| at < *position) {
                return None;
            }
            executed.changes.append(changes);
            executed.reports += 1;
            executed.follows_others |= *position > index;
        }
        Some(executed)
    }
}

/// Collects the statements that matter for [`SetStatements`] while a text is classified.
#[derive(Default)]
pub(in crate::sql::mysql) struct SetFinder {
    /// The position and the bytes of each SET.
    sets: Vec<(u32, Range<usize>)>,
    uses: Vec<u32>,
    first_call: Option<u32>,
    /// A server may skip or repeat what looks like a statement, or the text has too many SETs.
    is_unclear: bool,
}

impl SetFinder {
    /// Notes the statement at `position`, which occupies the bytes `span` of the text.
    pub(in crate::sql::mysql) fn note(
        &mut self,
        position: u32,
        (class, effects): (StatementClass, Effects),
        span: Range<usize>,
    ) {
        match class {
            _ if self.sets.len() + self.uses.len() > MAX_STATEMENTS => self.is_unclear = true,
            StatementClass::Set => self.sets.push((position, span)),
            StatementClass::Use => self.uses.push(position),
            _ if class == StatementClass::Call || effects.contains(Effects::EXECUTE_TEXT) => {
                self.first_call.get_or_insert(position);
            }
            _ => {}
        }
    }

    /// Notes that the text's semicolons may not be the ends of statements that run once each.
    pub(in crate::sql::mysql) fn note_unclear(&mut self) {
        self.is_unclear = true;
    }

    /// Reads the SETs of `sql`, whose statements together have `effects`. Returns `None` if the
    /// session cannot follow them.
    pub(in crate::sql::mysql) fn finish(
        self,
        sql: &[u8],
        backslash_escapes: bool,
        effects: Effects,
    ) -> Option<SetStatements> {
        if self.is_unclear || effects.contains(Effects::AMBIGUOUS) {
            return None;
        }
        let mut sets = Vec::new();
        let mut changes_server = false;
        let mut computes_variables = false;
        for (position, span) in self.sets {
            let text = &sql[span.clone()];
            let rest = &sql[span.end..];
            match read(text, backslash_escapes) {
                MysqlSet::Settings(changes) => {
                    // Only the server's report would show the schema after a USE.
                    let hides_schema = changes.sets_reports && !self.uses.is_empty();
                    // The query that reads computed values would replace `FOUND_ROWS()`.
                    let loses_count =
                        !changes.computed.is_empty() && effects.contains(Effects::CALC_FOUND_ROWS);
                    let changes_quotes = changes.sql_mode
                        && has_escaped_quote(rest)
                        && !(backslash_escapes && keeps_escapes(text));
                    if hides_schema
                        || loses_count
                        || changes_quotes
                        || changes_bytes(&changes, rest)
                    {
                        return None;
                    }
                    sets.push((position, changes));
                }
                MysqlSet::Global => changes_server = true,
                MysqlSet::UserVariables => {
                    computes_variables = true;
                    sets.push((position, SettingChanges::default()));
                }
                MysqlSet::Untracked if is_for_next_transaction(text, backslash_escapes) => {}
                MysqlSet::Untracked => return None,
            }
        }
        Some(SetStatements {
            sets,
            uses: self.uses,
            first_call: self.first_call,
            changes_server,
            computes_variables,
        })
    }
}

/// Whether `sql` is `SET TRANSACTION …`, which holds a connection only until that transaction ends.
fn is_for_next_transaction(sql: &[u8], backslash_escapes: bool) -> bool {
    let mut parser = Parser::new(sql, backslash_escapes);
    parser.keyword(Keyword::Set).is_some() && parser.keyword(Keyword::Transaction).is_some()
}

fn has_escaped_quote(sql: &[u8]) -> bool {
    (sql.windows(2)).any(|pair| matches!(pair, [b'\\', b'\'' | b'"']))
}

/// Whether the SET `sql` lists its modes by name, and none of them ends backslash escapes in single
/// or double quotes. A number, a variable or a function may stand for any mode.
fn keeps_escapes(sql: &[u8]) -> bool {
    const DOUBTFUL: &str = "no_backslash ansi oracle mssql postgresql db2 maxdb default @ ( \\";
    let text = String::from_utf8_lossy(sql).to_ascii_lowercase();
    let mut words = text.split(|symbol: char| !symbol.is_ascii_alphanumeric() && symbol != '_');
    !DOUBTFUL.split(' ').any(|part| text.contains(part))
        && !words.any(|word| word.starts_with(|first: char| first.is_ascii_digit()))
}

/// Whether the character set after `changes` makes a server read `rest` otherwise than the scan.
fn changes_bytes(changes: &SettingChanges, rest: &[u8]) -> bool {
    let mut charsets = (changes.variables.iter())
        .filter(|(name, _)| [NAMES, "character_set_client"].contains(name));
    // The literal of a computed variable is empty.
    !rest.is_ascii()
        && charsets.any(|(_, charset)| {
            charset.is_empty() || *Encoding::of_mysql(charset).plain(rest) != *rest
        })
}

#[cfg(test)]
mod tests {
    use crate::sql::{Effects, ScanOptions, StatementFacts, scan_mysql};

    fn scan(sql: &str) -> StatementFacts {
        let mut facts = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
        facts
    }

    #[test]
    fn a_set_among_other_statements_is_followed_if_it_would_be_alone() {
        let many = "SET autocommit = 1;".repeat(300);
        for (sql, is_followed) in [
            ("SET AUTOCOMMIT = 1; INSERT INTO t VALUES ('ü\\'');", true),
            ("SET NAMES utf8mb4; SELECT 'ü'", true),
            ("SET sql_mode = ''; SELECT 'a\\nb'", true),
            ("SELECT 'ü\\''; SET NAMES gbk, sql_mode = ''", true),
            ("/*!40103 SET time_zone = 'UTC' */;\n/*!40101 DO 1 */", true),
            ("SET GLOBAL max_connections = 9; SELECT 1", true),
            ("SET TRANSACTION READ ONLY; BEGIN", true),
            ("SET autocommit = 1; SET insert_id = 1; SELECT 1", false),
            (
                "SET NAMES latin1, sql_mode = 'TRADITIONAL'; DO 'ü\\''",
                true,
            ),
            ("SET NAMES gbk; SELECT '€\\\\'", false),
            ("SET sql_mode = 'no_backslash_escapes'; DO 'a\\''", false),
            ("SET sql_mode = 1048576; DO 'a\\''", false),
            ("SET session_track_schema = OFF; USE a", false),
            ("/*!40101 DO 1; SET autocommit = 1 */", false),
            ("/*!80000 SET autocommit = 1 */; DO 1", false),
            ("IF 0 THEN DO 1; SET autocommit = 1; END IF", false),
            (&many, false),
        ] {
            let facts = scan(sql);
            assert_eq!(facts.sets.is_some(), is_followed, "{sql}");
            let pins = facts.effects.contains(Effects::SESSION_SETTING);
            assert_eq!(pins, !is_followed, "{sql}");
        }
    }

    #[test]
    fn the_results_before_an_error_tell_which_sets_have_run() {
        let sql = "SET time_zone = 'UTC'; USE a; SET max_sort_length = 8 + 1; CALL p(); \
            SET autocommit = 0; DO 1";
        let sets = scan(sql).sets.unwrap();
        let executed = |results| {
            let sets = sets.executed(results)?;
            let changes = sets.changes;
            Some((changes.variables.len(), changes.computed, sets.reports))
        };
        assert_eq!(executed(Some(0)), Some((0, vec![], 0)));
        assert_eq!(executed(Some(2)), Some((1, vec![], 2)));
        assert_eq!(executed(Some(4)), Some((2, vec![1], 3)));
        assert_eq!(executed(Some(5)), None);
        assert_eq!(executed(None), Some((2, vec![1], 4)));
    }
}
