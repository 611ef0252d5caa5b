//! The plans that one connection keeps for frequent reads.
//!
//! A plan keeps its place for its whole lifetime, even if it is outdated, and is never evicted.
//! However texts and schemas change, a connection therefore prepares at most [`LIMIT`] statements in
//! vain during one lifetime.

use std::sync::Arc;

use quorumsql_config::intern::HashedMap;

use super::FrequentRead;
use crate::backend::pgsql::prepared::next_id;
use crate::backend::pgsql::settings::Parameters;
use crate::sharing::SchemaVersion;

/// How long a plan is used, in microseconds. A table may grow a lot before ANALYZE ends its plans.
pub(super) const LIFETIME: u64 = 5_000_000;
/// The most plans of one connection. Each takes 20 to 50 kB of the server's memory.
const LIMIT: usize = 100;

/// The plans of a connection. They have their own limit, so they displace no client's statement.
#[derive(Debug, Default)]
pub(in crate::backend::pgsql) struct Plans {
    by_hash: HashedMap<Plan>,
    /// The number of the statement that checks the search path.
    pub(super) path_check: Option<u64>,
}

#[derive(Debug)]
struct Plan {
    /// The number in the statement's server-side name.
    number: u64,
    sql: Box<[u8]>,
    settings: Arc<Parameters>,
    version: SchemaVersion,
    expires: u64,
}

/// What a connection can do for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    /// The statement with this number has the read's plan.
    Planned(u64),
    /// The connection has room for a new plan.
    Free,
    /// The read must run as its client has sent it.
    Occupied,
}

impl Plans {
    #[inline]
    pub(super) fn find(&self, read: &FrequentRead<'_>, now: u64) -> Availability {
        let is_expired = |plan: &Plan| now >= plan.expires;
        match self.by_hash.get(&read.hash) {
            Some(plan) if is_expired(plan) => Availability::Free,
            Some(plan) if plan.serves(read) => Availability::Planned(plan.number),
            Some(_) => Availability::Occupied,
            None if self.by_hash.len() < LIMIT => Availability::Free,
            None if self.by_hash.values().any(is_expired) => Availability::Free,
            None => Availability::Occupied,
        }
    }

    /// Adds a plan where [`Self::find`] has found room, and returns its number. The numbers of
    /// expired plans go to `retired`.
    pub(super) fn add(&mut self, read: &FrequentRead<'_>, now: u64, retired: &mut Vec<u64>) -> u64 {
        let expired = self.by_hash.extract_if(|_, plan| now >= plan.expires);
        retired.extend(expired.map(|(_, plan)| plan.number));
        let number = next_id();
        let plan = Plan {
            number,
            sql: read.sql.into(),
            settings: Arc::clone(read.settings),
            version: read.version,
            expires: now + LIFETIME,
        };
        let displaced = self.by_hash.insert(read.hash, plan);
        debug_assert!(displaced.is_none() && self.by_hash.len() <= LIMIT);
        number
    }

    /// Removes the plan of a read, and returns its number.
    pub(super) fn remove(&mut self, hash: u64) -> Option<u64> {
        self.by_hash.remove(&hash).map(|plan| plan.number)
    }

    /// The number of statements that the server has for these plans.
    pub(in crate::backend::pgsql) fn count(&self) -> usize {
        self.by_hash.len() + usize::from(self.path_check.is_some())
    }

    /// Removes all statements, and returns their numbers.
    pub(in crate::backend::pgsql) fn take_all(&mut self) -> impl Iterator<Item = u64> {
        let plans = self.by_hash.drain().map(|(_, plan)| plan.number);
        plans.chain(self.path_check.take())
    }
}

impl Plan {
    #[inline]
    fn serves(&self, read: &FrequentRead<'_>) -> bool {
        self.version == read.version && self.settings == *read.settings && *self.sql == *read.sql
    }
}

#[cfg(test)]
mod tests {
    use super::Availability::{Free, Occupied, Planned};
    use super::*;
    use crate::backend::pgsql::settings::Settings;

    fn read(hash: u64, settings: &Settings) -> FrequentRead<'_> {
        FrequentRead {
            hash,
            sql: b"TABLE t",
            settings: settings.parameters(),
            version: SchemaVersion::default(),
        }
    }

    #[test]
    fn a_plan_serves_only_its_text_settings_and_schema_for_a_while() {
        let settings = Settings::default();
        let tenant = Settings::from_startup(vec![("app.tenant".into(), "a".into())]);
        let own = read(1, &settings);
        let mut plans = Plans::default();
        let number = plans.add(&own, 0, &mut Vec::new());
        assert_eq!(plans.find(&own, LIFETIME - 1), Planned(number));
        assert_eq!(plans.find(&own, LIFETIME), Free);
        let sql = b"TABLE u";
        let version = SchemaVersion {
            ddl_count: 1,
            ..own.version
        };
        for other in [
            FrequentRead { sql, ..own },
            FrequentRead { version, ..own },
            read(1, &tenant),
        ] {
            assert_eq!(plans.find(&other, 0), Occupied, "{other:?}");
        }
    }

    #[test]
    fn only_expired_plans_make_room() {
        let settings = Settings::default();
        let mut plans = Plans::default();
        let mut retired = Vec::new();
        for hash in 0..LIMIT as u64 {
            plans.add(&read(hash, &settings), hash, &mut retired);
        }
        let another = read(LIMIT as u64, &settings);
        assert_eq!(plans.find(&another, LIFETIME - 1), Occupied);
        assert_eq!(plans.find(&another, LIFETIME + 1), Free);
        plans.add(&another, LIFETIME + 1, &mut retired);
        assert_eq!((plans.count(), retired.len()), (LIMIT - 1, 2));
    }
}
