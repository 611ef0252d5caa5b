//! The custom settings that a PostgreSQL server is asked for after dynamic SQL.
//!
//! A server lists no custom setting, such as `app.tenant`. So the question names each one that the
//! database's code names, or that a statement has read. A setting that is first read later may have
//! been lost by a session that was asked before.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::RwLock;

use super::View;

/// The most settings that are learned from the statements of one database.
const MAX_LEARNED: usize = 256;
/// The most of those places that are given to guesses, which may be a client's ordinary data.
const MAX_GUESSED: usize = MAX_LEARNED / 2;
/// The most bytes of a learned name.
const MAX_NAME: usize = 128;
/// The beginnings of the settings of common extensions. A server lists those itself.
const OF_EXTENSIONS: [&str; 7] = [
    "auto_explain.",
    "hnsw.",
    "ivfflat.",
    "pg_",
    "plpgsql.",
    "postgis.",
    "timescaledb.",
];

/// Counts the settings that the node has learned, in all databases.
static LEARNED: AtomicU32 = AtomicU32::new(0);

/// The moment of a question, in the order in which the node learns settings.
#[derive(Clone, Copy, Debug)]
pub struct Asked(NonZeroU32);

/// The settings that statements have read, each with its place in that order.
#[derive(Default)]
pub(super) struct ReadSettings(RwLock<HashMap<Box<str>, u32>>);

impl ReadSettings {
    /// Learns `name`, and returns its place; `None` if `limit` places are taken.
    fn learn(&self, name: &str, limit: usize) -> Option<u32> {
        if let Some(place) = self.0.read().get(name) {
            return Some(*place);
        }
        let mut all = self.0.write();
        let next = || LEARNED.fetch_add(1, Ordering::Relaxed) + 1;
        (all.len() < limit && name.len() <= MAX_NAME)
            .then(|| *all.entry(name.into()).or_insert_with(next))
    }
}

impl Asked {
    /// The present moment.
    #[must_use]
    pub fn now() -> Self {
        Self(NonZeroU32::MIN.saturating_add(LEARNED.load(Ordering::Relaxed)))
    }
}

impl View {
    /// The custom settings to ask for.
    pub fn settings_to_ask(&self) -> Vec<Box<str>> {
        let database = self.database.borrow();
        let learned = database.read_settings.0.read();
        let catalog = self.catalog();
        let all = catalog.settings.iter().chain(learned.keys());
        all.cloned().collect()
    }

    /// Notes that an argument of dynamic SQL seems to set `name`.
    pub fn guess_setting(&self, name: &str) {
        if !self.knows_setting(name) {
            (self.database.borrow().read_settings).learn(name, MAX_GUESSED);
        }
    }

    fn knows_setting(&self, name: &str) -> bool {
        OF_EXTENSIONS.iter().any(|start| name.starts_with(start))
            || self.catalog().settings.contains(name)
    }

    /// Notes that a statement reads the setting `name`. Returns whether a question at the moment
    /// `asked` has left that setting out.
    pub fn note_read_setting(&self, name: &str, asked: Option<Asked>) -> bool {
        if self.knows_setting(name) {
            return false;
        }
        let place = (self.database.borrow().read_settings).learn(name, MAX_LEARNED);
        asked.is_some_and(|Asked(next)| place.is_none_or(|place| place >= next.get()))
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::{HostgroupId, Protocol};

    use super::*;
    use crate::sharing::{Databases, Key};

    #[test]
    fn guesses_leave_room_for_the_settings_that_statements_read() {
        let key = Key {
            protocol: Protocol::Pgsql,
            hostgroup: HostgroupId(1),
            scope: "shop".into(),
        };
        let view = View::new(&Databases::default(), &key);
        for number in 0..10 * MAX_LEARNED {
            view.guess_setting(&format!("report{number}.csv"));
        }
        view.note_read_setting("app.tenant", None);
        assert!(!view.note_read_setting("app.tenant", Some(Asked::now())));
    }
}
