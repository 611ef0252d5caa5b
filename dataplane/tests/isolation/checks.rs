//! The invariants that must hold whatever the clients do.

use std::collections::{BTreeMap, BTreeSet};

use crate::ledger::{Ledger, UNKNOWN, Written};

/// Number of clients.
pub(crate) const CLIENTS: usize = 8;
const BEFORE: &str = "<mark";

/// The text that marks everything of one client: rows, schema, role and settings.
pub(crate) fn marker(client: usize) -> String {
    format!("{BEFORE}{client}>")
}

/// Nobody reads another's marker.
pub(crate) fn only_own(client: usize, bytes: &[u8]) -> Result<(), String> {
    for window in bytes.windows(BEFORE.len() + 2) {
        // PostgreSQL shows time zones in capitals.
        if let (before, [digit @ b'0'..=b'9', b'>']) = window.split_at(BEFORE.len())
            && before.eq_ignore_ascii_case(BEFORE.as_bytes())
            && usize::from(digit - b'0') != client
        {
            return Err(format!(
                "client {client} reads what is {}'s: {}",
                digit - b'0',
                shown(bytes)
            ));
        }
    }
    Ok(())
}

/// Whether a text stands in an answer.
pub(crate) fn holds(row: &[u8], text: &str) -> bool {
    text.is_empty()
        || row
            .windows(text.len())
            .any(|window| window.eq_ignore_ascii_case(text.as_bytes()))
}

/// A row or message for people.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let visible = |byte: &u8| {
        if byte.is_ascii_graphic() || *byte == b' ' {
            char::from(*byte)
        } else {
            '.'
        }
    };
    format!(
        "{:?}",
        bytes.iter().take(120).map(visible).collect::<String>()
    )
}

/// A row that the server has stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub(crate) id: u64,
    pub(crate) marker: String,
    pub(crate) value: String,
}

/// The form in which a direct connection stores each value, or the server's refusal.
pub(crate) type Stored = BTreeMap<Written, Result<String, String>>;

/// Checks that a client's schema has only rows that the client may have committed, with the values
/// that a direct connection stores.
pub(crate) fn rows(
    client: usize,
    ledger: &Ledger,
    found: &[Found],
    stored: &Stored,
) -> Result<(), String> {
    let mut wrong = Vec::new();
    let mut seen = BTreeSet::new();
    for row in found {
        seen.insert(row.id);
        if row.marker != marker(client) {
            wrong.push(format!("a row of another: {row:?}"));
            continue;
        }
        let Some(states) = ledger.committed().get(&row.id) else {
            wrong.push(format!("a row that was never committed: {row:?}"));
            continue;
        };
        let fits = |written: &Written| {
            written.settings.values().any(|value| value == UNKNOWN)
                || stored.get(written) == Some(&Ok(row.value.clone()))
        };
        if !states.iter().flatten().any(fits) {
            let right: Vec<_> = states
                .iter()
                .map(|state| state.as_ref().map(|written| (written, stored.get(written))))
                .collect();
            wrong.push(format!(
                "row {} holds {:?}, which should be one of {right:?}",
                row.id, row.value
            ));
        }
    }
    let missing = ledger
        .committed()
        .iter()
        .filter(|(id, states)| !seen.contains(id) && !states.contains(&None));
    wrong.extend(
        missing.map(|(id, states)| format!("row {id} was acknowledged and is missing: {states:?}")),
    );
    if wrong.is_empty() {
        Ok(())
    } else {
        Err(format!("rows of client {client}: {}", wrong.join("\n    ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Settings;

    fn value(literal: &str) -> Written {
        Written {
            literal: literal.into(),
            settings: Settings::new(),
        }
    }

    fn found(id: u64, value: &str) -> Found {
        Found {
            id,
            marker: marker(1),
            value: value.into(),
        }
    }

    #[test]
    fn a_marker_of_another_is_seen() {
        assert!(only_own(1, b"\x05<mark1><mark").is_ok());
        let error = only_own(1, b"a <mark1> b <mark2>").unwrap_err();
        assert!(error.starts_with("client 1 reads what is 2's"), "{error}");
    }

    #[test]
    fn each_wrong_row_is_seen() {
        let mut ledger = Ledger::default();
        ledger.change(1, |_| vec![Some(value("a"))]);
        ledger.change(2, |_| vec![Some(value("b"))]);
        ledger.change_maybe(3, |_| vec![Some(value("a"))]);
        ledger.begin();
        ledger.change(4, |_| vec![Some(value("a"))]);
        let stored = Stored::from([
            (value("a"), Ok("A".into())),
            (value("b"), Err("refused".into())),
        ]);
        let all = |rows_there: &[Found]| rows(1, &ledger, rows_there, &stored);
        let good = found(1, "A");
        // Row 2 is acknowledged, though a direct connection refuses its value: neither way is right.
        ledger_is_wrong(
            &all(std::slice::from_ref(&good)),
            "row 2 was acknowledged and is missing",
        );
        ledger_is_wrong(&all(&[good.clone(), found(2, "b")]), "row 2 holds");

        let mut ledger = Ledger::default();
        ledger.change(1, |_| vec![Some(value("a"))]);
        ledger.change_maybe(3, |_| vec![Some(value("a"))]);
        ledger.begin();
        ledger.change(4, |_| vec![Some(value("a"))]);
        let all = |rows_there: &[Found]| rows(1, &ledger, rows_there, &stored);
        assert_eq!(all(std::slice::from_ref(&good)), Ok(()));
        assert_eq!(
            all(&[good.clone(), found(3, "A")]),
            Ok(()),
            "an outcome that is unknown"
        );
        ledger_is_wrong(&all(&[]), "row 1 was acknowledged and is missing");
        ledger_is_wrong(&all(&[found(1, "other")]), "row 1 holds \"other\"");
        ledger_is_wrong(&all(&[good.clone(), found(4, "A")]), "never committed");
        ledger_is_wrong(
            &all(&[
                good,
                Found {
                    marker: marker(2),
                    ..found(5, "A")
                },
            ]),
            "a row of another",
        );
    }

    fn ledger_is_wrong(result: &Result<(), String>, what: &str) {
        assert!(
            result.as_ref().is_err_and(|error| error.contains(what)),
            "{what}: {result:?}"
        );
    }
}
