//! A node's observations of all servers, with the list of those that have changed lately.

use std::ops::Deref;

use crate::{Observation, Observations, ServerId};

/// The observations by which servers are placed. Derefs to all of them.
#[derive(Clone, Debug, Default)]
pub struct Published {
    all: Observations,
    /// The version before the first of `changed`.
    base: u64,
    changed: Vec<ServerId>,
}

impl Published {
    /// Replaces all observations.
    pub fn replace(&mut self, all: Observations) {
        *self = Self {
            all,
            base: self.version() + 1,
            changed: Vec::new(),
        };
    }

    /// Replaces the observation of one server.
    pub fn update(&mut self, server: ServerId, observation: Observation) {
        // A reader that is this far behind may as well look at all servers.
        if self.changed.len() > self.all.len() {
            self.base = self.version();
            self.changed.clear();
        }
        self.changed.push(server.clone());
        self.all.insert(server, observation);
    }

    /// A number that grows with each change.
    pub fn version(&self) -> u64 {
        self.base + self.changed.len() as u64
    }

    /// The servers that have changed since `version`; `None` if any may have.
    pub fn changed_since(&self, version: u64) -> Option<&[ServerId]> {
        let seen = usize::try_from(version.checked_sub(self.base)?).ok()?;
        self.changed.get(seen..)
    }
}

impl Deref for Published {
    type Target = Observations;

    fn deref(&self) -> &Observations {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_types::{Protocol, ServerAddress};

    use super::*;

    #[test]
    fn a_reader_learns_of_each_change_or_must_look_at_all_servers() {
        let server = |port| {
            let host = "db".into();
            (Protocol::Mysql, ServerAddress { host, port })
        };
        let mut published = Published::default();
        published.replace(
            (0..3)
                .map(|n| (server(n), Observation::default()))
                .collect(),
        );
        assert_eq!(published.changed_since(0), None);
        let first = published.version();
        for port in [0, 1, 2].repeat(4) {
            let before = published.version();
            published.update(server(port), Observation::default());
            assert_eq!(published.changed_since(before), Some(&[server(port)][..]));
        }
        assert_eq!(published.changed_since(first), None);
    }
}
