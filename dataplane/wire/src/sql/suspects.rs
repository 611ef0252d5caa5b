//! The session state that stored code may leave: [`Suspects`], which a server can be asked about,
//! and [`Lifelong`] state, which no question shows.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The most suspects that a server is asked about.
const MAX_SUSPECTS: usize = 64;

/// State that code may leave, with its name if the question needs one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Suspect {
    /// PostgreSQL: temporary objects.
    Temporary,
    /// PostgreSQL: advisory locks.
    AdvisoryLock,
    /// PostgreSQL: LISTEN.
    Listen,
    /// PostgreSQL: statements of SQL's PREPARE.
    Prepare,
    /// PostgreSQL: cursors WITH HOLD.
    HoldCursor,
    /// A setting, in lower case. PostgreSQL: the empty name stands for all that the session has set.
    Setting(Box<str>),
    /// MySQL: a user variable, in lower case and without the `@`.
    Variable(Box<str>),
    /// MySQL: a temporary table.
    Table {
        /// Empty for the schema of the code.
        schema: Box<str>,
        /// The name as the code spells it.
        name: Box<str>,
    },
    /// MySQL: a lock of `GET_LOCK()`, as an SQL string.
    Lock(Box<str>),
    /// PostgreSQL: a composed statement that needs no question, because its computed parts are quoted.
    Composed,
    /// PostgreSQL: a new object, which is temporary if `search_path` or a composed name says so.
    Created,
    /// PostgreSQL: a call of a function whose name is composed.
    ComposedCall,
    /// Any other SQL that is composed at run time.
    Anything,
}

impl Suspect {
    /// Whether the code itself has a command that leaves this state.
    #[must_use]
    pub fn is_explicit(&self) -> bool {
        !matches!(
            self,
            Self::Composed | Self::Created | Self::ComposedCall | Self::Anything
        )
    }

    /// What the code does, for operators.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Temporary | Self::Table { .. } => "makes a temporary object",
            Self::AdvisoryLock | Self::Lock(_) => "takes a lock",
            Self::Listen => "listens",
            Self::Prepare => "prepares a statement",
            Self::HoldCursor => "opens a cursor WITH HOLD",
            Self::Setting(_) => "changes a setting",
            Self::Variable(_) => "sets a user variable",
            Self::Created => "creates an object that may be temporary",
            Self::Composed | Self::ComposedCall | Self::Anything => "runs dynamic SQL",
        }
    }
}

/// A set of suspects. The empty set, and a copy of any set, cost no allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Suspects(Option<Arc<BTreeSet<Suspect>>>);

impl Suspects {
    /// Whether nothing is suspected.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the set has exceeded its limit. It then takes no more suspects, and so is incomplete.
    #[must_use]
    #[inline]
    pub fn are_too_many(&self) -> bool {
        self.0.as_ref().is_some_and(|all| all.len() > MAX_SUSPECTS)
    }

    /// The suspects, with the explicit ones first.
    pub fn iter(&self) -> impl Iterator<Item = &Suspect> {
        self.0.as_deref().into_iter().flatten()
    }

    /// Whether the set contains `suspect`.
    #[must_use]
    pub fn has(&self, suspect: &Suspect) -> bool {
        self.0.as_ref().is_some_and(|all| all.contains(suspect))
    }

    /// Whether the code runs a text that its literals show only in part.
    #[must_use]
    pub fn has_dynamic_sql(&self) -> bool {
        self.has(&Suspect::Composed) || self.has(&Suspect::Anything)
    }

    /// Whether `others` has all of these suspects.
    #[must_use]
    pub fn are_within(&self, others: &Self) -> bool {
        self.iter().all(|suspect| others.has(suspect))
    }

    /// Adds a suspect.
    pub fn add(&mut self, suspect: Suspect) {
        if !self.has(&suspect) && !self.are_too_many() {
            Arc::make_mut(self.0.get_or_insert_default()).insert(suspect);
        }
    }

    /// Adds each of the `suspects`.
    pub fn extend(&mut self, suspects: impl IntoIterator<Item = Suspect>) {
        suspects.into_iter().for_each(|suspect| self.add(suspect));
    }

    /// Adds the suspects of `others`.
    #[inline]
    pub fn join(&mut self, others: &Self) {
        if self.is_empty() {
            self.clone_from(others);
        } else {
            self.extend(others.iter().cloned());
        }
    }
}

/// Why code pins every session that runs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lifelong {
    /// The name of a setting is computed, or not shown, or the setting cannot be read back.
    Setting,
    /// MySQL: the name of a lock, temporary table or variable is computed or unusual.
    Name,
    /// MySQL: dynamic SQL that may leave more than user variables.
    DynamicSql,
    /// The variables of a library or of a language such as Python.
    Library,
    /// The connection's id is returned or compared.
    ConnectionId,
    /// The code reads the insert id or the counts of an earlier statement.
    EarlierResult,
    /// A seed, a MariaDB sequence, HANDLER, XA or the like.
    OtherState,
    /// A login trigger has set up the connection.
    Login,
    /// The code, or a routine that it calls, cannot be read.
    Unreadable,
}

impl Lifelong {
    /// What the code does, for operators.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Setting => "changes a setting that cannot be read back by its name",
            Self::Name => "leaves state under computed, unusual or too many names",
            Self::DynamicSql => "runs dynamic SQL",
            Self::Library => "may keep variables in a library or another language",
            Self::ConnectionId => "returns the connection's id, or finds rows by it",
            Self::EarlierResult => "reads the id or the counts of an earlier statement",
            Self::OtherState => "uses a seed, a sequence, HANDLER or XA",
            Self::Login => "may leave state at login",
            Self::Unreadable => "has or calls code that cannot be read",
        }
    }

    /// How to avoid the pin, without a full stop.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Setting => {
                "write the setting's name as a literal in a quoted body, or set it only for the transaction"
            }
            Self::Name => {
                "use a constant name, or add a query rule with multiplex=2 if the code cleans up"
            }
            Self::ConnectionId => "keep the client's context in a setting or user variable instead",
            Self::EarlierResult => "pass the value as an argument or in a column",
            Self::Login => "use ALTER ROLE … SET instead",
            Self::Unreadable => {
                "grant the monitor the right to see the code, or add a query rule with multiplex=2"
            }
            Self::DynamicSql | Self::Library | Self::OtherState => {
                "add a query rule with multiplex=2 if the callers need nothing that it leaves"
            }
        }
    }
}
