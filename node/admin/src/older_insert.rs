//! Keeps `INSERT INTO t VALUES (…)` working after a feature level has added columns to `t`.

use quorumsql_sql::lexer::{Token, tokens};
use quorumsql_store::tables::Schema;

/// Adds a column list to an INSERT that has none, if the rows fit the table of an earlier feature
/// level.
pub(crate) fn with_column_list(schema: &Schema, table: &str, sql: &str) -> Option<String> {
    let width = schema.table(table)?.columns.len();
    let layouts = (0..schema.version).filter_map(|level| Schema::at(level).table(table));
    let mut narrower = layouts.filter(|it| it.columns.len() < width).peekable();
    narrower.peek()?;
    let found = tokens(sql);
    let follows_name =
        |pair: &[Token<'_>]| pair[1].is("VALUES") && pair[0].unquoted().eq_ignore_ascii_case(table);
    let at = found.windows(2).position(follows_name)? + 1;
    let count = values_in_first_row(&found[at + 1..]);
    let layout = narrower.find(|it| it.columns.len() == count)?;
    let (head, rows) = sql.split_at(found[at].start);
    Some(format!("{head}({}) {rows}", layout.column_list()))
}

fn values_in_first_row(rows: &[Token<'_>]) -> usize {
    let mut depth = 0;
    let mut count = 1;
    for token in rows {
        depth += i32::from(token.is_sign('(')) - i32::from(token.is_sign(')'));
        if depth <= 0 {
            break;
        }
        count += usize::from(depth == 1 && token.is_sign(','));
    }
    count
}
