//! What clients say and what it does: each protocol has one table of it, which makes the random texts and explains those of a script.

use std::sync::LazyLock;

use crate::ledger::{Ledger, Row, Settings, Written};

/// One thing that a client may say. In `text`, `#` stands for the number of a row and `~` for one of `values`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statement {
    /// Weight in the choice.
    pub(crate) often: usize,
    pub(crate) text: &'static str,
    pub(crate) values: &'static [&'static str],
    /// What it does, if it succeeds.
    pub(crate) does: &'static [Effect],
    /// Errors that it may get by itself, and what it has done before.
    pub(crate) fails: &'static [(&'static str, &'static [Effect])],
    /// What must be there for it: without, its errors are right; with it, they are not.
    pub(crate) needs: Option<&'static str>,
    pub(crate) answer: Answer,
}

/// What a statement does to rows and session.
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
    /// The same, to the end of the transaction.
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

/// What the first row of an answer must hold. Anybody else's marker is wrong everywhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Any,
    /// The client's marker.
    Mine,
    /// The client's marker, if it sees its new row in `ids`.
    MyId,
    /// `count 1`, if there is the row, else `count 0`.
    Count,
    /// A setting; or the second text, if it was never set.
    Setting(&'static str, &'static str),
    /// `lock 1`, if the lock that all want is free.
    Lock,
    /// The same out of sight, in a routine: the client has it to its next statement.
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
pub(crate) fn is_left_out(text: &str) -> bool {
    static WITHOUT: LazyLock<String> =
        LazyLock::new(|| std::env::var("QUORUMSQL_MARKER_WITHOUT").unwrap_or_default());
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

/// A statement as it was said.
#[derive(Clone, Debug)]
pub(crate) struct Said {
    /// `None` = not in the table: anything may come of it.
    pub(crate) statement: Option<&'static Statement>,
    pub(crate) text: String,
    pub(crate) row: u64,
    pub(crate) value: String,
}

impl Said {
    /// Whether its session ends if it gets no server.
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

    /// The same for a text with parameters.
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

    /// Does to the row what the statement does, with one of these settings; `false` = it does nothing to rows.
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
    let (mut row, mut value) = (0, String::new());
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
