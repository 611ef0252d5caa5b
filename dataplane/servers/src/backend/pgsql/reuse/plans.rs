//! The plans that one connection keeps for frequent reads.
//!
//! A plan keeps its place for its whole lifetime, even if it is outdated, and is never evicted.
//! However texts and schemas change, a connection therefore prepares at most [`LIMIT`] statements in
//! vain during one lifetime.

use std::sync::Arc;

use quorumsql_config::intern::HashedMap;

use super::FrequentRead;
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
    numbers: Numbers,
    sql: Box<[u8]>,
    types: Box<[u8]>,
    settings: Arc<Parameters>,
    version: SchemaVersion,
    expires: u64,
}

/// The numbers in the server-side names of a plan's statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Numbers {
    pub(super) read: u64,
    /// See [`Template::type_check`](super::Template::type_check).
    pub(super) type_check: Option<u64>,
}

impl Numbers {
    fn all(self) -> impl Iterator<Item = u64> {
        std::iter::once(self.read).chain(self.type_check)
    }
}

/// What a connection can do for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    /// These statements have the read's plan.
    Planned(Numbers),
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
            Some(plan) if plan.serves(read) => Availability::Planned(plan.numbers),
            Some(_) => Availability::Occupied,
            None if self.by_hash.len() < LIMIT => Availability::Free,
            None if self.by_hash.values().any(is_expired) => Availability::Free,
            None => Availability::Occupied,
        }
    }

    /// Adds a plan where [`Self::find`] has found room. The statements of expired plans go to
    /// `retired`.
    pub(super) fn add(
        &mut self,
        read: &FrequentRead<'_>,
        numbers: Numbers,
        now: u64,
        retired: &mut Vec<u64>,
    ) {
        let expired = self.by_hash.extract_if(|_, plan| now >= plan.expires);
        retired.extend(expired.flat_map(|(_, plan)| plan.numbers.all()));
        let plan = Plan {
            numbers,
            sql: (*read.template.sql).into(),
            types: (*read.template.types).into(),
            settings: Arc::clone(read.settings),
            version: read.version,
            expires: now + LIFETIME,
        };
        let displaced = self.by_hash.insert(read.hash, plan);
        debug_assert!(displaced.is_none() && self.by_hash.len() <= LIMIT);
    }

    /// Removes the plan of a read. Its statements go to `retired`.
    pub(super) fn remove(&mut self, hash: u64, retired: &mut Vec<u64>) {
        if let Some(plan) = self.by_hash.remove(&hash) {
            retired.extend(plan.numbers.all());
        }
    }

    /// The number of statements that the server has for these plans.
    pub(in crate::backend::pgsql) fn count(&self) -> usize {
        let of_plans = self.by_hash.values().flat_map(|plan| plan.numbers.all());
        of_plans.chain(self.path_check).count()
    }

    /// Removes all statements, and returns their numbers.
    pub(in crate::backend::pgsql) fn take_all(&mut self) -> impl Iterator<Item = u64> {
        let plans = self
            .by_hash
            .drain()
            .flat_map(|(_, plan)| plan.numbers.all());
        plans.chain(self.path_check.take())
    }
}

impl Plan {
    #[inline]
    fn serves(&self, read: &FrequentRead<'_>) -> bool {
        self.version == read.version
            && self.settings == *read.settings
            && *self.sql == *read.template.sql
            && *self.types == *read.template.types
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::Availability::{Free, Occupied, Planned};
    use super::*;
    use crate::backend::pgsql::reuse::{SentRead, Template};
    use crate::backend::pgsql::settings::Settings;

    const NUMBERS: Numbers = Numbers {
        read: 1,
        type_check: None,
    };
    static TEMPLATE: LazyLock<Template<'static>> =
        LazyLock::new(|| Template::identical(SentRead::query(b"TABLE t")));

    fn read(hash: u64, settings: &Settings) -> FrequentRead<'_> {
        FrequentRead {
            hash,
            template: &TEMPLATE,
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
        plans.add(&own, NUMBERS, 0, &mut Vec::new());
        assert_eq!(plans.find(&own, LIFETIME - 1), Planned(NUMBERS));
        assert_eq!(plans.find(&own, LIFETIME), Free);
        let template = &Template::identical(SentRead::query(b"TABLE u"));
        let version = SchemaVersion {
            ddl_count: 1,
            ..own.version
        };
        for other in [
            FrequentRead { template, ..own },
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
            plans.add(&read(hash, &settings), NUMBERS, hash, &mut retired);
        }
        let another = read(LIMIT as u64, &settings);
        assert_eq!(plans.find(&another, LIFETIME - 1), Occupied);
        assert_eq!(plans.find(&another, LIFETIME + 1), Free);
        plans.add(&another, NUMBERS, LIFETIME + 1, &mut retired);
        assert_eq!((plans.count(), retired.len()), (LIMIT - 1, 2));
    }
}
