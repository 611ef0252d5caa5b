//! Allows a LOAD of a module whose RUNTIME rows are invalid already, because another build loaded the rows. Refusing
//! every such LOAD would keep a deleted user in force, and would prevent fixing one row at a time.

use quorumsql_store::command::TableRows;
use quorumsql_store::invalid_rows::{find, without};

/// The warnings of a check, or the first refusal.
type Checked = Result<Vec<String>, String>;

/// Compares the `next` rows, which were refused for `reason`, with the `stored` rows. An invalid row may stay
/// unchanged, but every row that the LOAD adds or changes must be valid.
pub(super) fn accept_if_not_worse(
    reason: String,
    (stored, check_stored): (&[TableRows], impl Fn(&[TableRows]) -> Checked),
    (next, check_next): (&[TableRows], impl Fn(&[TableRows]) -> Checked),
) -> Checked {
    if check_stored(stored).is_ok() {
        return Err(reason);
    }
    let invalid = find(stored, |rows| check_stored(rows).is_ok());
    let mut warnings = match check_next(&without(next, &invalid)) {
        Ok(warnings) => warnings,
        Err(clash) => {
            let is_stored = check_stored(&without(stored, &invalid)).err().as_ref() == Some(&clash);
            if !is_stored {
                return Err(clash);
            }
            // The stored clash would hide the faults of new rows.
            check_next(&without(next, stored))?;
            Vec::new()
        }
    };
    warnings.push(format!("RUNTIME still has an invalid row: {reason}"));
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use quorumsql_store::command::Value;

    use super::*;

    fn table(names: &str) -> Vec<TableRows> {
        let rows = names.split_whitespace();
        vec![TableRows {
            table: "things".into(),
            columns: vec!["name".into()],
            rows: rows.map(|name| vec![Value::Text(name.into())]).collect(),
        }]
    }

    /// A name with `!` is invalid, and `cat` clashes with `dog`.
    fn check(tables: &[TableRows]) -> Checked {
        let names: Vec<_> = tables[0]
            .rows
            .iter()
            .map(|row| format!("{row:?}"))
            .collect();
        let find = |part| names.iter().find(|name| name.contains(part));
        if find("cat").and(find("dog")).is_some() {
            return Err("clash".into());
        }
        find("!").cloned().map_or(Ok(Vec::new()), Err)
    }

    #[test]
    fn only_stored_faults_are_tolerated() {
        for (stored, next, is_accepted) in [
            ("a b", "a! b", false),
            ("a! b c", "a! c", true),
            ("a! b", "a! b c", true),
            ("a! b!", "a b!", true),
            ("a! b", "a! b!", false),
            ("a! b", "a!! b", false),
            ("a! cat", "a! cat dog", false),
            ("cat dog a", "cat dog b", true),
            ("cat dog a", "cat dog a!", false),
        ] {
            let before = table(stored);
            let after = table(next);
            let reason = check(&after).unwrap_err();
            let judged = accept_if_not_worse(reason, (&before, check), (&after, check));
            assert_eq!(
                judged.is_ok(),
                is_accepted,
                "{stored} to {next}: {judged:?}"
            );
        }
    }
}
