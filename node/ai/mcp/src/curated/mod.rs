//! Curated tools: the rows of `mcp_tools`, each a named statement with typed parameters.
//!
//! A call becomes a statement with a list of values, and from there on takes the way of free SQL
//! through the rules, the limits and the audit. `tools::sql::curated` runs it.

mod parameter;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeSet;
use std::sync::Arc;

use quorumsql_ai_sql::dialect::dialect;
use quorumsql_ai_sql::read_only::check_read_only;
use quorumsql_ai_tool::{Arguments, Parameter, ToolError};
use quorumsql_proto::ai;
use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};
use serde_json::{Map, Value};

use self::parameter::Declared;
pub(crate) use self::parameter::MAX_ITEMS;
pub(crate) use self::types::ParameterTypes;
use crate::oauth::claims::Claims;
use crate::scope::Scope;
use crate::user::User;

/// The longest name of a tool or a parameter that the models' APIs take.
const MAX_NAME_BYTES: usize = 64;
/// With these three caps, the most rows of `mcp_tools` fit the configuration's message.
const MAX_DESCRIPTION_BYTES: usize = 1 << 10;
const MAX_STATEMENT_BYTES: usize = 16 << 10;
const MAX_PARAMETERS_BYTES: usize = 8 << 10;

/// A row of `mcp_tools` with its parsed parameters.
#[derive(Debug)]
pub(crate) struct CuratedTool {
    pub(crate) row: ai::CuratedTool,
    /// In the order of the statement's placeholders.
    parameters: Vec<Declared>,
    pub(crate) types: Arc<ParameterTypes>,
}

impl CuratedTool {
    /// Checks all that depends neither on the target nor on the built-in tools.
    pub(crate) fn parse(row: ai::CuratedTool) -> Result<Self, String> {
        check_name(&row.name).map_err(|why| format!("name {why}"))?;
        for (column, text, max_bytes) in [
            ("description", &row.description, MAX_DESCRIPTION_BYTES),
            ("statement", &row.statement, MAX_STATEMENT_BYTES),
            ("parameters", &row.parameters, MAX_PARAMETERS_BYTES),
        ] {
            if text.len() > max_bytes {
                return Err(format!("{column} must have at most {max_bytes} bytes"));
            }
        }
        let parameters =
            parameter::parse(&row.parameters).map_err(|why| format!("parameters: {why}"))?;
        let types = Arc::new(ParameterTypes::new(&parameters));
        Ok(Self {
            row,
            parameters,
            types,
        })
    }

    /// Whether the user's scopes, `targets`, `tool_allow` and `tool_deny` admit the tool.
    pub(crate) fn is_offered_to(&self, user: &User) -> bool {
        user.has_tool(&self.row.name, Scope::QueryNamed) && user.has_target(&self.row.target_id)
    }

    /// The parameters that a model sees and gives: those without a claim.
    pub(crate) fn visible_parameters(&self) -> Vec<Parameter<&str>> {
        self.parameters
            .iter()
            .filter_map(Declared::visible)
            .collect()
    }

    /// Turns a call into the arguments of free SQL: `target_id`, `sql` and `params`.
    pub(crate) fn bind(
        &self,
        given: Map<String, Value>,
        claims: &Claims,
    ) -> Result<Map<String, Value>, ToolError> {
        // An argument with the name of a hidden parameter is refused like any unknown one.
        let arguments = Arguments::check(&self.visible_parameters(), given)?;
        let values = self
            .parameters
            .iter()
            .map(|parameter| parameter.value(&arguments, claims))
            .collect::<Result<Value, _>>()?;
        Ok(Map::from_iter([
            ("target_id".into(), self.row.target_id.as_str().into()),
            ("sql".into(), self.row.statement.as_str().into()),
            ("params".into(), values),
        ]))
    }

    pub(crate) fn binds_claim(&self) -> bool {
        self.visible_parameters().len() < self.parameters.len()
    }

    /// Checks that the statement only reads, and that it uses every parameter. An unused claim
    /// would limit no rows.
    pub(crate) fn check_statement(&self, targets: &[ai::Target]) -> Result<(), String> {
        let id = &self.row.target_id;
        let target = targets.iter().find(|target| target.id == *id);
        let target =
            target.ok_or_else(|| format!("target_id {id} is not in mcp_target_profiles"))?;
        let statement = check_read_only(target, &self.row.statement)
            .map_err(|error| format!("statement fails the read-only check: {}", error.message))?;
        let dialect = dialect(target);
        let count = self.parameters.len();
        if placeholders(dialect, statement.text)
            .into_iter()
            .eq(1..=count)
        {
            return Ok(());
        }
        let form = match dialect {
            Dialect::Mysql => "one ? for each parameter",
            Dialect::Pgsql => "$1 for the first parameter, $2 for the second and so on",
        };
        Err(format!(
            "statement must have {form}, and no other placeholder; parameters lists {count}"
        ))
    }
}

/// The numbers, from 1, of the parameters that `sql` uses.
fn placeholders(dialect: Dialect, sql: &str) -> BTreeSet<usize> {
    let symbols = |symbol: u8| {
        lexemes(dialect, sql).filter(move |lexeme| lexeme.kind == LexemeKind::Symbol(symbol))
    };
    match dialect {
        Dialect::Mysql => (1..=symbols(b'?').count()).collect(),
        Dialect::Pgsql => symbols(b'$')
            .map(|lexeme| sql[lexeme.span][1..].parse().unwrap_or(0))
            .collect(),
    }
}

/// Checks that every host takes `name` for a tool or a parameter.
fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "_-".contains(sign);
    if name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= MAX_NAME_BYTES
        && name.chars().all(is_plain)
    {
        return Ok(());
    }
    Err(format!(
        "must begin with a letter, and have at most {MAX_NAME_BYTES} letters, digits, _ and -"
    ))
}
