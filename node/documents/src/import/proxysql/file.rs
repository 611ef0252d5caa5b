//! Reads and writes `proxysql.cnf`. The file's lists differ from the tables in a few names and
//! defaults.

use std::path::Path;

use quorumsql_store::tables::{Schema, TableDescription};

use super::rename;
use crate::import::FindingClass::{Changed, Ignored, NeedsDecision};
use crate::import::files::{FileScope, SourceText};
use crate::import::{Import, ImportError};
use crate::stored::{self, RowError};
use crate::tree::Tree;
use crate::{Document, DocumentError, Lines, MEMBERS, Row, libconfig, spelling};

/// Reads the whole file, under the names of the tables. [`Import::check`] reports the mistakes.
pub fn read(path: &Path, scope: FileScope<'_>) -> Result<Import, ImportError> {
    let source = SourceText::read(path, "@include", scope)?;
    let (settings, lines) = libconfig::parse(&source.text).map_err(|error| source.locate(error))?;
    if settings.is_empty() {
        return Err(ImportError::Empty(path.to_owned()));
    }
    let mut file = ConfigFile {
        source,
        lines,
        import: Import::default(),
    };
    for (name, tree) in settings {
        file.add_setting(&name.to_ascii_lowercase(), tree);
    }
    let ConfigFile {
        source,
        lines,
        mut import,
    } = file;
    let Document { tables, variables } = &import.document;
    for name in variables.keys().chain(tables.keys()) {
        if let Some(line) = lines.of_name(name) {
            import.places.add_name(name, source.place(line));
        }
    }
    Ok(import)
}

/// A file that is being imported.
struct ConfigFile {
    source: SourceText,
    lines: Lines,
    import: Import,
}

impl ConfigFile {
    fn add_setting(&mut self, section: &str, tree: Tree) {
        let name = if section == "restapi" {
            "restapi_routes"
        } else {
            section
        };
        let table = Schema::newest().table(name);
        let is_section = table.is_some() || section.ends_with("_variables");
        if !is_section && !matches!(tree, Tree::List(_) | Tree::Group(_)) {
            let why = "settings of the process are in each node's configuration file";
            return self.import.report(Ignored, section, why);
        }
        if let Err(error) = self.import.document.add_section(section, tree) {
            return self.note_mistake(name, self.lines.locate(error));
        }
        let Some(mut rows) = self.import.document.tables.remove(section) else {
            return;
        };
        rows.iter_mut().for_each(|row| translate(name, row));
        if let Some(table) = table.filter(|table| table.name != MEMBERS) {
            match self.usable_rows(section, table, rows) {
                Ok(usable) => rows = usable,
                Err(error) => return self.note_mistake(name, error),
            }
        }
        self.import.document.tables.insert(name.to_owned(), rows);
    }

    fn note_mistake(&mut self, table: &str, error: DocumentError) {
        let error = self.source.locate(error);
        self.import.mistakes.push((table.to_owned(), error));
    }

    /// The rows that ProxySQL would use. ProxySQL skips a server without a hostgroup, and a later
    /// row replaces an earlier row with the same key.
    fn usable_rows(
        &mut self,
        section: &str,
        table: &TableDescription,
        rows: Vec<Row>,
    ) -> Result<Vec<Row>, DocumentError> {
        let scratch = stored::scratch(table)?;
        let mut usable = Vec::new();
        for (at, mut row) in rows.into_iter().enumerate().rev() {
            let line = self.lines.of_row(section, at + 1).unwrap_or(1);
            let mut report = |class, what: &str| {
                let explanation = format!("{}: {what}", self.source.place(line));
                self.import.report(class, table.name, explanation);
            };
            if table.name.ends_with("sql_servers") && !row.contains_key("hostgroup_id") {
                report(
                    NeedsDecision,
                    "left out, as by ProxySQL: the server has no hostgroup",
                );
                continue;
            }
            normalize_values(table, &mut row);
            let mut known = row.clone();
            known.retain(|name, _| table.column(name).is_some());
            match stored::insert(&scratch, table, &known) {
                Ok(()) => {
                    let place = self.source.place(line);
                    self.import.places.add_row(table.name, &row, place);
                    usable.push(row);
                }
                Err(RowError::Duplicate(_)) => {
                    report(
                        Changed,
                        "replaced by a later row with the same key, as in ProxySQL",
                    );
                }
                Err(RowError::Invalid(why)) => {
                    return Err(DocumentError::syntax(line, format!("{section}: {why}")));
                }
            }
        }
        usable.reverse();
        Ok(usable)
    }
}

/// Gives a row the column names and the defaults of its table.
fn translate(table: &str, row: &mut Row) {
    rename(row, "address", "hostname");
    rename(row, "hostgroup", "hostgroup_id");
    if table == "restapi_routes" {
        rename(row, "interval_ms", "timeout_ms");
    }
    if table.ends_with("_query_rules") {
        row.entry("active".into()).or_insert(Some("1".into()));
    }
}

/// Normalizes the spelling of booleans and keywords, so that the rest of the import can compare
/// them.
fn normalize_values(table: &TableDescription, row: &mut Row) {
    for (name, cell) in row {
        let (Some(column), Some(text)) = (table.column(name), cell) else {
            continue;
        };
        if stored::is_integer(column) {
            *text = spelling::number(text).to_owned();
        } else if let Some(word) = spelling::word(column, text) {
            *text = word.to_owned();
        }
    }
}

/// Writes `document` as `proxysql.cnf`. The rows must have all their columns, because the file's
/// defaults differ from the tables' defaults.
pub fn write(mut document: Document) -> String {
    if let Some(rows) = document.tables.remove("restapi_routes") {
        document.tables.insert("restapi".into(), rows);
    }
    for row in document.tables.values_mut().flatten() {
        // An omitted `re_modifiers` would be read as CASELESS.
        if let Some(modifiers) = row.get_mut("re_modifiers") {
            modifiers.get_or_insert_default();
        }
    }
    libconfig::write(&document)
}
