//! The names whose verdict depends on another name: a view on its tables, a table on its triggers'
//! functions, and a MySQL schema on the schemas that its code uses.

use std::collections::{HashMap, HashSet};

use quorumsql_wire::sql::NameKey;

/// The names that lead directly to each name.
#[derive(Debug, Default)]
pub(super) struct Dependents {
    of_name: HashMap<NameKey, HashSet<NameKey>>,
    /// The names of code that may use any name.
    of_any: HashSet<NameKey>,
    /// The names that a statement can reach without showing a name, as through a cast.
    hidden: HashSet<NameKey>,
}

impl Dependents {
    /// Notes that a statement with the name `user` may reach `used`; `None` stands for any name.
    pub(super) fn add(&mut self, user: NameKey, used: Option<NameKey>) {
        match used {
            Some(used) => self.of_name.entry(used).or_default().insert(user),
            None => self.of_any.insert(user),
        };
    }

    /// Notes that any statement may reach `used`.
    pub(super) fn add_hidden(&mut self, used: NameKey) {
        self.hidden.insert(used);
    }

    /// The `changed` names and all that lead to them; `None` if any statement may reach one.
    pub(super) fn reaching(
        &self,
        changed: impl IntoIterator<Item = NameKey>,
    ) -> Option<HashSet<NameKey>> {
        let mut next: Vec<_> = changed.into_iter().collect();
        next.extend(&self.of_any);
        let mut found = HashSet::new();
        while let Some(name) = next.pop() {
            if found.insert(name) {
                next.extend(self.of_name.get(&name).into_iter().flatten());
            }
        }
        found.is_disjoint(&self.hidden).then_some(found)
    }
}
