//! The names of custom settings, such as `app.tenant`, that a session or a connection has had.
//!
//! PostgreSQL never forgets one: where a new connection says 42704 or NULL, one that has seen the
//! name says `''`, also behind DISCARD ALL. So a connection fits only clients that have used all of
//! its names themselves.

use quorumsql_wire::sql::SessionChange;

/// Stands for names that no text tells, such as those that a function sets.
pub const UNKNOWN_NAMES: &str = "";
/// Names that are told apart.
const LIMIT: usize = 256;

/// Sorted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Hash)]
pub struct SettingNames(Vec<Box<str>>);

impl SettingNames {
    /// Adds a name, unless it is one of the server's own settings.
    pub fn add(&mut self, name: &str) {
        let name = if self.0.len() < LIMIT || self.has(name) {
            name
        } else {
            UNKNOWN_NAMES
        };
        if (name.contains('.') || name == UNKNOWN_NAMES)
            && let Err(at) = self.find(name)
        {
            self.0.insert(at, name.into());
        }
    }

    /// Adds those that these changes define. A RESET does, too.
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

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|known| **known != *name);
    }

    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_ok()
    }

    #[inline(always)]
    pub fn is_within(&self, others: &Self) -> bool {
        self.0.is_empty() || self.are_all_in(others)
    }

    /// Out of line, because most sessions have no names.
    #[inline(never)]
    fn are_all_in(&self, others: &Self) -> bool {
        self.iter().all(|name| others.has(name))
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|name| &**name)
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|known| (**known).cmp(name))
    }
}
