//! The objects of a database that contain code, and what their code does to a session.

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

impl Runs {
    pub(super) const ALL: [Self; 3] = [Self::OnDdl, Self::OnWrite, Self::Always];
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
        Self {
            schema: self.schema.clone(),
            label: self.label.clone(),
            runs: Some(Runs::OnWrite),
            behind: self.behind.clone(),
            code: Code {
                writes: true,
                names: self.code.names.clone(),
                qualifiers: self.code.qualifiers.clone(),
                ..Code::default()
            },
            ..Self::default()
        }
    }
}

/// The effects of an object's code, including all that it runs. See [`Code`] for the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct CodeEffects {
    /// The code itself, or a routine that it calls, may leave state.
    pub(super) keeps: bool,
    /// Implicitly run code, such as a trigger of a table that the object writes, may leave state.
    pub(super) keeps_implicitly: bool,
    pub(super) writes: bool,
    pub(super) reads_settings: bool,
    pub(super) reads_numbers: bool,
    /// Implicitly run code reads the session's last generated id.
    pub(super) reads_numbers_implicitly: bool,
    pub(super) names_settings: bool,
    pub(super) sets_locally: bool,
    pub(super) asks: bool,
}

impl CodeEffects {
    pub(super) fn of(code: &Code) -> Self {
        Self {
            keeps: code.keeps.is_some(),
            keeps_implicitly: false,
            writes: code.writes,
            reads_settings: code.reads_settings,
            reads_numbers: code.reads_numbers,
            reads_numbers_implicitly: false,
            names_settings: code.names_settings,
            sets_locally: code.sets_locally,
            asks: code.is_dynamic,
        }
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self {
            keeps: self.keeps || other.keeps,
            keeps_implicitly: self.keeps_implicitly || other.keeps_implicitly,
            writes: self.writes || other.writes,
            reads_settings: self.reads_settings || other.reads_settings,
            reads_numbers: self.reads_numbers || other.reads_numbers,
            reads_numbers_implicitly: self.reads_numbers_implicitly
                || other.reads_numbers_implicitly,
            sets_locally: self.sets_locally || other.sets_locally,
            names_settings: self.names_settings || other.names_settings,
            asks: self.asks || other.asks,
        }
    }

    pub(super) fn pins(self) -> bool {
        self.keeps || self.keeps_implicitly
    }

    pub(super) fn may_read_numbers(self) -> bool {
        self.reads_numbers || self.reads_numbers_implicitly
    }

    /// The effects on a session that runs this code implicitly.
    pub(super) fn implicit(self) -> Self {
        Self {
            keeps_implicitly: self.pins(),
            reads_numbers_implicitly: self.may_read_numbers(),
            names_settings: self.names_settings,
            sets_locally: self.sets_locally,
            asks: self.asks,
            ..Self::default()
        }
    }

    /// Whether these effects leave something on a connection that was shared under `older`.
    pub(super) fn exceed(self, older: Self) -> bool {
        !older.pins()
            && (self.pins()
                || self.names_settings && !older.names_settings
                || self.asks && !older.asks)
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
