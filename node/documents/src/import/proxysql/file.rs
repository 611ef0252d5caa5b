//! `proxysql.cnf`, in both directions. Its lists differ from the tables in a few names and defaults.

use std::path::Path;

use super::rename;
use crate::import::files::{FileScope, SourceText};
use crate::import::{FindingClass, Import, ImportError};
use crate::tree::Tree;
use crate::{Document, libconfig};

/// All that the file says, under the names of the tables.
pub fn read(path: &Path, scope: FileScope<'_>) -> Result<Import, ImportError> {
    let source = SourceText::read(path, "@include", scope)?;
    let settings = libconfig::parse(&source.text).map_err(|error| source.locate(error))?;
    let (sections, scalars): (Vec<_>, Vec<_>) = settings
        .into_iter()
        .partition(|(_, tree)| matches!(tree, Tree::List(_) | Tree::Group(_)));
    let mut document = Document::from_sections(sections).map_err(|error| source.locate(error))?;
    rename_table(&mut document, "restapi", "restapi_routes");
    for (table, rows) in &mut document.tables {
        for row in rows {
            rename(row, "address", "hostname");
            rename(row, "hostgroup", "hostgroup_id");
            if table.ends_with("_query_rules") {
                row.entry("active".into()).or_insert(Some("1".into()));
            }
        }
    }
    let mut import = Import {
        document,
        findings: Vec::new(),
    };
    for (name, _) in scalars {
        import.report(
            FindingClass::Ignored,
            &name,
            "settings of the process are in each node's bootstrap file",
        );
    }
    Ok(import)
}

/// The text of a file. The rows must have all their columns, because the file's defaults are not the tables'.
pub fn write(mut document: Document) -> String {
    rename_table(&mut document, "restapi_routes", "restapi");
    for row in document.tables.values_mut().flatten() {
        // If it were left out, it would be read as CASELESS.
        if let Some(modifiers) = row.get_mut("re_modifiers") {
            modifiers.get_or_insert_default();
        }
    }
    libconfig::write(&document)
}

fn rename_table(document: &mut Document, from: &str, to: &str) {
    if let Some(rows) = document.tables.remove(from) {
        document.tables.insert(to.to_owned(), rows);
    }
}
