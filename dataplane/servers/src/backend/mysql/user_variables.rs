//! The user variables that follow a session: it has given them literal values, or has read their
//! values from the server ([`super::variable_values`]).
//!
//! A variable is restored under the character sets that it was set with, so it gets the same
//! collation. No statement removes a variable, so a connection is reset before it serves a session
//! that lacks one of its variables. Any other write to a variable holds the connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_wire::sql::{ScanOptions, TextRisk, UserAssignment, UserLiteral};

use super::settings::Variables;

/// The most variables that follow one session.
pub(crate) const MAX_VARIABLES: usize = 128;
/// The most bytes of their literals.
pub(super) const MAX_BYTES: usize = 64 << 10;

/// The user variables of a session or a connection, by name. Most sessions have none.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct UserVariables(Option<Arc<BTreeMap<Box<str>, UserVariable>>>);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct UserVariable {
    /// The last value other than NULL. A variable keeps the type and the collation of that value
    /// when it is set to NULL (`Item_func_set_user_var::update_hash` in both servers).
    literal: Option<UserLiteral>,
    is_null: bool,
    /// The session's character sets when it set `literal`.
    charsets: Arc<Variables>,
}

impl UserVariable {
    fn type_name(&self) -> Option<&str> {
        self.literal.as_ref().map(|literal| &*literal.type_name)
    }

    /// The assignments that give the variable `name` this type and value.
    fn assignments(&self, name: &str) -> Vec<u8> {
        // A variable that has only been NULL is a binary string.
        let literal = (self.literal.as_ref()).map_or(&b"_binary x'00'"[..], |literal| &literal.sql);
        let mut sql = [b"@", name.as_bytes(), b"=", literal].concat();
        if self.is_null {
            sql.extend(format!(",@{name}=NULL").bytes());
        }
        sql
    }
}

impl UserVariables {
    fn iter(&self) -> impl Iterator<Item = (&str, &UserVariable)> {
        let all = self.0.as_deref().into_iter().flatten();
        all.map(|(name, variable)| (&**name, variable))
    }

    fn get(&self, name: &str) -> Option<&UserVariable> {
        self.0.as_ref()?.get(name)
    }

    /// The names of the variables, in lower case and without the `@`.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }

    /// Whether the variable `name` has had a value, and so has a type.
    pub fn has_type(&self, name: &str) -> bool {
        self.get(name).and_then(UserVariable::type_name).is_some()
    }

    /// The risk of the values as parts of dynamic SQL.
    pub fn text_risk(&self) -> TextRisk {
        let values = self.iter().filter(|(_, variable)| !variable.is_null);
        let literals = values.filter_map(|(_, variable)| variable.literal.as_ref());
        let risks = literals.map(|literal| TextRisk::of_strings(&literal.sql, &ScanOptions::MYSQL));
        risks.max().unwrap_or_default()
    }

    /// Whether `assignments` give a variable another type.
    pub fn are_retyped_by(&self, assignments: &[UserAssignment]) -> bool {
        assignments.iter().any(|UserAssignment { name, value }| {
            let known = self.get(name).and_then(UserVariable::type_name);
            (known.zip(value.as_ref())).is_some_and(|(known, new)| *known != *new.type_name)
        })
    }

    /// Whether the variables stay within their limits after `assignments`.
    pub fn has_room_for(&self, assignments: &[UserAssignment]) -> bool {
        let size = |literal: &UserLiteral| literal.sql.len();
        let mut sizes: BTreeMap<_, _> = self
            .iter()
            .map(|(name, variable)| (name, variable.literal.as_ref().map_or(0, size)))
            .collect();
        for UserAssignment { name, value } in assignments {
            let known = sizes.entry(name).or_default();
            *known = value.as_ref().map_or(*known, size);
        }
        sizes.len() <= MAX_VARIABLES && sizes.values().sum::<usize>() <= MAX_BYTES
    }

    /// Applies `assignments`, which a session with these `charsets` has sent.
    pub(super) fn apply(&mut self, assignments: &[UserAssignment], charsets: &Arc<Variables>) {
        let all = Arc::make_mut(self.0.get_or_insert_default());
        for UserAssignment { name, value } in assignments {
            match all.get_mut(name) {
                Some(known) if value.is_none() => known.is_null = true,
                _ => {
                    let variable = UserVariable {
                        literal: value.clone(),
                        is_null: value.is_none(),
                        charsets: Arc::clone(charsets),
                    };
                    all.insert(name.clone(), variable);
                }
            }
        }
    }

    /// Whether a connection with these variables can get those of `goal` without a reset.
    ///
    /// The types must agree too. From MySQL 8.0.22, a routine keeps the type that a variable had at
    /// the connection's first call ("User-Defined Variables" in MySQL's manual).
    pub(super) fn can_become(&self, goal: &Self) -> bool {
        self.iter().all(|(name, have)| {
            goal.get(name).is_some_and(|wanted| {
                let types = have.type_name().zip(wanted.type_name());
                types.is_none_or(|(have, wanted)| have == wanted)
            })
        })
    }

    /// The SET statements that lead to `goal`, each with the character sets that it needs.
    pub(super) fn changes_to<'a>(&self, goal: &'a Self) -> BTreeMap<&'a Arc<Variables>, Vec<u8>> {
        let mut statements = BTreeMap::<_, Vec<u8>>::new();
        for (name, wanted) in goal.iter() {
            if self.get(name) != Some(wanted) {
                let sql = statements.entry(&wanted.charsets).or_default();
                let separator = if sql.is_empty() { "SET " } else { "," };
                sql.extend(separator.bytes().chain(wanted.assignments(name)));
            }
        }
        statements
    }

    /// A text that differs for variables of different names, types or collations.
    pub(super) fn types(&self) -> String {
        let types = self.iter().map(|(name, variable)| {
            format!("{name} {:?} {:?}", variable.type_name(), variable.charsets)
        });
        types.collect::<Vec<_>>().join(",")
    }

    /// See [`Settings::user_variable_differs`](super::settings::Settings::user_variable_differs).
    pub(super) fn differs(&self, name: &str, charsets: &Arc<Variables>) -> String {
        let quoted = format!("@`{}`", name.replace('`', "``"));
        let known = (self.get(&name.to_ascii_lowercase())).filter(|variable| !variable.is_null);
        let Some(known) = known else {
            return format!("{quoted} IS NOT NULL");
        };
        let literal = (known.literal.as_ref())
            .and_then(|literal| str::from_utf8(&literal.sql).ok())
            .filter(|_| known.charsets == *charsets);
        match literal {
            Some(literal) => {
                format!("NOT (CAST({quoted} AS BINARY) <=> CAST({literal} AS BINARY))")
            }
            // The literal cannot be written in the present character set.
            None => "TRUE".to_owned(),
        }
    }
}
