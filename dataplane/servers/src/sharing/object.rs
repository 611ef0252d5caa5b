//! The objects of a database that contain code, and what their code does to a session.

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Code, Lifelong, NameKey, StatementFacts, Suspects};

use crate::pins::Pin;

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
        Self {
            schema: self.schema.clone(),
            label: self.label.clone(),
            runs: Some(Runs::OnWrite),
            behind: self.behind.clone(),
            code: Code {
                writes: true,
                needs_reset: self.code.needs_reset,
                names: self.code.names.clone(),
                qualifiers: self.code.qualifiers.clone(),
                ..Code::default()
            },
            ..Self::default()
        }
    }
}

/// The effects of stored code, including all that it runs. See [`Code`] for the fields.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CodeEffects {
    /// The code is not plain, so its connection must be reset before another client gets it.
    pub needs_reset: bool,
    /// MySQL: the same holds unless the server reports that no system variable has changed.
    pub sets_names: bool,
    /// MySQL: the user variables whose types a routine keeps from its first call on a connection.
    pub typed_variables: Suspects,
    /// PostgreSQL: the settings that called code reads before it sets them.
    pub read_settings: Suspects,
    /// The state that the server must be asked about.
    pub suspects: Suspects,
    /// The code itself, or a routine that it calls, pins its session.
    pub(super) keeps: Option<Lifelong>,
    /// Implicitly run code, such as a trigger of a table that the object writes, pins its session.
    pub(super) keeps_implicitly: Option<Lifelong>,
    /// For a statement: a routine or view that it uses needs the writer, or is unknown.
    pub writes: bool,
    pub(super) reads_settings: bool,
    pub(super) reads_numbers: bool,
    /// Implicitly run code reads the session's last generated id.
    pub(super) reads_numbers_implicitly: bool,
    /// MySQL: the values of the client's earlier statements that the code reads.
    pub earlier: quorumsql_wire::sql::EarlierValues,
    /// The code may define custom settings whose names are not known.
    pub names_settings: bool,
    /// The code may set a parameter for the rest of the transaction.
    pub sets_locally: bool,
    /// PostgreSQL: the code may set `client_min_messages`.
    pub hides_warnings: bool,
    /// PostgreSQL: the code lists the connection's prepared statements.
    pub lists_statements: bool,
    /// MySQL: the code explains a server's report of a changed session.
    pub causes_report: bool,
    /// MySQL: a string of the called code would begin state if dynamic SQL ran it.
    pub composes_state: bool,
}

/// The worst that code can leave.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Risk {
    None,
    /// The code runs dynamic SQL, most of which leaves nothing.
    Dynamic,
    /// The code has a command that leaves state, and the server can tell whether it has.
    Explicit,
    Lifelong,
}

impl CodeEffects {
    pub(super) fn of(protocol: Protocol, code: &Code) -> Self {
        let reads_of = |wanted| {
            if protocol == wanted {
                code.reads.clone()
            } else {
                Suspects::default()
            }
        };
        Self {
            needs_reset: code.needs_reset || !code.suspects.is_empty(),
            sets_names: code.sets_names,
            typed_variables: reads_of(Protocol::Mysql),
            read_settings: reads_of(Protocol::Pgsql),
            suspects: code.suspects.clone(),
            keeps: code.keeps,
            writes: code.writes,
            reads_settings: code.reads_settings,
            reads_numbers: code.reads_numbers,
            earlier: code.earlier,
            names_settings: code.names_settings,
            sets_locally: code.sets_locally,
            hides_warnings: code.hides_warnings,
            lists_statements: code.lists_statements,
            causes_report: code.causes_report,
            composes_state: code.composes_state,
            ..Self::default()
        }
    }

    /// The effects of a statement's own `DO` blocks, without the code that they run.
    #[must_use]
    pub fn of_blocks(facts: &StatementFacts) -> Self {
        Self {
            needs_reset: facts.needs_reset || !facts.suspects.is_empty(),
            suspects: facts.suspects.clone(),
            ..Self::default()
        }
    }

    /// The effects of a routine that no catalog shows.
    #[must_use]
    pub fn of_unseen_routine() -> Self {
        Self {
            keeps: Some(Lifelong::Unreadable),
            writes: true,
            ..Self::default()
        }
    }

    /// The effects of both.
    #[must_use]
    pub fn with(mut self, other: &Self) -> Self {
        self.needs_reset |= other.needs_reset;
        self.sets_names |= other.sets_names;
        self.typed_variables.join(&other.typed_variables);
        self.read_settings.join(&other.read_settings);
        self.suspects.join(&other.suspects);
        self.keeps = self.keeps.or(other.keeps);
        self.keeps_implicitly = self.keeps_implicitly.or(other.keeps_implicitly);
        self.writes |= other.writes;
        self.reads_settings |= other.reads_settings;
        self.reads_numbers |= other.reads_numbers;
        self.earlier.join(other.earlier);
        self.reads_numbers_implicitly |= other.reads_numbers_implicitly;
        self.names_settings |= other.names_settings;
        self.sets_locally |= other.sets_locally;
        self.hides_warnings |= other.hides_warnings;
        self.lists_statements |= other.lists_statements;
        self.causes_report |= other.causes_report;
        self.composes_state |= other.composes_state;
        self
    }

    /// Why the code pins its session without a question, if it does.
    #[inline]
    pub(super) fn lifelong(&self) -> Option<Lifelong> {
        let too_many = || self.suspects.are_too_many().then_some(Lifelong::Name);
        self.own_pin().or(self.keeps_implicitly).or_else(too_many)
    }

    /// Why the code itself, or a routine that it calls, pins its session.
    #[inline]
    pub(super) fn own_pin(&self) -> Option<Lifelong> {
        let runs_state = self.composes_state && self.suspects.has_dynamic_sql();
        self.keeps.or(runs_state.then_some(Lifelong::DynamicSql))
    }

    /// Whether the code pins its session because the node may not read a part of it.
    pub fn is_unreadable(&self) -> bool {
        self.lifelong() == Some(Lifelong::Unreadable)
    }

    /// The pin that the code causes without a question.
    #[inline]
    pub fn pin(&self) -> Option<Pin> {
        match (self.own_pin(), self.keeps_implicitly) {
            (Some(_), None) => Some(Pin::Routine),
            _ => self.lifelong().map(|_| Pin::StoredCode),
        }
    }

    pub(super) fn risk(&self) -> Risk {
        match self.suspects.iter().next() {
            _ if self.lifelong().is_some() => Risk::Lifelong,
            Some(suspect) if suspect.is_explicit() => Risk::Explicit,
            Some(_) => Risk::Dynamic,
            None => Risk::None,
        }
    }

    /// Whether the session is pinned afterwards, or may turn out to be.
    #[inline]
    pub fn may_leave_state(&self) -> bool {
        !self.suspects.is_empty() || self.lifelong().is_some()
    }

    /// Whether the code may read the session's last generated id.
    #[inline]
    pub fn may_read_numbers(&self) -> bool {
        self.reads_numbers || self.reads_numbers_implicitly
    }

    /// The effects on a session that runs this code implicitly.
    pub(super) fn implicit(&self) -> Self {
        Self {
            needs_reset: self.needs_reset,
            sets_names: self.sets_names,
            typed_variables: self.typed_variables.clone(),
            suspects: self.suspects.clone(),
            keeps_implicitly: self.lifelong(),
            reads_numbers_implicitly: self.may_read_numbers(),
            earlier: self.earlier,
            names_settings: self.names_settings,
            sets_locally: self.sets_locally,
            hides_warnings: self.hides_warnings,
            lists_statements: self.lists_statements,
            causes_report: self.causes_report,
            ..Self::default()
        }
    }

    /// Whether these effects leave something on a connection that was shared under `older`.
    pub(super) fn exceed(&self, older: &Self) -> bool {
        older.lifelong().is_none()
            && (self.lifelong().is_some()
                || self.needs_reset && !older.needs_reset
                || self.sets_names && !older.sets_names
                || !self.typed_variables.are_within(&older.typed_variables)
                || self.names_settings && !older.names_settings
                || !self.suspects.are_within(&older.suspects))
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
