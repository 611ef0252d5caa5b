//! Builds the statements that a server runs in place of a statement with `DISTANCE()`.
//!
//! Each keeps all parameters of the client's statement, in their order. So the client's values are
//! passed on as they came, and never become SQL.

use std::ops::Range;

use quorumsql_wire::sql::NearestRows;
use quorumsql_wire::sql::quote::mysql_identifier;

use super::keys::KeyType;
use super::{IndexedColumn, Neighbor};

impl IndexedColumn {
    fn path(&self) -> String {
        format!(
            "{}.{}",
            mysql_identifier(&self.schema),
            mysql_identifier(&self.table)
        )
    }

    /// A query that fails unless the account may read all indexed columns. It reads no table row,
    /// and returns one row that begins with the key's character set and the key column.
    pub fn rights_check(&self) -> String {
        let table = self.path();
        let column = |name: &String| format!(", {table}.{}", mysql_identifier(name));
        let names = [&self.key].into_iter().chain(&self.columns);
        let key = mysql_identifier(&self.key);
        let columns = names.map(column).collect::<String>();
        format!(
            "SELECT CAST(CHARSET({table}.{key}) AS BINARY){columns} \
             FROM (SELECT 1) AS one_row_to_join LEFT JOIN {table} ON 0 = 1 LIMIT 1"
        )
    }

    /// A query whose second column shows whether the table's name refers to a temporary table.
    pub fn definition(&self) -> String {
        format!("SHOW CREATE TABLE {}", self.path())
    }
}

/// Whether the result of [`IndexedColumn::definition`] certainly describes a permanent table or a view.
pub fn is_permanent(definition: &[u8]) -> bool {
    // Results may be in UTF-16 or UTF-32.
    let letters = definition.iter().copied().filter(|byte| *byte != 0);
    let start: Vec<u8> = letters.take(16).collect();
    start.starts_with(b"CREATE ") && start != b"CREATE TEMPORARY"
}

/// Derives the emulation's statements from a client's statement and its table's key column.
pub struct Rewriter<'a> {
    sql: &'a [u8],
    shape: &'a NearestRows,
    /// The key column, qualified so that it cannot be mistaken for an alias in the select list.
    key: Vec<u8>,
    /// The type of the key column.
    pub key_type: KeyType,
}

impl<'a> Rewriter<'a> {
    /// `shape` locates the clauses of `sql`, and `key` is the name of the key column.
    pub fn new(sql: &'a [u8], shape: &'a NearestRows, key: &str, key_type: KeyType) -> Self {
        let key = [
            &sql[shape.qualifier.clone()],
            b".",
            mysql_identifier(key).as_bytes(),
        ]
        .concat();
        Self {
            sql,
            shape,
            key,
            key_type,
        }
    }

    /// A query for up to `limit` keys of rows that meet the condition, optionally only `among` the
    /// given rows.
    pub fn matching_keys_query(&self, among: Option<&[Neighbor]>, limit: usize) -> Vec<u8> {
        let (before, behind) = self.key_type.selection();
        let parts: [&[u8]; 9] = [
            b"SELECT ",
            before.as_bytes(),
            &self.key,
            behind.as_bytes(),
            b" FROM ",
            &self.sql[self.shape.from.clone()],
            &self.filter(among, &self.always_true(0..self.shape.from.start)),
            &self
                .always_true(self.shape.order.start..self.sql.len())
                .into_bytes(),
            &format!(" LIMIT {limit}").into_bytes(),
        ];
        parts.concat()
    }

    /// The client's statement, restricted to `rows`. It orders by rank instead of distance, so that
    /// pagination is stable for rows at equal distance.
    pub fn answering(&self, rows: &[Neighbor]) -> Vec<u8> {
        let sql = self.sql;
        let shape = self.shape;
        let mut text = Vec::new();
        let mut copied = 0;
        if let Some((first, others)) = shape.selected.split_first() {
            let distances = self.case(rows, |_, row| format!("{:e}", row.distance));
            for call in [first].into_iter().chain(others) {
                // Stop before many calls can fill the memory; the caller rejects the oversized
                // text.
                if text.len() > super::MAX_BYTES {
                    return text;
                }
                text.extend(&sql[copied..call.span.start]);
                text.extend(self.in_place_of(call.span.clone(), &distances));
                if call.is_unnamed {
                    text.extend(b"AS `distance` ");
                }
                copied = call.span.end;
            }
        }
        text.extend(&sql[copied..shape.from.end]);
        text.extend(self.filter(Some(rows), ""));
        text.extend(b" ORDER BY");
        let ranks = self.case(rows, |rank, _| rank.to_string());
        text.extend(self.in_place_of(shape.order.clone(), &ranks));
        text.extend(&sql[shape.order.end..]);
        text
    }

    fn parameters_in(&self, span: Range<usize>) -> usize {
        let before = |end| self.shape.parameters.partition_point(|at| *at < end);
        before(span.end) - before(span.start)
    }

    /// Conditions without an effect, which take the parameters in `span`.
    fn always_true(&self, span: Range<usize>) -> String {
        " AND ISNULL(?) < 2".repeat(self.parameters_in(span))
    }

    /// The number `value`, as an expression that takes the parameters in `span`.
    fn in_place_of(&self, span: Range<usize>, value: &[u8]) -> Vec<u8> {
        let zeros = " + 0 * ISNULL(?)".repeat(self.parameters_in(span));
        [b" (", value, zeros.as_bytes(), b") "].concat()
    }

    /// The WHERE clause. `leading` goes before the client's condition.
    fn filter(&self, among: Option<&[Neighbor]>, leading: &str) -> Vec<u8> {
        let test = match among {
            None => " IS NOT NULL".to_owned(),
            Some([]) => " IN (NULL)".to_owned(),
            Some(rows) => {
                let keys = rows.iter().map(|row| self.key_type.literal(&row.key));
                format!(" IN ({})", keys.collect::<Vec<_>>().join(","))
            }
        };
        let mut text = [
            b" WHERE ",
            &self.key[..],
            test.as_bytes(),
            leading.as_bytes(),
        ]
        .concat();
        if let Some(condition) = self.shape.condition.clone() {
            text.extend([b" AND (", &self.sql[condition], b")"].concat());
        }
        text
    }

    fn case(&self, rows: &[Neighbor], value: impl Fn(usize, &Neighbor) -> String) -> Vec<u8> {
        let arm = |(rank, row): (usize, &Neighbor)| {
            let key = self.key_type.literal(&row.key);
            format!(" WHEN {key} THEN {}", value(rank, row))
        };
        let arms = match rows {
            [] => " WHEN NULL THEN 0e0".to_owned(),
            _ => rows.iter().enumerate().map(arm).collect(),
        };
        [b"CASE ", &self.key[..], arms.as_bytes(), b" END"].concat()
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{Encoding, ScanOptions, Unsupported, nearest_rows};

    use super::*;

    #[test]
    fn the_condition_stays_whole_and_the_result_has_no_shape() {
        let sql = b"SELECT DISTANCE(v, TO_VECTOR('[1]'), 'DOT') d FROM t x WHERE a OR b # c\n\
                    ORDER BY d LIMIT 1";
        let shape = nearest_rows(sql, &ScanOptions::MYSQL, Encoding::Plain, "", &[]).unwrap();
        let rewriter = Rewriter::new(sql, &shape, "id", KeyType::Number);
        let rows = [Neighbor {
            key: "7".into(),
            distance: -0.5,
        }];
        let text = rewriter.answering(&rows);
        assert_eq!(
            String::from_utf8_lossy(&text),
            "SELECT  (CASE x.`id` WHEN 7 THEN -5e-1 END)  d FROM t x WHERE x.`id` IN (7) \
             AND (a OR b) ORDER BY (CASE x.`id` WHEN 7 THEN 0 END)  LIMIT 1"
        );
        assert_eq!(
            nearest_rows(&text, &ScanOptions::MYSQL, Encoding::Plain, "", &[]),
            Err(Unsupported::SortKey)
        );
    }
}
