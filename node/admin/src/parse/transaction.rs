//! Parses BEGIN, COMMIT and ROLLBACK in the spellings of MySQL and PostgreSQL.

use super::{Command, Cursor, refused};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransactionCommand {
    /// `BEGIN`, `START TRANSACTION`. Isolation levels and other modes are accepted and change nothing.
    Begin,
    /// `COMMIT`, `END`.
    Commit,
    /// `ROLLBACK`, `ABORT`.
    Rollback,
}

/// Parses the statement, with `cursor` at the first word.
pub(super) fn parse(cursor: &Cursor<'_>) -> Command {
    let words = cursor.words();
    let words: Vec<&str> = words
        .iter()
        .map(String::as_str)
        .filter(|word| *word != ";")
        .collect();
    Command::Transaction(match words[..] {
        ["BEGIN", ..] | ["START", "TRANSACTION", ..] => TransactionCommand::Begin,
        ["COMMIT" | "END"] | ["COMMIT" | "END", "WORK" | "TRANSACTION"] => {
            TransactionCommand::Commit
        }
        ["ROLLBACK" | "ABORT"] | ["ROLLBACK" | "ABORT", "WORK" | "TRANSACTION"] => {
            TransactionCommand::Rollback
        }
        ["SAVEPOINT" | "RELEASE", ..] | ["ROLLBACK", "TO", ..] | ["ROLLBACK", _, "TO", ..] => {
            return refused(
                "savepoints are not available: ROLLBACK ends the transaction, ROLLBACK CONFIG TO n goes back to a revision",
            );
        }
        _ => {
            return Command::Syntax {
                near: words
                    .get(1)
                    .or(words.first())
                    .copied()
                    .unwrap_or_default()
                    .into(),
            };
        }
    })
}
