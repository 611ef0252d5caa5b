//! Rewrites qualified names such as `disk.mysql_servers` to the physical tables behind them.
//!
//! The rest of the statement stays byte for byte as it was written.

use std::ops::Range;

use crate::command::Layer;
use crate::lexer::{Kind, Token, sqlite_tokens};
use crate::tables::Schema;

/// The name that a token stands for. `None` for other tokens, and if the closing quote is missing.
fn name_of(token: &Token<'_>) -> Option<String> {
    let is_name = match token.text.as_bytes() {
        [b'"', .., b'"'] | [b'`', .., b'`'] | [b'[', .., b']'] => true,
        _ => token.kind == Kind::Word,
    };
    is_name.then(|| token.unquoted())
}

/// Replaces each `schema.name` for which `resolve(schema, name)` returns a new name. `resolve` gets
/// both as written, without quotes.
///
/// Qualified columns follow their table: if a statement uses `disk.t` and no other table `t`, then
/// `t.column` is renamed too, as if a database `disk` existed.
#[must_use]
pub fn rewrite_qualified(sql: &str, resolve: impl Fn(&str, &str) -> Option<String>) -> String {
    let tokens = sqlite_tokens(sql);
    let is_dot = |position: usize| tokens.get(position).is_some_and(|token| token.is_sign('.'));
    let name = |position: usize| tokens.get(position).and_then(name_of);
    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    let mut renamed: Vec<(String, String)> = Vec::new();
    let mut kept: Vec<String> = Vec::new();
    let mut columns: Vec<(usize, String)> = Vec::new();
    let mut position = 0;
    while position < tokens.len() {
        let Some(first) = name(position) else {
            position += 1;
            continue;
        };
        let qualified = is_dot(position + 1);
        let replacement = if qualified {
            name(position + 2).and_then(|second| Some((resolve(&first, &second)?, second)))
        } else {
            None
        };
        match replacement {
            Some((new, old)) => {
                let range = tokens[position].start..tokens[position + 2].end();
                edits.push((range, new.clone()));
                if new.eq_ignore_ascii_case(&old) {
                    kept.push(old.to_ascii_lowercase());
                } else {
                    renamed.push((old.to_ascii_lowercase(), new));
                }
                position += 3;
            }
            None if qualified => {
                columns.push((position, first.to_ascii_lowercase()));
                position += 3;
            }
            None => {
                kept.push(first.to_ascii_lowercase());
                position += 1;
            }
        }
    }
    for (position, table) in columns {
        if let Some((_, new)) = renamed.iter().find(|(old, _)| *old == table)
            && !kept.contains(&table)
        {
            edits.push((tokens[position].start..tokens[position].end(), new.clone()));
        }
    }
    apply_edits(sql, edits)
}

fn apply_edits(sql: &str, mut edits: Vec<(Range<usize>, String)>) -> String {
    edits.sort_by_key(|(range, _)| range.start);
    let mut text = String::with_capacity(sql.len() + 16 * edits.len());
    let mut position = 0;
    for (range, new) in edits {
        text.push_str(&sql[position..range.start]);
        text.push_str(&new);
        position = range.end;
    }
    text.push_str(&sql[position..]);
    text
}

/// Resolves `main.t`, `disk.t` or `main.runtime_t` of a replicated table to the physical table or
/// its runtime mirror. `None` for other names.
#[must_use]
pub fn replicated_name(schema: &str, name: &str) -> Option<String> {
    let bare = name
        .get(.."runtime_".len())
        .filter(|prefix| prefix.eq_ignore_ascii_case("runtime_"))
        .map(|prefix| &name[prefix.len()..]);
    let tables = Schema::newest();
    match (schema.to_ascii_lowercase().as_str(), bare) {
        ("main", Some(bare)) => tables.table(bare).map(|table| table.runtime_name()),
        ("main", None) => tables.table(name).map(|table| table.name.to_string()),
        ("disk", None) => tables.table(name).map(|table| table.physical(Layer::Disk)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_qualified_names_of_known_tables_change() {
        let cases = [
            (
                "SELECT * FROM disk.mysql_servers",
                "SELECT * FROM disk_mysql_servers",
            ),
            (
                "select 1 from DISK . `Mysql_Servers` s",
                "select 1 from disk_mysql_servers s",
            ),
            (
                "INSERT INTO main.mysql_servers SELECT * FROM disk.mysql_servers",
                "INSERT INTO mysql_servers SELECT * FROM disk_mysql_servers",
            ),
            (
                "SELECT 'disk.mysql_servers', \"disk.mysql_servers\" -- disk.mysql_servers\n",
                "SELECT 'disk.mysql_servers', \"disk.mysql_servers\" -- disk.mysql_servers\n",
            ),
            (
                "/* disk.mysql_users */ SELECT x'00', 'it''s disk.mysql_users'",
                "/* disk.mysql_users */ SELECT x'00', 'it''s disk.mysql_users'",
            ),
            (
                "DELETE FROM disk.mysql_servers WHERE mysql_servers.port=1",
                "DELETE FROM disk_mysql_servers WHERE disk_mysql_servers.port=1",
            ),
            (
                "SELECT mysql_servers.port FROM mysql_servers JOIN disk.mysql_servers d ON d.port=mysql_servers.port",
                "SELECT mysql_servers.port FROM mysql_servers JOIN disk_mysql_servers d ON d.port=mysql_servers.port",
            ),
            (
                "SELECT disk.mysql_users.username FROM disk.mysql_users",
                "SELECT disk_mysql_users.username FROM disk_mysql_users",
            ),
            (
                "SELECT disk.port FROM mysql_servers AS disk",
                "SELECT disk.port FROM mysql_servers AS disk",
            ),
            (
                "SELECT * FROM main.runtime_mysql_users",
                "SELECT * FROM runtime_mysql_users",
            ),
            (
                "SELECT * FROM disk.no_such, main.sqlite_master",
                "SELECT * FROM disk.no_such, main.sqlite_master",
            ),
            (
                "SELECT #a FROM disk.mysql_users, disk.[mysql_usersx",
                "SELECT #a FROM disk_mysql_users, disk.[mysql_usersx",
            ),
            ("SELECT 1.5, ?1, :a, 'open", "SELECT 1.5, ?1, :a, 'open"),
        ];
        for (sql, expected) in cases {
            assert_eq!(rewrite_qualified(sql, replicated_name), expected);
        }
    }
}
