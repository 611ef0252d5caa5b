//! What a MySQL session knows about the state for which it *holds* its connection.
//!
//! A hold lasts while no other client needs the connection. The session then reads its user variables
//! from the server, and gives way. Only variables that cannot follow the session turn a hold into a pin.

use std::collections::BTreeSet;

use quorumsql_wire::sql::TextRisk;

use super::{Pin, PinSet};
use crate::backend::mysql::user_variables::MAX_VARIABLES;

/// The holds that end when the user variables have been read.
pub const VARIABLE_HOLDS: PinSet = PinSet::of(&[Pin::HeldVariable, Pin::HeldCode]);
/// All holds.
pub const HOLDS: PinSet = PinSet::of(&[Pin::HeldVariable, Pin::HeldCode, Pin::HeldId]);

/// The most statements of SQL's PREPARE that a session tracks.
const MAX_PREPARED: usize = 64;

/// The details of a session's holds, and of its [`Pin::Prepare`].
#[derive(Default)]
pub struct HeldState {
    /// The user variables whose values only the server knows.
    variables: BTreeSet<Box<str>>,
    /// Dynamic SQL has run, and may have set variables of any name. A variable may still have its
    /// text, so one with this risk or a higher one pins the session.
    pub pinning_risk: Option<TextRisk>,
    /// The risk of the strings from which the session may have composed dynamic SQL.
    pub text_risk: TextRisk,
    /// The names of the statements of SQL's PREPARE.
    prepared: BTreeSet<Box<str>>,
    /// A prepared statement may have left unknown state, or has an unknown name.
    pub has_lasting_prepare: bool,
    /// The privilege for lack of which the session is pinned.
    pub missing_privilege: Option<MissingPrivilege>,
}

/// A privilege without which the node cannot tell whether a session has state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingPrivilege {
    /// To read the code of a routine.
    Routines,
    /// To list the user variables of a MySQL connection.
    Variables,
}

impl HeldState {
    /// Adds user variables to read. Returns `false` if they are too many to follow the session.
    pub fn add_variables(&mut self, names: impl IntoIterator<Item = Box<str>>) -> bool {
        names.into_iter().all(|name| {
            let has_room = self.variables.len() < MAX_VARIABLES || self.variables.contains(&name);
            self.variables.extend(has_room.then_some(name));
            has_room
        })
    }

    /// The user variables to read.
    pub fn variables(&self) -> &BTreeSet<Box<str>> {
        &self.variables
    }

    /// Notes dynamic SQL that a string with this `risk`, or a higher one, would have made unsafe.
    pub fn note_dynamic_sql(&mut self, risk: TextRisk) {
        self.pinning_risk = Some(self.pinning_risk.map_or(risk, |known| known.min(risk)));
    }

    /// Notes a PREPARE.
    pub fn prepare(&mut self, name: Box<str>) {
        if self.prepared.len() < MAX_PREPARED || self.is_prepared(&name) {
            self.prepared.insert(name);
        } else {
            self.has_lasting_prepare = true;
        }
    }

    /// Notes a DEALLOCATE.
    pub fn deallocate(&mut self, name: &str) {
        self.prepared.remove(name);
    }

    /// Whether the client has prepared a statement of this name.
    pub fn is_prepared(&self, name: &str) -> bool {
        self.prepared.contains(name)
    }

    /// Whether [`Pin::Prepare`] lasts.
    pub fn has_prepared(&self) -> bool {
        self.has_lasting_prepare || !self.prepared.is_empty()
    }
}
