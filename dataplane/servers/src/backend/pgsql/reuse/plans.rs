//! The plans that one connection keeps for frequent reads. Times are in microseconds.
//!
//! A plan pays only from about its tenth use, so a connection counts its own uses of each read.

use std::sync::Arc;

use quorumsql_config::intern::HashedMap;

use super::tables::StateHash;
use super::{FrequentRead, Occasion, Proof};
use crate::backend::pgsql::settings::Parameters;
use crate::sharing::SchemaVersion;

/// How long a plan is used. A large table, or the spread of its values, may change without an end of
/// its plans.
pub(super) const LIFETIME: u64 = 5_000_000;
/// How long an expired plan keeps its place for its own read, so that plans do not take turns.
const GRACE: u64 = 1_000_000;
/// The most plans of one connection.
const MAX_PLANS: usize = 100;
/// The most bytes of the server's memory for the plans of one connection, as their proofs estimate.
const MAX_MEMORY: usize = 8 << 20;
/// The executions on a connection, within one second, from which a read gets a plan there.
pub const MIN_USES: u32 = 5;
const COUNT_PERIOD: u64 = 1_000_000;
/// The most reads that a connection counts in one period.
const MAX_COUNTED: usize = 256;
/// The uses after which a plan has paid for itself.
const PAID_USES: u32 = 10;
/// An execution ends its plan if it takes this many times the usual time, and at least [`MIN_SLOW`].
const SLOW_FACTOR: u64 = 10;
/// Shorter delays are those of a busy machine.
const MIN_SLOW: u64 = 5000;

/// The plans of a connection. They have their own limits, so they displace no client's statement.
#[derive(Debug, Default)]
pub(in crate::backend::pgsql) struct Plans {
    by_hash: HashedMap<Plan>,
    /// The sum of the plans' `memory`.
    memory: usize,
    /// No plan loses its place before this time.
    stale_from: u64,
    /// The executions of reads without a plan, in the period that ends at `counted_until`.
    counts: HashedMap<u32>,
    counted_until: u64,
    /// The hash of the plan that is running.
    running: Option<u64>,
    /// The numbers of statements that are yet to be closed.
    pub(in crate::backend::pgsql) ended: Vec<u64>,
    /// The number of the statement that reads the state of tables.
    pub(super) states: Option<u64>,
}

#[derive(Debug)]
struct Plan {
    numbers: Numbers,
    sql: Box<[u8]>,
    types: Box<[u8]>,
    settings: Arc<Parameters>,
    version: SchemaVersion,
    /// The state of the tables by which the plan was proved.
    state: StateHash,
    memory: usize,
    expires: u64,
    /// A hash of the time at which the server has analyzed the statements; `None` until it has told.
    analyzed: Option<u64>,
    /// The plan serves no further read, but keeps its place.
    is_spent: bool,
    uses: u32,
    /// The moving average of the executions' times; 0 before the first.
    usual_time: u64,
}

/// The numbers in the server-side names of a plan's statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Numbers {
    pub(super) read: u64,
    /// See [`Tables::check`](super::tables::Tables::check).
    pub(super) check: u64,
    /// See [`Template::type_check`](super::Template::type_check).
    pub(super) type_check: Option<u64>,
}

impl Numbers {
    fn all(self) -> impl Iterator<Item = u64> {
        [self.read, self.check].into_iter().chain(self.type_check)
    }
}

/// What a connection can do for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    /// These statements have the read's plan.
    Planned(Numbers),
    /// The read's last plan has paid for itself, and a new one may take its place.
    Renewable,
    /// The read is frequent on this connection, which has room for its plan.
    Free,
    /// The read must run as its client has sent it.
    None,
}

impl Plans {
    /// Counts an execution of `read`.
    #[inline]
    pub(super) fn find(&mut self, read: &FrequentRead<'_>, on: Occasion) -> Availability {
        match self.by_hash.get_mut(&read.id.hash) {
            Some(plan) if on.now < plan.expires && plan.serves(read) => {
                plan.uses = plan.uses.saturating_add(1);
                Availability::Planned(plan.numbers)
            }
            _ => self.find_room(read, on),
        }
    }

    #[inline(never)]
    fn find_room(&mut self, read: &FrequentRead<'_>, on: Occasion) -> Availability {
        self.end_stale(on.now);
        let old = self.by_hash.get(&read.id.hash);
        let is_paid = old.is_some_and(|plan| plan.uses >= PAID_USES);
        let of_others = self.memory - old.map_or(0, |plan| plan.memory);
        let has_room = (old.is_some() || self.by_hash.len() < MAX_PLANS)
            && of_others + read.proof.map_or(0, |proof| proof.memory) <= MAX_MEMORY;
        if !has_room {
            Availability::None
        } else if is_paid {
            Availability::Renewable
        } else if self.count_use(read.id.hash, on.now) >= on.threshold.min(MIN_USES) {
            Availability::Free
        } else {
            Availability::None
        }
    }

    fn count_use(&mut self, hash: u64, now: u64) -> u32 {
        if now >= self.counted_until || self.counts.len() >= MAX_COUNTED {
            self.counts.clear();
            self.counted_until = now + COUNT_PERIOD;
        }
        let count = self.counts.entry(hash).or_default();
        *count += 1;
        *count
    }

    /// Adds a plan where [`Self::find`] has found room, after the [end](Self::end) of its predecessor.
    pub(super) fn add(
        &mut self,
        read: &FrequentRead<'_>,
        proof: &Proof,
        numbers: Numbers,
        now: u64,
    ) {
        let plan = Plan {
            numbers,
            sql: (*read.template.sql).into(),
            types: (*read.template.types).into(),
            settings: Arc::clone(read.settings),
            version: read.version,
            state: proof.state,
            memory: proof.memory,
            expires: now + LIFETIME,
            analyzed: None,
            is_spent: false,
            uses: 0,
            usual_time: 0,
        };
        self.memory += plan.memory;
        self.stale_from = self.stale_from.min(plan.expires + GRACE);
        self.counts.remove(&read.id.hash);
        let displaced = self.by_hash.insert(read.id.hash, plan);
        debug_assert!(displaced.is_none());
        debug_assert!(self.by_hash.len() <= MAX_PLANS && self.memory <= MAX_MEMORY);
    }

    /// Notes that the plan with these `numbers` begins to run, and when the server has `analyzed` it.
    /// Returns `false` if the server has analyzed it again, which spends it.
    #[inline]
    pub(super) fn begin(&mut self, hash: u64, numbers: Numbers, analyzed: u64) -> bool {
        // A pipeline's later read may have replaced the plan since this one was sent.
        let Some(plan) = (self.by_hash.get_mut(&hash)).filter(|plan| plan.numbers == numbers)
        else {
            return true;
        };
        self.running = Some(hash);
        let is_unchanged = *plan.analyzed.get_or_insert(analyzed) == analyzed;
        plan.is_spent |= !is_unchanged;
        is_unchanged
    }

    /// Notes the `time` of a statement that has ended.
    #[inline]
    pub(in crate::backend::pgsql) fn note_time(&mut self, time: u64) {
        let Some(plan) = self
            .running
            .take()
            .and_then(|hash| self.by_hash.get_mut(&hash))
        else {
            return;
        };
        if plan.usual_time == 0 {
            plan.usual_time = time;
        }
        plan.is_spent |= time >= MIN_SLOW.max(SLOW_FACTOR * plan.usual_time);
        plan.usual_time = (7 * plan.usual_time + time) / 8;
    }

    /// Ends the plan of a read.
    pub(super) fn end(&mut self, hash: u64) {
        if let Some(plan) = self.by_hash.remove(&hash) {
            self.memory -= plan.memory;
            self.ended.extend(plan.numbers.all());
        }
    }

    /// Ends the plans that have expired and were not renewed.
    pub(in crate::backend::pgsql) fn end_stale(&mut self, now: u64) {
        if now < self.stale_from {
            return;
        }
        for (_, plan) in self
            .by_hash
            .extract_if(|_, plan| now >= plan.expires + GRACE)
        {
            self.memory -= plan.memory;
            self.ended.extend(plan.numbers.all());
        }
        let ends = self.by_hash.values().map(|plan| plan.expires + GRACE);
        self.stale_from = ends.min().unwrap_or(u64::MAX);
    }

    pub(in crate::backend::pgsql) fn end_all(&mut self) {
        let plans = self.by_hash.drain().map(|(_, plan)| plan.numbers);
        (self.ended).extend(plans.flat_map(Numbers::all).chain(self.states.take()));
        self.memory = 0;
    }

    /// The number of statements that the server must have for these plans.
    pub(in crate::backend::pgsql) fn count(&self) -> usize {
        let of_plans = self.by_hash.values().flat_map(|plan| plan.numbers.all());
        of_plans.chain(self.states).count()
    }

    /// Removes all statements, and returns their numbers.
    pub(in crate::backend::pgsql) fn take_all(&mut self) -> Vec<u64> {
        self.end_all();
        std::mem::take(&mut self.ended)
    }
}

impl Plan {
    #[inline]
    fn serves(&self, read: &FrequentRead<'_>) -> bool {
        !self.is_spent
            && read.proof.is_some_and(|proof| proof.state == self.state)
            && self.version == read.version
            && self.settings == *read.settings
            && *self.sql == *read.template.sql
            && *self.types == *read.template.types
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::Availability::{Free, Planned, Renewable};
    use super::*;
    use crate::backend::pgsql::reuse::{SentRead, Template, TemplateId};
    use crate::backend::pgsql::settings::Settings;

    const NUMBERS: Numbers = Numbers {
        read: 1,
        check: 2,
        type_check: None,
    };
    static TEMPLATE: LazyLock<Template<'static>> =
        LazyLock::new(|| Template::identical(SentRead::query(b"TABLE t")));
    static PROOF: LazyLock<Proof> = LazyLock::new(|| Proof::with_memory(50_000));

    fn read(hash: u64, settings: &Settings) -> FrequentRead<'_> {
        FrequentRead {
            id: TemplateId {
                hash,
                ..TemplateId::default()
            },
            template: &TEMPLATE,
            proof: Some(&PROOF),
            settings: settings.parameters(),
            version: SchemaVersion::default(),
        }
    }

    fn at(now: u64) -> Occasion {
        Occasion {
            seed: 0,
            threshold: 1,
            now,
        }
    }

    fn with_plan(read: &FrequentRead<'_>) -> Plans {
        let mut plans = Plans::default();
        plans.add(read, &PROOF, NUMBERS, 0);
        plans
    }

    #[test]
    fn a_plan_serves_only_its_text_settings_proof_and_schema_for_a_while() {
        let settings = Settings::default();
        let tenant = Settings::from_startup(vec![("app.tenant".into(), "a".into())]);
        let own = read(1, &settings);
        let mut plans = with_plan(&own);
        assert_eq!(plans.find(&own, at(LIFETIME - 1)), Planned(NUMBERS));
        assert_eq!(plans.find(&own, at(LIFETIME)), Free);
        let template = &Template::identical(SentRead::query(b"TABLE u"));
        let version = SchemaVersion {
            ddl_count: 1,
            ..own.version
        };
        for other in [
            FrequentRead { template, ..own },
            FrequentRead { version, ..own },
            FrequentRead { proof: None, ..own },
            read(1, &tenant),
        ] {
            assert_eq!(plans.find(&other, at(0)), Free, "{other:?}");
        }
    }

    #[test]
    fn a_read_gets_a_plan_only_where_it_is_frequent_and_keeps_it_while_that_pays() {
        let settings = Settings::default();
        let own = read(1, &settings);
        let by_default = |now| Occasion {
            threshold: 5,
            ..at(now)
        };
        let first_plan = |gap: u64| {
            let mut plans = Plans::default();
            (1..100).find(|count| plans.find(&own, by_default(count * gap)) == Free)
        };
        assert_eq!([1000, COUNT_PERIOD / 4].map(first_plan), [Some(5), None]);
        for (uses, expected) in [(PAID_USES - 1, Availability::None), (PAID_USES, Renewable)] {
            let mut plans = with_plan(&own);
            for _ in 0..uses {
                plans.find(&own, by_default(0));
            }
            assert_eq!(plans.find(&own, by_default(LIFETIME)), expected);
        }
    }

    #[test]
    fn plans_are_bounded_in_number_and_memory_and_only_stale_ones_make_room() {
        let settings = Settings::default();
        let large = Proof::with_memory(MAX_MEMORY / 8);
        for (proof, limit) in [(&*PROOF, MAX_PLANS), (&large, 8)] {
            let read = |hash| FrequentRead {
                proof: Some(proof),
                ..read(hash, &settings)
            };
            let mut plans = Plans::default();
            let mut hash = 0;
            while plans.find(&read(hash), at(hash)) == Free {
                plans.add(&read(hash), proof, NUMBERS, hash);
                hash += 1;
            }
            assert_eq!(hash as usize, limit);
            let stale = LIFETIME + GRACE;
            assert_eq!(plans.find(&read(hash), at(stale - 1)), Availability::None);
            assert_eq!(plans.find(&read(hash), at(stale)), Free);
            assert_eq!((plans.count(), plans.ended.len()), (2 * (limit - 1), 2));
        }
    }

    #[test]
    fn a_new_analysis_or_a_much_slower_execution_spends_a_plan() {
        let settings = Settings::default();
        let own = read(1, &settings);
        for (first, second, is_kept) in [
            ((7, 1000), (7, 9000), true),
            ((7, 100), (7, MIN_SLOW - 1), true),
            ((7, 1000), (7, 10_000), false),
            ((7, 1000), (8, 1000), false),
        ] {
            let mut plans = with_plan(&own);
            for (analyzed, time) in [first, second] {
                plans.begin(1, NUMBERS, analyzed);
                plans.note_time(time);
            }
            assert_eq!(plans.find(&own, at(0)) == Planned(NUMBERS), is_kept);
        }
    }
}
