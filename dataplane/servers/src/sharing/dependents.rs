//! The names whose verdict depends on another name: a view on its tables, a table on its triggers'
//! functions, and a MySQL schema on the schemas that its code uses.

use std::collections::{HashMap, HashSet};

use quorumsql_wire::sql::NameKey;

/// The names that lead directly to each name.
#[derive(Debug, Default)]
pub(super) struct Dependents {
    /// The users of each name. Those under `None` may use any name.
    users: HashMap<Option<NameKey>, HashSet<NameKey>>,
    /// The names that a statement can reach without showing a name, as through a cast.
    pub(super) hidden: HashSet<NameKey>,
}

impl Dependents {
    /// Notes that a statement with the name `user` may reach `used`; `None` stands for any name.
    pub(super) fn add(&mut self, user: NameKey, used: Option<NameKey>) {
        self.users.entry(used).or_default().insert(user);
    }

    /// The `changed` names and all that lead to them; `None` if any statement may reach one.
    pub(super) fn reaching(
        &self,
        changed: impl IntoIterator<Item = NameKey>,
    ) -> Option<HashSet<NameKey>> {
        let users = |used| self.users.get(&used).into_iter().flatten().copied();
        let mut next: Vec<_> = changed.into_iter().chain(users(None)).collect();
        let mut found = HashSet::new();
        while let Some(name) = next.pop() {
            if found.insert(name) {
                next.extend(users(Some(name)));
            }
        }
        found.is_disjoint(&self.hidden).then_some(found)
    }
}
