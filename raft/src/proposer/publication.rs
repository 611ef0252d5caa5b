//! Validates the rows that a change would put into RUNTIME. Compiling the expressions of rules is slow, so validation
//! runs where only other configuration changes wait.

use std::cell::LazyCell;
use std::path::Path;

use quorumsql_proto::log as pb;
use quorumsql_store::command::{Layer, ModuleChange, Rejection, TableRows, Validator, Value};
use quorumsql_store::failover::{self, Records};
use quorumsql_store::invalid_rows::emptied;
use quorumsql_store::state_machine::row;
use quorumsql_store::tables::{ModuleDescription, Schema, TableDescription};
use rusqlite::{Connection, OpenFlags, OptionalExtension};

use super::stored_faults::accept_if_not_worse;

/// The rows that would be in RUNTIME, module by module.
#[derive(Debug)]
pub(super) struct Publication {
    cause: Cause,
    modules: Vec<ModuleRows>,
    former: FormerState,
}

/// The state with which [`Validator::check_change`] compares the new rows.
#[derive(Debug, Default)]
struct FormerState {
    modules: Vec<FormerModule>,
    failover: Records,
}

/// A module as RUNTIME had it before a LOAD.
#[derive(Debug)]
struct FormerModule {
    name: &'static str,
    rows: Vec<TableRows>,
    is_forced: bool,
}

/// The kinds of change that reach RUNTIME.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Load,
    /// `SET NODE`: the module has only the variable that is set.
    Override,
    Upgrade,
}

#[derive(Debug)]
struct ModuleRows {
    schema: &'static Schema,
    module: &'static ModuleDescription,
    rows: Vec<TableRows>,
    /// The rows of the modules that this module refers to; empty if the change cannot affect the references.
    referred: Vec<TableRows>,
}

/// LOADs that are about to be tried.
pub(super) struct Loads {
    schema: &'static Schema,
    /// Each module with the value of its referring variable before the LOADs.
    modules: Vec<(&'static ModuleDescription, Option<Value>)>,
    former: FormerState,
}

impl Loads {
    /// Records the state before `loads` are applied.
    pub(super) fn note(
        connection: &Connection,
        schema: &'static Schema,
        loads: &[&pb::LayerCopy],
    ) -> rusqlite::Result<Self> {
        let is_loaded = |module: &&ModuleDescription| {
            let mut loaded = loads.iter().flat_map(|load| &load.modules);
            loaded.any(|loaded| loaded.name == module.name)
        };
        let modules = schema.modules.iter().filter(is_loaded);
        let mut former = FormerState::default();
        for module in modules
            .clone()
            .filter(|module| ModuleChange::MODULES.contains(&module.name))
        {
            // The LOAD of a single row may always empty its table, which confirms nothing else.
            let mut forced = loads
                .iter()
                .filter(|load| load.allow_empty && load.only.is_none());
            let is_forced = forced.any(|load| load.modules.iter().any(|it| it.name == module.name));
            former.modules.push(FormerModule {
                name: module.name,
                rows: module_rows(connection, schema, module)?,
                is_forced,
            });
        }
        if (former.modules.iter()).any(|module| module.name.ends_with("SERVERS")) {
            former.failover = failover::read(connection)?.unwrap_or_default();
        }
        let modules = modules.map(|module| Ok((module, referring_value(connection, module)?)));
        Ok(Self {
            schema,
            former,
            modules: modules.collect::<rusqlite::Result<_>>()?,
        })
    }

    /// Reads the new RUNTIME rows from the connection on which the LOADs were tried; `None` if there was no LOAD.
    pub(super) fn read(self, connection: &Connection) -> rusqlite::Result<Option<Publication>> {
        let mut modules = Vec::new();
        for (module, before) in self.modules {
            let refers = module.referring_variable().is_none()
                || referring_value(connection, module)? != before;
            modules.push(ModuleRows::read(connection, self.schema, module, refers)?);
        }
        Ok((!modules.is_empty()).then_some(Publication {
            cause: Cause::Load,
            former: self.former,
            modules,
        }))
    }
}

impl Publication {
    /// Reads all modules from a connection on which the upgrade to `schema` was tried.
    pub(super) fn of_upgrade(
        connection: &Connection,
        schema: &'static Schema,
    ) -> rusqlite::Result<Self> {
        let modules = schema.modules.iter();
        let modules = modules.map(|module| ModuleRows::read(connection, schema, module, true));
        Ok(Self {
            cause: Cause::Upgrade,
            former: FormerState::default(),
            modules: modules.collect::<rusqlite::Result<_>>()?,
        })
    }

    /// The publication of one node's override; `None` if the variable concerns no other module.
    pub(super) fn of_override(
        connection: &Connection,
        schema: &'static Schema,
        op: &pb::NodeOverride,
    ) -> rusqlite::Result<Option<Self>> {
        let (Some(module), Some(value)) = (referring_module(schema, op), &op.value) else {
            return Ok(None);
        };
        let rows = vec![TableRows {
            table: "global_variables".into(),
            columns: vec!["variable_name".into(), "variable_value".into()],
            rows: vec![vec![
                Value::Text(op.name.clone()),
                Value::Text(value.clone()),
            ]],
        }];
        Ok(Some(Self {
            cause: Cause::Override,
            former: FormerState::default(),
            modules: vec![ModuleRows {
                schema,
                module,
                rows,
                referred: referred_rows(connection, schema, module)?,
            }],
        }))
    }

    /// Returns warnings for the client, or the first invalid row. The file `state` has the modules that are not
    /// loaded, and tells after a refusal whether RUNTIME has that fault already.
    pub(super) fn validate(
        &self,
        validator: &dyn Validator,
        state: &Path,
    ) -> Result<Vec<String>, Rejection> {
        let mut warnings = Vec::new();
        for next in &self.modules {
            match self.cause {
                Cause::Load => warnings.extend(
                    next.check_load(validator, state)
                        .map_err(|reason| Rejection::invalid_row(next.module.name, &reason))?,
                ),
                Cause::Override => next
                    .check_override(validator)
                    .map_err(|reason| Rejection::admin(format!("SET NODE refused: {reason}")))?,
                Cause::Upgrade => next.check_upgrade(validator, state).map_err(|reason| {
                    Rejection::admin(format!("the tables cannot be upgraded: {reason}"))
                })?,
            }
            let module = next.module.name;
            if let Some(former) = self.former.modules.iter().find(|it| it.name == module) {
                let checked = validator.check_change(&ModuleChange {
                    module,
                    before: &former.rows,
                    after: &next.rows,
                    referred: &next.referred,
                    failover: &self.former.failover,
                    is_forced: former.is_forced,
                });
                warnings.extend(checked.map_err(|why| Rejection::invalid_row(module, &why))?);
            }
        }
        if matches!(self.cause, Cause::Load) {
            let loaded: Vec<_> = self.modules.iter().map(|next| next.module.name).collect();
            // Each new connection parses the whole schema.
            let stored = Connection::open_with_flags(state, OpenFlags::SQLITE_OPEN_READ_ONLY);
            let stored = stored.inspect_err(log_unread).ok();
            let runtime =
                |module: &str, table: &str| self.runtime_table(stored.as_ref(), module, table);
            warnings.extend(validator.conflicts(&loaded, &runtime));
        }
        Ok(warnings)
    }

    /// A table of RUNTIME as it will be after the change.
    fn runtime_table(
        &self,
        stored: Option<&Connection>,
        module: &str,
        table: &str,
    ) -> Option<TableRows> {
        if let Some(next) = self.modules.iter().find(|next| next.module.name == module) {
            return next.rows.iter().find(|rows| rows.table == table).cloned();
        }
        let schema = self.modules.first()?.schema;
        let module = schema.module(module)?;
        let table = schema.table(table)?;
        table_rows(stored?, module, table)
            .inspect_err(log_unread)
            .ok()
    }
}

fn log_unread(error: &rusqlite::Error) {
    tracing::error!(%error, "the rows of RUNTIME cannot be read");
}

impl ModuleRows {
    fn read(
        connection: &Connection,
        schema: &'static Schema,
        module: &'static ModuleDescription,
        refers: bool,
    ) -> rusqlite::Result<Self> {
        let mut referred = Vec::new();
        if refers && !module.refers_to().is_empty() {
            referred = referred_rows(connection, schema, module)?;
            referred.push(node_overrides(connection)?);
        }
        Ok(Self {
            schema,
            module,
            rows: module_rows(connection, schema, module)?,
            referred,
        })
    }

    /// The committed state of this module; `None` if the module is new or cannot be read.
    fn stored(&self, state: &Path) -> Option<Self> {
        let read = || -> rusqlite::Result<Option<Self>> {
            let connection = Connection::open_with_flags(state, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
            let transaction = connection.unchecked_transaction()?;
            let schema = Schema::of(&transaction)?;
            let refers = !self.referred.is_empty();
            let module = schema.module(self.module.name);
            module
                .map(|module| Self::read(&transaction, schema, module, refers))
                .transpose()
        };
        read().inspect_err(log_unread).ok()?
    }

    fn check_load(&self, validator: &dyn Validator, state: &Path) -> Result<Vec<String>, String> {
        let stored = LazyCell::new(|| self.stored(state));
        let mut warnings = Vec::new();
        for check in [Self::check_rows, Self::check_references] {
            warnings.extend(check(self, validator, &self.rows).or_else(|reason| {
                let Some(stored) = &*stored else {
                    return Err(reason);
                };
                if stored.has_fault_elsewhere(validator, &reason) {
                    return Ok(vec![reason]);
                }
                accept_if_not_worse(
                    reason,
                    (&stored.rows, |rows: &[TableRows]| {
                        check(stored, validator, rows)
                    }),
                    (&self.rows, |rows: &[TableRows]| {
                        check(self, validator, rows)
                    }),
                )
            })?);
        }
        warnings.dedup();
        Ok(warnings)
    }

    fn check_override(&self, validator: &dyn Validator) -> Result<(), String> {
        match self.check_references(validator, &self.rows) {
            Err(reason) if !self.has_fault_elsewhere(validator, &reason) => Err(reason),
            _ => Ok(()),
        }
    }

    /// Accepts a fault only in a module that was invalid before. An upgrade gives every row new columns, so rows cannot
    /// be compared.
    fn check_upgrade(&self, validator: &dyn Validator, state: &Path) -> Result<(), String> {
        let check = |module: &Self| {
            module.check_rows(validator, &module.rows)?;
            module.check_references(validator, &module.rows)
        };
        match check(self) {
            Err(reason) if self.stored(state).is_none_or(|old| check(&old).is_ok()) => Err(reason),
            _ => Ok(()),
        }
    }

    /// Whether the referred modules give this refusal whatever rows the module has.
    fn has_fault_elsewhere(&self, validator: &dyn Validator, reason: &str) -> bool {
        self.check_references(validator, &emptied(&self.rows))
            .is_err_and(|other| other == reason)
    }

    fn check_rows(
        &self,
        validator: &dyn Validator,
        rows: &[TableRows],
    ) -> Result<Vec<String>, String> {
        self.schema.check_variables(self.module, rows)?;
        validator.check_level(self.schema.version, rows)?;
        validator.validate(self.module.name, rows)
    }

    fn check_references(
        &self,
        validator: &dyn Validator,
        rows: &[TableRows],
    ) -> Result<Vec<String>, String> {
        validator.check_references(self.module.name, rows, &self.referred)?;
        Ok(Vec::new())
    }
}

/// The module of the variable that `op` sets, if other modules must agree with that variable.
pub(super) fn referring_module(
    schema: &'static Schema,
    op: &pb::NodeOverride,
) -> Option<&'static ModuleDescription> {
    schema.modules.iter().find(|module| {
        let owns = (module.variable_prefix).is_some_and(|prefix| op.name.starts_with(prefix));
        let refers = module
            .referring_variable()
            .is_none_or(|name| name == op.name);
        owns && refers && !module.refers_to().is_empty()
    })
}

fn referring_value(
    connection: &Connection,
    module: &ModuleDescription,
) -> rusqlite::Result<Option<Value>> {
    let Some(name) = module.referring_variable() else {
        return Ok(None);
    };
    let sql =
        "SELECT variable_value FROM main.base_runtime_global_variables WHERE variable_name = ?1";
    let mut statement = connection.prepare_cached(sql)?;
    statement
        .query_row([name], |row| row.get_ref(0).map(Value::from_sql_lossy))
        .optional()
}

fn referred_rows(
    connection: &Connection,
    schema: &'static Schema,
    module: &ModuleDescription,
) -> rusqlite::Result<Vec<TableRows>> {
    let mut referred = Vec::new();
    for other in module
        .refers_to()
        .iter()
        .filter_map(|name| schema.module(name))
    {
        referred.extend(module_rows(connection, schema, other)?);
    }
    Ok(referred)
}

fn node_overrides(connection: &Connection) -> rusqlite::Result<TableRows> {
    let sql = "SELECT node_id, name, value FROM main.node_overrides ORDER BY 1, 2";
    let mut statement = connection.prepare_cached(sql)?;
    let columns = statement.column_names().map(String::from).collect();
    let rows = statement.query_map([], |found| row::values_of(found, 0, 3))?;
    Ok(TableRows {
        table: "node_overrides".into(),
        columns,
        rows: rows.collect::<rusqlite::Result<_>>()?,
    })
}

fn module_rows(
    connection: &Connection,
    schema: &'static Schema,
    module: &ModuleDescription,
) -> rusqlite::Result<Vec<TableRows>> {
    let tables = module.tables.iter().filter_map(|name| schema.table(name));
    tables
        .map(|table| table_rows(connection, module, table))
        .collect()
}

fn table_rows(
    connection: &Connection,
    module: &ModuleDescription,
    table: &TableDescription,
) -> rusqlite::Result<TableRows> {
    let mut rows = row::fetch_all(connection, table, Layer::Runtime)?;
    rows.retain(|row| module.owns(row.first()));
    Ok(TableRows {
        table: table.name.into(),
        columns: table.column_names(),
        rows,
    })
}
