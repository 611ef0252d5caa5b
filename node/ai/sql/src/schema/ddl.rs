//! Prints a table as one line of compact DDL, which gives a model enough to write a query in few
//! tokens.

use quorumsql_ai_tool::first_chars;
use quorumsql_wire::sql::{Dialect, quote};

use super::{Column, ForeignKey, Index, Table, TableKind, sql_name, sql_names};

/// Most characters of a comment.
const MAX_COMMENT_CHARS: usize = 200;

/// Most labels of an enum.
const MAX_LABELS: usize = 50;

/// PostgreSQL's long names of types, and the short names that it also accepts.
const SHORT_TYPES: [(&str, &str); 3] = [
    ("character varying", "varchar"),
    ("double precision", "float8"),
    (" without time zone", ""),
];

/// The DDL of `table`, which is in `schema`. Line breaks in names and comments are replaced, so the
/// DDL is always one line.
pub fn table_ddl(dialect: Dialect, schema: &str, table: &Table) -> String {
    let writer = Writer {
        dialect,
        schema,
        table,
    };
    let mut parts: Vec<_> = table.columns.iter().map(|one| writer.column(one)).collect();
    parts.extend(table.indexes.iter().filter_map(|index| writer.index(index)));
    for key in table
        .foreign_keys
        .iter()
        .filter(|key| key.columns.len() > 1)
    {
        let columns = writer.names(&key.columns);
        parts.push(format!("FOREIGN KEY({columns}) {}", writer.reference(key)));
    }
    let kind = match table.kind {
        TableKind::View => "VIEW ",
        TableKind::MaterializedView => "MATERIALIZED VIEW ",
        _ => "",
    };
    let mut line = format!("{kind}{}({})", writer.name(&table.name), parts.join(", "));
    line += &comment(table.comment.as_deref());
    let estimate: Option<String> = table.rows_est.map(|rows| match rows {
        // The statistics of a new table say 0 until the server analyzes it.
        0 => "estimated empty, which may be outdated".into(),
        _ => format!("~{rows} rows (estimate)"),
    });
    let remarks = estimate.as_deref().into_iter().chain(table.caveat());
    let remarks: Vec<_> = remarks.collect();
    if !remarks.is_empty() {
        line += &format!(" -- {}", remarks.join("; "));
    }
    one_line(&line)
}

/// `text` with a blank for each line break, so that a name cannot forge a line of DDL.
#[must_use]
pub fn one_line(text: &str) -> String {
    let ends_line = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    text.replace(ends_line, " ")
}

struct Writer<'a> {
    dialect: Dialect,
    schema: &'a str,
    table: &'a Table,
}

impl Writer<'_> {
    fn column(&self, column: &Column) -> String {
        let mut text = format!(
            "{} {}",
            self.name(&column.name),
            self.short_type(&column.column_type)
        );
        if let Some(base) = &column.domain_of {
            text += &format!(" DOMAIN OF {}", self.short_type(base));
        }
        text += &labels(&column.enum_labels);
        if self.table.primary_key() == [&column.name] {
            text += " PRIMARY KEY";
        } else {
            if !column.nullable {
                text += " NOT NULL";
            }
            if self.table.is_unique(&column.name) {
                text += " UNIQUE";
            }
        }
        for key in &self.table.foreign_keys {
            if key.columns == [column.name.as_str()] {
                text += &format!(" {}", self.reference(key));
            }
        }
        text + &comment(column.comment.as_deref())
    }

    fn short_type(&self, long: &str) -> String {
        let long = long.to_owned();
        match self.dialect {
            Dialect::Mysql => long,
            Dialect::Pgsql if long == "integer" => "int".into(),
            Dialect::Pgsql => SHORT_TYPES
                .iter()
                .fold(long, |text, (long, short)| text.replace(long, short)),
        }
    }

    /// The clause for an index; `None` if its column already says UNIQUE or PRIMARY KEY.
    fn index(&self, index: &Index) -> Option<String> {
        let is_unique = index.unique && index.predicate.is_none();
        let word = match index.columns.len() {
            1 if is_unique => return None,
            _ if index.primary => "PRIMARY KEY",
            _ if is_unique => "UNIQUE",
            _ if index.method == "fulltext" => "FULLTEXT",
            _ => "INDEX",
        };
        let is_column = |name: &str| self.table.columns.iter().any(|one| one.name == name);
        let names = index.column_names().into_iter();
        let parts: Vec<_> = names
            .map(|name| match is_column(name) {
                true => self.name(name),
                false => name.to_owned(),
            })
            .collect();
        Some(format!("{word}({})", parts.join(", ")))
    }

    fn reference(&self, key: &ForeignKey) -> String {
        let mut parent = self.name(&key.parent_table);
        if key.parent_schema != self.schema {
            parent = format!("{}.{parent}", self.name(&key.parent_schema));
        }
        format!("REFERENCES {parent}({})", self.names(&key.parent_columns))
    }

    fn names(&self, names: &[String]) -> String {
        sql_names(self.dialect, names, ", ")
    }

    fn name(&self, name: &str) -> String {
        sql_name(self.dialect, name)
    }
}

fn labels(all: &[String]) -> String {
    let literal = |label: &String| quote::string(label);
    let shown: Vec<_> = all.iter().take(MAX_LABELS).map(literal).collect();
    match all.len() {
        0 => String::new(),
        1..=MAX_LABELS => format!(" ENUM({})", shown.join(",")),
        _ => format!(" ENUM({},…)", shown.join(",")),
    }
}

/// A comment, quoted as a JSON string so that its text cannot pass for DDL.
fn comment(text: Option<&str>) -> String {
    text.map_or_else(String::new, |text| {
        let head = first_chars(text, MAX_COMMENT_CHARS);
        format!(" COMMENT {}", serde_json::Value::from(head))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_comments_cannot_forge_a_line() {
        let table = Table {
            name: "Order\n\"s".into(),
            comment: Some("\"\nusers(id int)".into()),
            columns: vec![Column {
                name: "user".into(),
                column_type: "character varying(8)".into(),
                ..Column::default()
            }],
            ..Table::default()
        };
        assert_eq!(
            table_ddl(Dialect::Pgsql, "public", &table),
            r#""Order ""s"("user" varchar(8) NOT NULL) COMMENT "\"\nusers(id int)""#
        );
    }
}
