//! Builds the module `… QUERY RULES`, and checks the rules against `*-query_processor_regex`.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_config::rules::{CompileOptions, FastRoutes, RuleRow, RuleSet};
use quorumsql_store::command::TableRows;
use quorumsql_store::invalid_rows;

use crate::modules::Module;
use crate::row::{Row, each, find_table};
use crate::rows;
use crate::variable_map::{VariableMap, prefix};

/// The active rules and their compiled form. Each pattern gets a regex engine that accepts it,
/// regardless of `query_processor_regex`: that variable only refuses new rules, and stored rules
/// must keep working.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    pub rows: Arc<Vec<RuleRow>>,
    pub(crate) compiled: Arc<RuleSet>,
    options: CompileOptions,
}

impl Rules {
    pub(crate) fn build(
        tables: &[TableRows],
        protocol: Protocol,
        variables: &VariableMap,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        let rows = active_rows(tables, protocol, warnings)?;
        let routes = Arc::new(rows::fast_routes(tables)?);
        Self::compile(rows, routes, protocol, variables, warnings)
    }

    /// Builds the valid rows of `tables`, and replaces each `invalid` row with a rule that refuses
    /// statements.
    pub(crate) fn closed(
        tables: &[TableRows],
        invalid: &[TableRows],
        protocol: Protocol,
        variables: &VariableMap,
    ) -> Result<Self, String> {
        let valid = invalid_rows::without(tables, invalid);
        let mut rows = active_rows(&valid, protocol, &mut Vec::new())?;
        // Fast routes have no id, and are looked up after all rules.
        let mut last_id = i64::MAX;
        for table in invalid {
            rows.extend(each(table, |row| {
                last_id -= 1;
                Ok(refusing_rule(
                    &row,
                    row.number("rule_id").unwrap_or(last_id),
                ))
            })?);
        }
        rows.sort_by_key(|row| row.rule_id);
        let routes = Arc::new(rows::fast_routes(&valid)?);
        Self::compile(rows, routes, protocol, variables, &mut Vec::new())
    }

    /// Compiles the rows again if `query_processor_iterations` has changed.
    pub(crate) fn follow(
        &mut self,
        protocol: Protocol,
        variables: &VariableMap,
    ) -> Result<(), String> {
        if self.options.iterations != iterations(protocol, variables) {
            let rows = self.rows.to_vec();
            let routes = Arc::clone(&self.options.fast_routes);
            *self = Self::compile(rows, routes, protocol, variables, &mut Vec::new())?;
        }
        Ok(())
    }

    /// Names the first rule that needs an engine which `variables` forbid.
    pub(crate) fn engine_conflict(
        &self,
        protocol: Protocol,
        variables: &VariableMap,
    ) -> Option<String> {
        let (id, column) = (self.compiled.first_backtracking())
            .filter(|_| forbids_backtracking(protocol, variables))?;
        let name = prefix(protocol);
        let id = id.0;
        Some(format!(
            "{name}_query_rules rule_id {id}, column {column}: the pattern needs the backtracking \
             engine, which is forbidden by {name}-query_processor_regex = 2"
        ))
    }

    fn compile(
        rows: Vec<RuleRow>,
        fast_routes: Arc<FastRoutes>,
        protocol: Protocol,
        variables: &VariableMap,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        let options = CompileOptions {
            iterations: iterations(protocol, variables),
            fast_routes,
        };
        let (compiled, notes) = RuleSet::compile(rows.clone(), options.clone())
            .map_err(|error| format!("{}_query_rules {error}", prefix(protocol)))?;
        warnings.extend(notes);
        Ok(Self {
            rows: Arc::new(rows),
            compiled: Arc::new(compiled),
            options,
        })
    }
}

/// Refuses a LOAD after which a rule needs a regex engine that the cluster's or one node's
/// variables forbid.
pub(crate) fn check_engines(loaded: &[TableRows], referred: &[TableRows]) -> Result<(), String> {
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let name = format!("{}_query_rules", prefix(protocol));
        let Some(table) = find_table(loaded, &name).or(find_table(referred, &name)) else {
            continue;
        };
        let mut nodes = VariableMap::of_all_nodes(loaded, referred).into_iter();
        let Some((place, variables)) = nodes.find(|(_, map)| forbids_backtracking(protocol, map))
        else {
            continue;
        };
        let module = format!("{} QUERY RULES", prefix(protocol).to_ascii_uppercase());
        let tables = std::slice::from_ref(table);
        // A stored invalid rule must not prevent a change of the variable.
        let built = Module::build(&module, tables, &variables, &mut Vec::new())
            .or_else(|_| Module::closed(&module, tables, &variables))?;
        if let Module::Rules(_, rules) = built
            && let Some(conflict) = rules.engine_conflict(protocol, &variables)
        {
            return Err(format!("{conflict}{place}"));
        }
    }
    Ok(())
}

fn active_rows(
    tables: &[TableRows],
    protocol: Protocol,
    warnings: &mut Vec<String>,
) -> Result<Vec<RuleRow>, String> {
    let table = find_table(tables, &format!("{}_query_rules", prefix(protocol)));
    let parsed = table
        .map(|table| rows::rules(table, protocol))
        .transpose()?;
    let (rows, notes) = parsed.unwrap_or_default();
    warnings.extend(notes);
    Ok(rows)
}

/// Builds a rule that refuses every statement that the invalid `row` might have matched. The row
/// may have been meant to block statements, or to keep them from the wrong hostgroup.
fn refusing_rule(row: &Row<'_>, rule_id: i64) -> RuleRow {
    let text = |column| row.text(column).ok();
    RuleRow {
        rule_id,
        username: text("username"),
        schemaname: text("schemaname").or_else(|| text("database")),
        flag_in: row.number("flagIN").unwrap_or(0),
        error_msg: Some("a query rule that may apply is invalid; see the proxy's alerts".into()),
        apply: true,
        ..RuleRow::default()
    }
}

fn iterations(protocol: Protocol, variables: &VariableMap) -> u32 {
    variables
        .of(protocol)
        .number("query_processor_iterations", 0)
}

fn forbids_backtracking(protocol: Protocol, variables: &VariableMap) -> bool {
    variables.of(protocol).number("query_processor_regex", 1) == 2
}
