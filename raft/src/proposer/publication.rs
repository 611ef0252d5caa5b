//! What a LOAD would put into RUNTIME, and whether it may: rules with their expressions take their time, so this runs when nothing
//! waits for it but other changes of the configuration.

use quorumsql_proto::log as pb;
use quorumsql_store::command::{Layer, Rejection, TableRows, Validator};
use quorumsql_store::state_machine::row;
use quorumsql_store::tables::{ModuleDescription, Schema};

/// The rows that would be in RUNTIME, module by module.
#[derive(Debug)]
pub(super) struct Publication {
    schema: &'static Schema,
    modules: Vec<ModuleRows>,
}

#[derive(Debug)]
struct ModuleRows {
    module: &'static ModuleDescription,
    rows: Vec<TableRows>,
    /// The rows of the modules that it refers to.
    referred: Vec<TableRows>,
}

impl ModuleRows {
    fn read(
        connection: &rusqlite::Connection,
        schema: &'static Schema,
        module: &'static ModuleDescription,
    ) -> rusqlite::Result<Self> {
        let mut referred = Vec::new();
        for other in module
            .refers_to()
            .iter()
            .filter_map(|name| schema.module(name))
        {
            referred.extend(module_rows(connection, schema, other)?);
        }
        Ok(Self {
            module,
            rows: module_rows(connection, schema, module)?,
            referred,
        })
    }
}

impl Publication {
    /// Reads them where the LOADs have been tried.
    pub(super) fn read(
        connection: &rusqlite::Connection,
        schema: &'static Schema,
        loads: &[&pb::LayerCopy],
    ) -> rusqlite::Result<Self> {
        let loaded = |module: &&ModuleDescription| {
            loads
                .iter()
                .flat_map(|load| &load.modules)
                .any(|loaded| loaded.name == module.name)
        };
        let modules = schema.modules.iter().filter(loaded);
        let modules = modules.map(|module| ModuleRows::read(connection, schema, module));
        Ok(Self {
            schema,
            modules: modules.collect::<rusqlite::Result<_>>()?,
        })
    }

    /// Warnings for the client, or the first row that is wrong.
    pub(super) fn validate(&self, validator: &dyn Validator) -> Result<Vec<String>, Rejection> {
        let mut warnings = Vec::new();
        for ModuleRows {
            module,
            rows,
            referred,
        } in &self.modules
        {
            let checked = self
                .schema
                .check_variables(module, rows)
                .and_then(|()| validator.check_level(self.schema.version, rows))
                .and_then(|()| validator.validate(module.name, rows))
                .and_then(|warnings| {
                    validator.check_references(module.name, rows, referred)?;
                    Ok(warnings)
                });
            let refused = |reason: String| Rejection::invalid_row(module.name, &reason);
            warnings.extend(checked.map_err(refused)?);
        }
        Ok(warnings)
    }
}

fn module_rows(
    connection: &rusqlite::Connection,
    schema: &'static Schema,
    module: &ModuleDescription,
) -> rusqlite::Result<Vec<TableRows>> {
    let mut found = Vec::new();
    for table in module.tables.iter().filter_map(|name| schema.table(name)) {
        let mut rows = row::fetch_all(connection, table, Layer::Runtime)?;
        rows.retain(|row| module.owns(row.first()));
        found.push(TableRows {
            table: table.name.into(),
            columns: table.column_names(),
            rows,
        });
    }
    Ok(found)
}
