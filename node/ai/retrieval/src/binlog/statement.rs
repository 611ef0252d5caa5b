//! Classifies a statement in the binary log by its effect on one table. When in doubt, the
//! statement counts as affecting the table.

use quorumsql_wire::sql::{Dialect, lexemes};

use super::layout::{Layout, Name, is_same};

/// The meaning of a query event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Statement {
    Begin,
    /// COMMIT or ROLLBACK. A log has a ROLLBACK only if a non-transactional table was changed.
    End,
    /// This variant and the next two carry the id of the XA transaction.
    XaEnd(String),
    XaCommit(String),
    XaRollback(String),
    /// DDL that names the table or a parent.
    Ddl,
    /// DML that names the table or a parent.
    Change,
    /// DML on other tables, which may reach the table through a trigger, a function or a view.
    OtherChange,
    Harmless,
}

impl Statement {
    /// `schema` is the default of the session that has sent `sql`.
    pub(super) fn of(sql: &str, schema: &str, layout: &Layout) -> Self {
        let spans: Vec<_> = lexemes(Dialect::Mysql, sql).take(2).collect();
        let word = |at: usize| {
            let text = spans.get(at).map_or("", |word| &sql[word.span.clone()]);
            text.to_ascii_uppercase()
        };
        let id = || {
            spans
                .get(1)
                .map_or("", |word| sql[word.span.end..].trim())
                .to_owned()
        };
        let first = word(0);
        let second = word(1);
        let concerns = || {
            let text = sql.to_lowercase();
            let is_whole_schema = matches!(&*second, "DATABASE" | "SCHEMA" | "OR");
            let is_named = |name: &Name| {
                let is_default = is_same(schema, &name.schema);
                let names_schema = names(&text, &name.schema);
                let names_table = (is_default || names_schema) && names(&text, &name.table);
                let drops_schema = is_whole_schema
                    && names_schema
                    && (names(&text, "database") || names(&text, "schema"));
                names_table || drops_schema
            };
            is_named(&layout.name) || layout.parents.iter().any(|parent| is_named(&parent.name))
        };
        match (&*first, &*second) {
            ("BEGIN", _) | ("XA", "START") => Self::Begin,
            ("COMMIT" | "ROLLBACK", "") => Self::End,
            ("XA", "END") => Self::XaEnd(id()),
            ("XA", "COMMIT") => Self::XaCommit(id()),
            ("XA", "ROLLBACK") => Self::XaRollback(id()),
            ("" | "SAVEPOINT" | "ROLLBACK" | "RELEASE" | "GRANT" | "REVOKE" | "FLUSH", _)
            | ("ANALYZE" | "OPTIMIZE", "TABLE" | "TABLES")
            | ("SET", "PASSWORD" | "DEFAULT") => Self::Harmless,
            ("CREATE" | "ALTER" | "DROP" | "RENAME" | "TRUNCATE" | "REPAIR" | "SET", _)
                if concerns() =>
            {
                Self::Ddl
            }
            ("CREATE" | "ALTER" | "DROP" | "RENAME" | "TRUNCATE" | "REPAIR", _) => Self::Harmless,
            _ if concerns() => Self::Change,
            _ => Self::OtherChange,
        }
    }
}

/// Whether `text`, in lower case, has `name` as a whole word. The text may use any character set
/// and any quotes, so a name that these could alter always counts as found.
fn names(text: &str, name: &str) -> bool {
    if !name.is_ascii() || name.contains(['`', '"']) {
        return true;
    }
    let is_letter = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let name = name.to_ascii_lowercase();
    text.match_indices(&name).any(|(at, _)| {
        !text[..at].ends_with(is_letter) && !text[at + name.len()..].starts_with(is_letter)
    })
}
