//! Hashes the passwords of users that never log in to a server (`backend = 0`) before the passwords enter the log.
//! Nobody needs such a password in clear text.

use std::collections::HashMap;

use quorumsql_proto::log as pb;
use quorumsql_store::command::Validator;
use quorumsql_store::tables::Schema;

/// By user name: the row as the statement left it, and the row with hashed passwords.
type Stored = HashMap<String, (Vec<pb::Value>, Vec<pb::Value>)>;

/// Replaces clear passwords in a statement's new rows by the hashes from `validator`. A hash takes a millisecond or
/// more, so `check_time` can end the work.
pub(super) fn hash_unused<E>(
    change: &mut pb::Change,
    validator: &dyn Validator,
    check_time: impl Fn() -> Result<(), E>,
) -> Result<(), E> {
    for table in &mut change.tables {
        let Some(description) = Schema::newest()
            .table(&table.table)
            .filter(|table| !table.secrets.is_empty())
        else {
            continue;
        };
        let position = |name: &str| table.columns.iter().position(|column| column == name);
        let (Some(name), Some(backend)) = (position("username"), position("backend")) else {
            continue;
        };
        let secrets: Vec<(&str, usize)> = description
            .secrets
            .iter()
            .filter_map(|secret| Some((*secret, position(secret)?)))
            .collect();
        let mut stored = Stored::new();
        for row in &mut table.rows {
            // If the statement changed a row twice, the second old row must match the first new row as stored.
            if let Some((_, hashed)) = text(&row.old, name)
                .and_then(|name| stored.get(name))
                .filter(|(left, _)| *left == row.old)
            {
                row.old.clone_from(hashed);
            }
            if row.new.get(backend).and_then(|value| value.kind.as_ref())
                != Some(&pb::value::Kind::Integer(0))
            {
                continue;
            }
            check_time()?;
            let left = row.new.clone();
            for (secret, at) in &secrets {
                if let Some(hash) = text(&row.new, *at)
                    .and_then(|clear| validator.stored_secret(&table.table, secret, clear))
                {
                    row.new[*at] = pb::Value {
                        kind: Some(pb::value::Kind::Text(hash)),
                    };
                }
            }
            if let Some(name) = text(&left, name).filter(|_| left != row.new) {
                stored.insert(name.to_owned(), (left.clone(), row.new.clone()));
            }
        }
    }
    Ok(())
}

fn text(row: &[pb::Value], at: usize) -> Option<&str> {
    match row.get(at)?.kind.as_ref()? {
        pb::value::Kind::Text(text) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_store::command::TableRows;

    use super::*;

    struct Reverse;

    impl Validator for Reverse {
        fn validate(&self, _module: &str, _tables: &[TableRows]) -> Result<Vec<String>, String> {
            Ok(Vec::new())
        }

        fn stored_secret(&self, _table: &str, column: &str, clear: &str) -> Option<String> {
            (column == "password").then(|| clear.chars().rev().collect())
        }
    }

    fn row(password: &str, backend: i64) -> Vec<pb::Value> {
        let kinds = [
            pb::value::Kind::Text("ann".into()),
            pb::value::Kind::Text(password.into()),
            pb::value::Kind::Integer(backend),
        ];
        kinds.map(|kind| pb::Value { kind: Some(kind) }).to_vec()
    }

    #[test]
    fn only_passwords_that_no_server_asks_for_are_hashed() {
        let rows = [
            (vec![], row("secret", 1), vec![], row("secret", 1)),
            (vec![], row("secret", 0), vec![], row("terces", 0)),
            // The row changes again within the statement, and is then deleted.
            (
                row("secret", 0),
                row("other", 0),
                row("terces", 0),
                row("rehto", 0),
            ),
            (row("other", 0), vec![], row("rehto", 0), vec![]),
            // An old row keeps the clear password that an earlier build stored.
            (row("old", 0), row("new", 0), row("old", 0), row("wen", 0)),
        ];
        let columns = ["username", "password", "backend"]
            .map(str::to_owned)
            .to_vec();
        let change = |rows: Vec<pb::RowChange>| pb::Change {
            tables: vec![pb::TableChange {
                table: "mysql_users".into(),
                columns: columns.clone(),
                rows,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut found = change(
            rows.iter()
                .cloned()
                .map(|(old, new, ..)| pb::RowChange { old, new })
                .collect(),
        );
        assert_eq!(
            hash_unused(&mut found, &Reverse, || Ok::<_, ()>(())),
            Ok(())
        );
        assert_eq!(
            found,
            change(
                rows.into_iter()
                    .map(|(.., old, new)| pb::RowChange { old, new })
                    .collect()
            )
        );
        assert_eq!(
            hash_unused(&mut found, &Reverse, || Err("late")),
            Err("late")
        );
    }
}
