//! Statements and effects. Each protocol has one table, which both generates random texts and
//! interprets the texts of a script.

use std::sync::LazyLock;

use crate::ledger::{Ledger, Row, Settings, Written};

/// A statement that a client may send. In `text`, `#` stands for the number of a row and `~` for
/// one of `values`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statement {
    /// Weight in the choice.
    pub(crate) often: usize,
    pub(crate) text: &'static str,
    pub(crate) values: &'static [&'static str],
    /// The effects of a success.
    pub(crate) does: &'static [Effect],
    /// The errors that the statement may get undisturbed, each with the effects before the error.
    pub(crate) fails: &'static [(&'static str, &'static [Effect])],
    /// The object that the statement needs. Errors are expected exactly if the object is missing.
    pub(crate) needs: Option<&'static str>,
    pub(crate) answer: Answer,
}

/// An effect of a statement on rows or on the session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Begin,
    Commit,
    Rollback,
    /// COMMIT AND CHAIN.
    CommitAndBegin,
    Savepoint(&'static str),
    RollbackTo(&'static str),
    Release(&'static str),
    Insert,
    Update,
    Delete,
    /// A setting gets the value.
    Set(&'static str),
    /// A setting that lasts until the end of the transaction.
    SetLocal(&'static str),
    /// A setting gets the client's marker.
    Mark(&'static str),
    /// A setting goes back to what the login said.
    Reset(&'static str),
    /// Something that others need is there, or is not.
    Make(&'static str),
    Drop(&'static str),
    /// `autocommit` is on, or off.
    Autocommit(bool),
    LockTables,
    UnlockTables,
    /// Nobody can know a setting any more.
    Forget(&'static str),
    /// A row of `ids` with a new number.
    NewId,
    /// The lock that all clients want is free.
    Unlock,
}

/// The expected content of an answer's first row. Another client's marker is always wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Any,
    /// The client's marker.
    Mine,
    /// The client's marker, if the client sees the new row in `ids`.
    MyId,
    /// `count 1`, if there is the row, else `count 0`.
    Count,
    /// The name of a setting, and the value to expect if the setting was never changed.
    Setting(&'static str, &'static str),
    /// `lock 1`, if the lock that all want is free.
    Lock,
    /// A lock that a routine takes unseen, and that the client holds until the next statement.
    BriefLock,
}

/// Values for `~` in rows.
pub(crate) const DATES: &[&str] = &[
    "2024-01-02 12:00:00",
    "2024-07-01 23:30:00",
    "2024-03-04",
    "2023-12-31 00:15:00",
];

/// Whether a text is left out: `QUORUMSQL_MARKER_WITHOUT` names parts of such texts, with commas between them.
/// MySQL 5.7 has no roles.
pub(crate) fn is_left_out(text: &str) -> bool {
    static WITHOUT: LazyLock<String> =
        LazyLock::new(|| std::env::var("QUORUMSQL_MARKER_WITHOUT").unwrap_or_default());
    if text.contains("ROLE") && quorumsql_harness::installed::is_chosen("mysql-5.7") {
        return true;
    }
    WITHOUT
        .split(',')
        .any(|part| !part.is_empty() && text.contains(part))
}

/// Row of a table.
pub(crate) const fn say(often: usize, text: &'static str) -> Statement {
    Statement {
        often,
        text,
        values: DATES,
        does: &[],
        fails: &[],
        needs: None,
        answer: Answer::Any,
    }
}

impl Statement {
    pub(crate) const fn does(self, does: &'static [Effect]) -> Self {
        Self { does, ..self }
    }

    pub(crate) const fn fails(self, fails: &'static [(&'static str, &'static [Effect])]) -> Self {
        Self { fails, ..self }
    }

    pub(crate) const fn needs(self, what: &'static str) -> Self {
        Self {
            needs: Some(what),
            ..self
        }
    }

    pub(crate) const fn answers(self, answer: Answer) -> Self {
        Self { answer, ..self }
    }

    pub(crate) const fn values(self, values: &'static [&'static str]) -> Self {
        Self { values, ..self }
    }
}

/// A statement as the client sent it.
#[derive(Clone, Debug)]
pub(crate) struct Said {
    /// `None` for a text that is not in the table, and so may have any outcome.
    pub(crate) statement: Option<&'static Statement>,
    pub(crate) text: String,
    pub(crate) row: u64,
    pub(crate) value: String,
}

impl Said {
    /// Whether the session ends if the statement gets no server.
    pub(crate) fn must_succeed(&self) -> bool {
        let starts = [
            "BEGIN",
            "START TRANSACTION",
            "COMMIT AND CHAIN",
            "SET ",
            "RESET ",
            "CREATE TEMP",
            "LOCK TABLES",
        ];
        starts.iter().any(|start| self.text.starts_with(start))
    }

    /// Finds a text in the table.
    pub(crate) fn find(table: &'static [Statement], text: &str) -> Self {
        let found = table
            .iter()
            .find_map(|statement| captures(statement.text, text).map(|found| (statement, found)));
        let (statement, (row, value)) = found
            .map_or((None, Default::default()), |(statement, found)| {
                (Some(statement), found)
            });
        Self {
            statement,
            text: text.into(),
            row,
            value,
        }
    }

    /// Finds the table's entry for a text with parameters.
    pub(crate) fn find_prepared(
        table: &'static [Statement],
        text: &str,
        parameter: impl Fn(usize) -> String,
    ) -> Self {
        let found = table
            .iter()
            .find(|statement| parametrised(statement.text, &parameter) == text);
        Self {
            statement: found,
            ..Self::find(table, text)
        }
    }

    /// Applies the statement to the row, under one of these settings. Returns `false` if the
    /// statement changes no rows.
    pub(crate) fn change_row(
        &self,
        effect: Effect,
        settings: &[Settings],
        ledger: &mut Ledger,
        is_sure: bool,
    ) -> bool {
        let new = || {
            settings
                .iter()
                .map(|settings| {
                    Some(Written {
                        literal: self.value.clone(),
                        settings: settings.clone(),
                    })
                })
                .collect()
        };
        let change = |old: &Row| match effect {
            Effect::Insert => new(),
            Effect::Update if old.is_some() => new(),
            _ => vec![None],
        };
        if !matches!(effect, Effect::Insert | Effect::Update | Effect::Delete) {
            return false;
        }
        if is_sure {
            ledger.change(self.row, change)
        } else {
            ledger.change_maybe(self.row, change)
        }
        true
    }
}

/// A text with parameters in place of row and value.
pub(crate) fn parametrised(template: &str, parameter: impl Fn(usize) -> String) -> String {
    let mut text = template.replace("'~'", "~");
    for number in 1.. {
        let Some(at) = text.find(['#', '~']) else {
            break;
        };
        text.replace_range(at..=at, &parameter(number));
    }
    text
}

/// Reads the row's number and the value back out of a text.
fn captures(mut template: &str, mut text: &str) -> Option<(u64, String)> {
    let mut row = 0;
    let mut value = String::new();
    while let Some(at) = template.find(['#', '~']) {
        text = text.strip_prefix(&template[..at])?;
        let is_row = template[at..].starts_with('#');
        template = &template[at + 1..];
        let next = &template[..template.find(['#', '~']).unwrap_or(template.len())];
        let end = if next.is_empty() {
            text.len()
        } else {
            text.find(next)?
        };
        if is_row {
            row = text[..end].parse().ok()?;
        } else {
            value = text[..end].into();
        }
        text = &text[end..];
    }
    (text == template).then_some((row, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_back() {
        assert_eq!(
            captures("INSERT (#, '~')", "INSERT (12, 'a b')"),
            Some((12, "a b".into()))
        );
        assert_eq!(captures("DELETE #", "DELETE 7"), Some((7, String::new())));
        assert_eq!(captures("DELETE #", "DELETE x"), None);
        assert_eq!(captures("BEGIN", "BEGIN; x"), None);
    }
}
