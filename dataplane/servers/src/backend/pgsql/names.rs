//! The names of custom settings, such as `app.tenant`, that a session or a connection has used.
//!
//! A PostgreSQL connection never forgets such a name. Where a new connection returns error 42704 or
//! NULL, a connection that has seen the name returns `''`, even after DISCARD ALL. So a connection
//! suits only clients that have set all of its names themselves, or that set the rest first thing.
//! A user with `"unset_settings": "empty"` accepts the `''`, and so any connection.

use quorumsql_wire::sql::SessionChange;

/// A placeholder for names that no statement text shows, such as those that a function sets.
pub const UNKNOWN_NAMES: &str = "";
/// The most names in a set. Further names count as [`UNKNOWN_NAMES`].
const LIMIT: usize = 256;
/// The most idle connections with different names that a new connection leaves open.
const MAX_SPARED: usize = 4;

/// A sorted set of custom setting names; `None` if it is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Hash)]
#[expect(clippy::box_collection, reason = "each idle session has three sets")]
pub struct SettingNames(Option<Box<Vec<Box<str>>>>);

impl SettingNames {
    /// Adds a name, unless it is a built-in setting (one without a dot).
    pub fn add(&mut self, name: &str) {
        let name = if self.len() < LIMIT || self.has(name) {
            name
        } else {
            UNKNOWN_NAMES
        };
        if (name.contains('.') || name == UNKNOWN_NAMES)
            && let Err(at) = self.find(name)
        {
            self.edit(|names| names.insert(at, name.into()));
        }
    }

    /// Adds the names that these changes define. A RESET also defines its name.
    pub fn add_those_of(&mut self, changes: &[SessionChange]) {
        for change in changes {
            match change {
                SessionChange::Unread(name) if name.is_empty() => {}
                SessionChange::Set(name, _)
                | SessionChange::Reset(name)
                | SessionChange::Local(name)
                | SessionChange::Unread(name) => self.add(name),
                SessionChange::Unfollowed => self.add(UNKNOWN_NAMES),
                _ => {}
            }
        }
    }

    /// Adds the names of `others`.
    pub fn add_all(&mut self, others: &Self) {
        others.iter().for_each(|name| self.add(name));
    }

    /// The number of names.
    #[inline]
    pub fn len(&self) -> usize {
        self.sorted().len()
    }

    /// Whether the set has no name.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Removes a name.
    pub fn remove(&mut self, name: &str) {
        if let Ok(at) = self.find(name) {
            self.edit(|names| drop(names.remove(at)));
        }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Vec<Box<str>>)) {
        change(self.0.get_or_insert_default());
        self.0.take_if(|names| names.is_empty());
    }

    #[inline]
    fn sorted(&self) -> &[Box<str>] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Whether the set contains `name`.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_ok()
    }

    /// Whether the set is a subset of `others`.
    #[inline(always)]
    pub fn is_within(&self, others: &Self) -> bool {
        self.is_empty() || self.are_all_in(others)
    }

    /// Out of line, because most sessions have no names.
    #[inline(never)]
    fn are_all_in(&self, others: &Self) -> bool {
        self.iter().all(|name| others.has(name))
    }

    /// The names, in order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.sorted().iter().map(|name| &**name)
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.sorted().binary_search_by(|known| (**known).cmp(name))
    }
}

/// Chooses the idle connection that a new one replaces, given the names of those that did not fit,
/// oldest first. The last connection with a set of names is spared: clients that use the names and
/// clients that do not would otherwise close each other's connection at every turn.
pub(super) fn replaced(misfits: &[&SettingNames]) -> Option<usize> {
    let has_twin = |at: &usize| misfits[at + 1..].contains(&misfits[*at]);
    let oldest = (misfits.len() > MAX_SPARED).then_some(0);
    (0..misfits.len()).find(has_twin).or(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_replaces_one_that_has_a_twin_or_else_the_oldest_of_many() {
        for (misfits, expected) in [
            ("", None),
            ("a", None),
            ("aa", Some(0)),
            ("abcb", Some(1)),
            ("abcd", None),
            ("abcde", Some(0)),
        ] {
            let names = |letter| SettingNames(Some(Box::new(vec![format!("app.{letter}").into()])));
            let all: Vec<_> = misfits.chars().map(names).collect();
            assert_eq!(replaced(&Vec::from_iter(&all)), expected, "{misfits}");
        }
    }
}
