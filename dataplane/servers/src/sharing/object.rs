//! The objects of a database that contain code.

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Code, NameKey};

/// The statements that run an object implicitly, as a write runs a trigger. Each variant includes
/// the statements of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Runs {
    OnDdl,
    OnWrite,
    Always,
}

/// A database object that contains code: a routine, trigger, view, policy, default or the like. A
/// cascading key or a partition counts as code that uses the other table.
#[derive(Clone, Debug, Default)]
pub(super) struct Object {
    /// MySQL: the object's schema in lower case. Empty for PostgreSQL, where any schema may be in
    /// the search path.
    pub(super) schema: Box<str>,
    /// The object's kind and name, for the operator.
    pub(super) label: String,
    /// A routine's name, as [`routine_key`] spells it.
    pub(super) key: Option<Box<str>>,
    /// PostgreSQL: the OID of an operator, or the OIDs of all copies of a function.
    pub(super) oids: Vec<u32>,
    /// PostgreSQL: the OIDs that the object's definition uses.
    pub(super) references: Vec<u32>,
    pub(super) runs: Option<Runs>,
    /// A statement runs the object implicitly only if it has one of these names, such as that of a
    /// trigger's table. Empty if no name reveals the object, as for an event trigger.
    pub(super) behind: Vec<NameKey>,
    /// PostgreSQL: the types whose carriers belong into `behind`.
    pub(super) types: Vec<u32>,
    /// The object's dynamic SQL is known to do no more than read and write tables.
    pub(super) is_vouched: bool,
    /// MySQL: only a CALL runs the object.
    pub(super) is_procedure: bool,
    /// PostgreSQL runs the object when a connection is opened.
    pub(super) is_login_trigger: bool,
    /// PostgreSQL evaluates a call of the function once and keeps the value in the plan.
    pub(super) is_immutable: bool,
    /// The object's code. The names in `calls` are spelled by [`routine_key`].
    pub(super) code: Code,
}

impl Object {
    /// The object for writes to this view, which reach the triggers of the tables behind it.
    pub(super) fn written_through(&self) -> Self {
        let mut code = Code {
            names: self.code.names.clone(),
            qualifiers: self.code.qualifiers.clone(),
            ..Code::default()
        };
        code.effects.writes = true;
        code.effects.needs_reset = self.code.effects.needs_reset;
        Self {
            schema: self.schema.clone(),
            label: self.label.clone(),
            runs: Some(Runs::OnWrite),
            behind: self.behind.clone(),
            code,
            ..Self::default()
        }
    }
}

/// The catalog's key for the routine that a statement in `schema` calls as `name`.
pub(super) fn routine_key(protocol: Protocol, schema: &str, name: &str) -> Box<str> {
    if protocol == Protocol::Pgsql || name.contains('.') {
        name.into()
    } else {
        format!("{}.{name}", schema.to_lowercase()).into()
    }
}
