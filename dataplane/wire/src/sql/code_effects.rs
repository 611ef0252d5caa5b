//! What stored code does to the session that runs it.

use super::{EarlierValues, Lifelong, StatementFacts, Suspect, Suspects};

/// The effects of a body. A catalog adds those of all code that the body runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CodeEffects {
    /// The code has a word that can begin state, or cannot be read, so its connection is reset before
    /// another client gets it. Only this field and `sets_names` protect other clients; the rest serve
    /// the client that runs the code.
    pub needs_reset: bool,
    /// MySQL: the code has a SET of a name, which may be that of a system variable. That needs a reset
    /// too, unless the server reports that none has changed.
    pub sets_names: bool,
    /// MySQL: the user variables that a routine reads. It keeps their types from its first call on a
    /// connection.
    pub typed_variables: Suspects,
    /// PostgreSQL: the settings that called code reads before it sets them.
    pub read_settings: Suspects,
    /// The state that the code may leave, and that a server can be asked about.
    pub suspects: Suspects,
    /// Why the code, or a routine that it calls, pins its session without a question.
    pub keeps: Option<Lifelong>,
    /// The same for implicitly run code, such as a trigger of a table that the code writes.
    pub keeps_implicitly: Option<Lifelong>,
    /// The code needs the primary: it may change data, and so fire triggers, or asks for the server's role.
    pub writes: bool,
    /// The code's result may depend on a setting or on the role.
    pub reads_settings: bool,
    /// The code reads the session's last generated id: `lastval()`, `LAST_INSERT_ID()`.
    pub reads_numbers: bool,
    /// The same for implicitly run code.
    pub reads_numbers_implicitly: bool,
    /// MySQL: the values of the client's earlier statements that the code reads.
    pub earlier: EarlierValues,
    /// PostgreSQL: the code sets a custom setting temporarily. The connection never forgets the name.
    pub names_settings: bool,
    /// PostgreSQL: the code sets a parameter for the rest of the transaction.
    pub sets_locally: bool,
    /// PostgreSQL: the code may set `client_min_messages`.
    pub hides_warnings: bool,
    /// PostgreSQL: the code lists the connection's prepared statements.
    pub lists_statements: bool,
    /// MySQL: the server may report a changed session although the code leaves nothing, as for the
    /// SET of a local variable or the first read of a user variable.
    pub causes_report: bool,
    /// MySQL: a string of the called code would begin state if dynamic SQL ran it.
    pub composes_state: bool,
}

/// The worst that code can leave.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Risk {
    /// The code leaves no state.
    None,
    /// The code runs dynamic SQL, most of which leaves nothing.
    Dynamic,
    /// The code has a command that leaves state, and the server can tell whether it has.
    Explicit,
    /// The code pins its session without a question.
    Lifelong,
}

impl CodeEffects {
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

    /// Notes a reason to pin. Only the first is kept, except that a library's variables always count:
    /// they concern all dynamic SQL of the database.
    pub fn keep(&mut self, reason: Lifelong) {
        if self.keeps.is_none() || reason == Lifelong::Library {
            self.keeps = Some(reason);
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
    #[must_use]
    #[inline]
    pub fn lifelong(&self) -> Option<Lifelong> {
        let too_many = || self.suspects.are_too_many().then_some(Lifelong::Name);
        self.own_pin().or(self.keeps_implicitly).or_else(too_many)
    }

    /// Why the code itself, or a routine that it calls, pins its session.
    #[must_use]
    #[inline]
    pub fn own_pin(&self) -> Option<Lifelong> {
        let runs_state = self.composes_state && self.suspects.has_dynamic_sql();
        self.keeps.or(runs_state.then_some(Lifelong::DynamicSql))
    }

    /// Whether the code pins its session because the node may not read a part of it.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        self.lifelong() == Some(Lifelong::Unreadable)
    }

    /// The worst that the code can leave.
    #[must_use]
    pub fn risk(&self) -> Risk {
        match self.suspects.iter().next().map(Suspect::is_explicit) {
            _ if self.lifelong().is_some() => Risk::Lifelong,
            Some(true) => Risk::Explicit,
            Some(false) => Risk::Dynamic,
            None => Risk::None,
        }
    }

    /// Whether the session is pinned afterwards, or may turn out to be.
    #[must_use]
    #[inline]
    pub fn may_leave_state(&self) -> bool {
        !self.suspects.is_empty() || self.lifelong().is_some()
    }

    /// Whether the code may read the session's last generated id.
    #[must_use]
    #[inline]
    pub fn may_read_numbers(&self) -> bool {
        self.reads_numbers || self.reads_numbers_implicitly
    }

    /// The effects on a session that runs this code implicitly.
    #[must_use]
    pub fn implicit(&self) -> Self {
        Self {
            keeps_implicitly: self.lifelong(),
            reads_numbers_implicitly: self.may_read_numbers(),
            read_settings: Suspects::default(),
            keeps: None,
            writes: false,
            reads_settings: false,
            reads_numbers: false,
            composes_state: false,
            ..self.clone()
        }
    }

    /// Whether these effects leave something on a connection that was shared under `older`.
    #[must_use]
    pub fn exceed(&self, older: &Self) -> bool {
        older.lifelong().is_none()
            && (self.lifelong().is_some()
                || self.needs_reset && !older.needs_reset
                || self.sets_names && !older.sets_names
                || !self.typed_variables.are_within(&older.typed_variables)
                || self.names_settings && !older.names_settings
                || !self.suspects.are_within(&older.suspects))
    }
}
