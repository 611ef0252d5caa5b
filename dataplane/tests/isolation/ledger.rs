//! A client's model of the stored rows and the session's settings, derived from the answers.

use std::collections::{BTreeMap, BTreeSet};

/// Settings by name.
pub(crate) type Settings = BTreeMap<&'static str, String>;
/// The value of a setting that nobody can know any more.
pub(crate) const UNKNOWN: &str = "?";

/// How a value was written: what a server stores of a literal depends on the settings in force.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Written {
    pub(crate) literal: String,
    pub(crate) settings: Settings,
}

/// A possible state of a row; `None` means that the row does not exist.
pub(crate) type Row = Option<Written>;

/// The rows and settings of one client, in layers: the committed state, then the open transaction,
/// then each savepoint.
#[derive(Clone, Default, Debug)]
pub(crate) struct Ledger {
    base: Layer,
    layers: Vec<Layer>,
}

#[derive(Clone, Default, Debug)]
struct Layer {
    savepoint: Option<&'static str>,
    /// Every state that the row may be in. More than one: an outcome is unknown.
    rows: BTreeMap<u64, BTreeSet<Row>>,
    session: Settings,
    /// To the end of the transaction.
    local: Settings,
}

impl Ledger {
    pub(crate) fn is_open(&self) -> bool {
        !self.layers.is_empty()
    }

    pub(crate) fn begin(&mut self) {
        if self.layers.is_empty() {
            self.layers.push(Layer::default());
        }
    }

    pub(crate) fn savepoint(&mut self, name: &'static str) {
        if self.is_open() {
            self.layers.push(Layer {
                savepoint: Some(name),
                ..Layer::default()
            });
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.layers
            .iter()
            .rposition(|layer| layer.savepoint == Some(name))
    }

    pub(crate) fn has_savepoint(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    pub(crate) fn rollback_to(&mut self, name: &'static str) {
        if let Some(at) = self.position(name) {
            self.layers.truncate(at);
            self.savepoint(name);
        }
    }

    pub(crate) fn release(&mut self, name: &str) {
        if let Some(at) = self.position(name) {
            for layer in self.layers.split_off(at) {
                if let Some(below) = self.layers.last_mut() {
                    below.take_over(layer);
                }
            }
        }
    }

    pub(crate) fn commit(&mut self) {
        for layer in std::mem::take(&mut self.layers) {
            self.base.take_over(layer);
        }
        self.base.local.clear();
    }

    pub(crate) fn rollback(&mut self) {
        self.layers.clear();
    }

    /// The possible states of a row, from the view of the row's owner.
    pub(crate) fn row(&self, id: u64) -> BTreeSet<Row> {
        let known = self
            .layers
            .iter()
            .rev()
            .chain([&self.base])
            .find_map(|layer| layer.rows.get(&id));
        known.cloned().unwrap_or_else(|| BTreeSet::from([None]))
    }

    /// Whether a row exists; `None` if that is unknown.
    pub(crate) fn has_row(&self, id: u64) -> Option<bool> {
        let states = self.row(id);
        let may_be_absent = states.contains(&None);
        (!may_be_absent || states.len() == 1).then_some(!may_be_absent)
    }

    /// Changes a row. Where its state was unknown, what happened before may also happen after this: both stay possible.
    pub(crate) fn change(&mut self, id: u64, change: impl Fn(&Row) -> Vec<Row>) {
        let old = self.row(id);
        let mut new: BTreeSet<Row> = old.iter().flat_map(change).collect();
        if old.len() > 1 {
            new.extend(old);
        }
        self.top().rows.insert(id, new);
    }

    /// Applies a change that may or may not have happened.
    pub(crate) fn change_maybe(&mut self, id: u64, change: impl Fn(&Row) -> Vec<Row>) {
        let old = self.row(id);
        let new = old
            .iter()
            .flat_map(change)
            .chain(old.iter().cloned())
            .collect();
        self.top().rows.insert(id, new);
    }

    fn top(&mut self) -> &mut Layer {
        self.layers.last_mut().unwrap_or(&mut self.base)
    }

    /// The rows that the client has committed, or may have committed.
    pub(crate) fn committed(&self) -> &BTreeMap<u64, BTreeSet<Row>> {
        &self.base.rows
    }

    /// Whether the open transaction is committed or rolled back is unknown.
    pub(crate) fn end_somehow(&mut self) {
        let mut committed = self.clone();
        committed.commit();
        self.rollback();
        self.or(&committed);
    }

    /// Another way that things may have gone. Both have no open transaction.
    pub(crate) fn or(&mut self, other: &Self) {
        let ids: BTreeSet<u64> = self
            .base
            .rows
            .keys()
            .chain(other.base.rows.keys())
            .copied()
            .collect();
        for id in ids {
            let both = self.row(id).union(&other.row(id)).cloned().collect();
            self.base.rows.insert(id, both);
        }
        let names: BTreeSet<&'static str> = self
            .base
            .session
            .keys()
            .chain(other.base.session.keys())
            .copied()
            .collect();
        for name in names {
            if self.setting(name) != other.setting(name) {
                self.base.session.insert(name, UNKNOWN.into());
            }
        }
    }

    /// A setting that a rollback takes back.
    pub(crate) fn set(&mut self, name: &'static str, value: &str) {
        let top = self.top();
        top.local.remove(name);
        top.session.insert(name, value.into());
    }

    /// A setting to the end of the transaction.
    pub(crate) fn set_local(&mut self, name: &'static str, value: &str) {
        if let Some(top) = self.layers.last_mut() {
            top.local.insert(name, value.into());
        }
    }

    /// A setting that no rollback takes back.
    pub(crate) fn set_for_good(&mut self, name: &'static str, value: &str) {
        self.base.session.insert(name, value.into());
    }

    /// A setting of which nobody knows what a rollback would leave.
    pub(crate) fn set_or_forget(&mut self, name: &'static str, value: &str) {
        for layer in self.layers.iter_mut().chain([&mut self.base]) {
            layer.session.insert(name, UNKNOWN.into());
        }
        self.top().session.insert(name, value.into());
    }

    /// A setting in force; empty = never set.
    pub(crate) fn setting(&self, name: &str) -> &str {
        let known = self
            .layers
            .iter()
            .rev()
            .chain([&self.base])
            .find_map(|layer| layer.local.get(name).or_else(|| layer.session.get(name)));
        known.map_or("", String::as_str)
    }

    /// Another session begins.
    pub(crate) fn new_session(&mut self) {
        self.layers.clear();
        self.base.session.clear();
    }
}

impl Layer {
    fn take_over(&mut self, above: Self) {
        self.rows.extend(above.rows);
        for (name, value) in above.session {
            self.local.remove(name);
            self.session.insert(name, value);
        }
        self.local.extend(above.local);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(literal: &str) -> Row {
        Some(Written {
            literal: literal.into(),
            settings: Settings::new(),
        })
    }

    fn insert(ledger: &mut Ledger, id: u64) {
        ledger.change(id, |_| vec![written("x")]);
    }

    fn committed(ledger: &Ledger) -> Vec<u64> {
        ledger
            .committed()
            .iter()
            .filter(|(_, states)| **states == BTreeSet::from([written("x")]))
            .map(|(id, _)| *id)
            .collect()
    }

    #[test]
    fn a_rollback_takes_back_what_came_behind_it() {
        let mut ledger = Ledger::default();
        insert(&mut ledger, 1);
        ledger.begin();
        insert(&mut ledger, 2);
        ledger.savepoint("a");
        insert(&mut ledger, 3);
        ledger.rollback_to("a");
        insert(&mut ledger, 4);
        assert_eq!(committed(&ledger), [1]);
        ledger.commit();
        assert_eq!(committed(&ledger), [1, 2, 4]);
        ledger.begin();
        ledger.change(1, |_| vec![None]);
        ledger.rollback();
        assert_eq!(committed(&ledger), [1, 2, 4]);
    }

    #[test]
    fn two_outcomes_are_both_possible_and_stay_so() {
        let mut ledger = Ledger::default();
        let before = ledger.clone();
        insert(&mut ledger, 1);
        ledger.or(&before);
        assert_eq!(ledger.row(1), BTreeSet::from([None, written("x")]));
        ledger.change(1, |_| vec![None]);
        assert_eq!(
            ledger.row(1),
            BTreeSet::from([None, written("x")]),
            "the insertion may be the later one"
        );
    }

    #[test]
    fn a_rollback_leaves_unknown_what_was_known_before_it() {
        let mut ledger = Ledger::default();
        ledger.set_or_forget("id", "A");
        ledger.begin();
        assert_eq!(ledger.setting("id"), "A");
        ledger.set_or_forget("id", "B");
        ledger.savepoint("a");
        ledger.set_or_forget("id", "C");
        assert_eq!(ledger.setting("id"), "C");
        ledger.rollback_to("a");
        assert_eq!(ledger.setting("id"), UNKNOWN);
        ledger.set_or_forget("id", "D");
        ledger.commit();
        assert_eq!(ledger.setting("id"), "D");
    }

    #[test]
    fn settings_follow_the_transaction() {
        let mut ledger = Ledger::default();
        ledger.set("zone", "A");
        ledger.begin();
        ledger.set_local("zone", "B");
        ledger.savepoint("a");
        ledger.set("zone", "C");
        assert_eq!(ledger.setting("zone"), "C");
        ledger.rollback_to("a");
        assert_eq!(ledger.setting("zone"), "B");
        ledger.commit();
        assert_eq!(ledger.setting("zone"), "A");
    }
}
