use quorumsql_config::origin::Origin;
use quorumsql_config::workload::{
    Allowance, Breaker, Criteria, Limit, Scope, Tenant, WorkloadConfig,
};

use super::*;
use crate::workload::{AdaptiveLimit, Refusal};

const HOSTGROUP: HostgroupId = HostgroupId(1);
const SECOND: u64 = 1_000_000;

/// A gate with a simulated clock. Statements are identified by their user's name.
#[derive(Default)]
struct Bench {
    gate: Gate,
    now: u64,
    running: Vec<(&'static str, Grant)>,
    waiting: Vec<(&'static str, Queued)>,
    refused: Vec<(&'static str, String)>,
}

fn allowance(max_concurrency: u32, max_queue: u32) -> Allowance {
    Allowance {
        max_concurrency,
        max_queue,
        ..Allowance::default()
    }
}

fn limit(class: Option<Class>, allowance: Allowance) -> Limit {
    Limit {
        class,
        allowance,
        ..Limit::default()
    }
}

fn tenant(name: &str, weight: u32, priority: u32) -> Tenant {
    Tenant {
        username: name.into(),
        schemaname: String::new(),
        name: name.into(),
        weight,
        priority,
        allowance: Allowance::default(),
        vector_enabled: true,
    }
}

fn rows(limits: &[Limit], tenants: &[Tenant]) -> WorkloadConfig {
    let breaker = Breaker {
        id: "b".into(),
        protected: vec![HOSTGROUP],
        classes: Class::ALL.into(),
        p99_limit: Duration::ZERO,
        p99_factor: 3.0,
        lag_limit: Duration::ZERO,
        queue_limit: Duration::ZERO,
        error_rate_limit: 0.0,
        window: Duration::ZERO,
        min_samples: 0,
        open_windows: 0,
        close_windows: 0,
        close_ratio: 0.0,
        step: Duration::ZERO,
        max_level: 3,
        half_open_pct: 0,
    };
    WorkloadConfig {
        routes: Vec::new(),
        limits: limits.into(),
        tenants: tenants.into(),
        breakers: vec![breaker],
    }
}

fn text(cause: Cause) -> String {
    let refusal = Refusal {
        class: Class::Vector,
        hostgroup: HOSTGROUP,
        cause,
    };
    let whole = refusal.to_string();
    let start = "Workload class 'vector' is limited on hostgroup 1: ";
    whole.strip_prefix(start).unwrap().to_owned()
}

impl Bench {
    fn new(limits: &[Limit], tenants: &[Tenant]) -> Self {
        let mut bench = Self::default();
        bench.load(limits, tenants);
        bench
    }

    fn load(&mut self, limits: &[Limit], tenants: &[Tenant]) {
        self.gate.configure(Arc::new(rows(limits, tenants)));
        let connections = BTreeMap::from([(HOSTGROUP, 30)]);
        (self.gate).set_pools(connections, Duration::from_secs(10), self.now);
        self.collect();
    }

    fn arrive(&mut self, user: &'static str, class: Class, standing: SessionHolds) -> Outcome {
        let origin = Origin {
            user: user.into(),
            ..Origin::default()
        };
        let policy = Arc::clone(&self.gate.policy);
        let hostgroup = HOSTGROUP;
        let statement = Criteria {
            class,
            hostgroup,
            digest: 7,
        };
        let demand = policy.demand(&policy.config.account(&origin), statement);
        let demand = demand.unwrap_or(Demand {
            is_counted: false,
            class,
            hostgroup,
            tenant: None,
            meters: Vec::new(),
        });
        (self.gate).arrive(demand, standing, user == "reader", self.now)
    }

    fn send_as(&mut self, user: &'static str, class: Class, standing: SessionHolds) {
        match self.arrive(user, class, standing) {
            Outcome::Run(grant) => self.running.push((user, grant)),
            Outcome::Wait(queued) => self.waiting.push((user, queued)),
            Outcome::Refuse(cause) => self.refused.push((user, text(cause))),
            Outcome::Divert(_) => panic!("diverted"),
        }
        self.collect();
    }

    fn send(&mut self, count: usize, user: &'static str, class: Class) {
        (0..count).for_each(|_| self.send_as(user, class, SessionHolds::Nothing));
    }

    /// Moves answered statements from `waiting` to `running` or `refused`.
    fn collect(&mut self) {
        for (user, mut queued) in std::mem::take(&mut self.waiting) {
            match queued.answer.try_recv() {
                Ok(Ok(grant)) => self.running.push((user, grant)),
                Ok(Err(cause)) => self.refused.push((user, text(cause))),
                Err(_) => self.waiting.push((user, queued)),
            }
        }
    }

    /// Ends the oldest statement, and returns its user.
    fn finish(&mut self) -> &'static str {
        let (user, grant) = self.running.remove(0);
        self.gate.release(grant, self.now);
        self.collect();
        user
    }

    fn pass(&mut self, micros: u64) {
        self.now += micros;
        for (_, queued) in &self.waiting {
            self.gate.poll(queued, self.now);
        }
        self.collect();
    }

    fn open(&mut self, level: u8, trial_pct: u8) {
        let open = Shedding {
            breaker: "b".into(),
            level,
            trial_pct,
            classes: Class::ALL.into(),
            hostgroups: Vec::new(),
            reason: "lag".into(),
            retry_after: Duration::from_secs(2),
        };
        self.gate.set_shedding(vec![open], self.now);
        self.collect();
    }

    /// The numbers of running, waiting and refused statements.
    fn counts(&self) -> [usize; 3] {
        [self.running.len(), self.waiting.len(), self.refused.len()]
    }

    fn assert_nothing_is_left(mut self) {
        for (_, mut queued) in std::mem::take(&mut self.waiting) {
            self.gate.leave(&mut queued, self.now);
        }
        while !self.running.is_empty() {
            self.finish();
        }
        assert!(self.gate.queue.lanes.is_empty());
        for meter in self.gate.meters.values() {
            assert_eq!((meter.running, meter.queued), (0, 0), "{}", meter.name);
        }
    }
}

#[test]
fn some_run_some_wait_and_the_rest_hear_why_not() {
    let mut bench = Bench::new(&[limit(Some(Class::Vector), allowance(4, 2))], &[]);
    bench.send(8, "app", Class::Vector);
    assert_eq!(bench.counts(), [4, 2, 2]);
    let full = "queue full 2/2 (limit class=vector: max_concurrency 4); retry after 1000ms";
    assert_eq!(bench.refused[0].1, full);
    bench.send(1, "app", Class::Oltp);
    bench.send_as("app", Class::Vector, SessionHolds::Locks);
    assert_eq!(bench.counts(), [6, 2, 2]);
    // The transaction's statement counts too, so the first finish frees no slot.
    bench.finish();
    assert_eq!(bench.counts(), [5, 2, 2]);
    bench.finish();
    assert_eq!(bench.counts(), [5, 1, 2]);
    bench.pass(SECOND - 1);
    assert_eq!(bench.counts(), [5, 1, 2]);
    bench.pass(1);
    assert!(
        bench.refused[2]
            .1
            .starts_with("queue timeout 1000ms (limit")
    );
    let row = &bench.gate.limit_rows()[0];
    assert_eq!((row.running, row.rejected, row.queue_timeouts), (4, 2, 1));
    bench.assert_nothing_is_left();
}

#[test]
fn who_leaves_after_its_turn_has_come_passes_it_on() {
    let mut bench = Bench::new(&[limit(None, allowance(1, 9))], &[]);
    bench.send(3, "app", Class::Oltp);
    let (_, grant) = bench.running.remove(0);
    let (_, mut queued) = bench.waiting.remove(0);
    bench.gate.release(grant, 0);
    bench.gate.leave(&mut queued, 0);
    bench.collect();
    assert_eq!(bench.counts(), [1, 0, 0]);
    bench.assert_nothing_is_left();
}

#[test]
fn reject_and_divert() {
    let over = |over_action| Limit {
        over_action,
        ..limit(None, allowance(1, 9))
    };
    let mut bench = Bench::new(&[over(OverAction::Reject)], &[]);
    bench.send(2, "app", Class::Oltp);
    bench.send_as("app", Class::Vector, SessionHolds::Locks);
    assert_eq!(bench.counts(), [1, 0, 2]);
    bench.send_as("app", Class::Oltp, SessionHolds::Locks);
    assert_eq!(bench.counts(), [2, 0, 2]);
    bench.load(&[over(OverAction::Divert(HostgroupId(2)))], &[]);
    let outcome = bench.arrive("reader", Class::Oltp, SessionHolds::Nothing);
    assert!(matches!(outcome, Outcome::Divert(HostgroupId(2))));
    bench.send(1, "writer", Class::Oltp);
    assert_eq!(bench.counts(), [2, 1, 2]);
    bench.assert_nothing_is_left();
}

#[test]
fn a_rate_allows_one_second_at_once_and_transactions_owe_theirs() {
    let rate = Allowance {
        max_rps: 10,
        ..allowance(0, 3)
    };
    let mut bench = Bench::new(&[limit(None, rate)], &[]);
    bench.send(14, "app", Class::Oltp);
    assert_eq!(bench.counts(), [10, 3, 1]);
    assert!(
        bench.refused[0]
            .1
            .ends_with("max_rps 10); retry after 400ms")
    );
    let pause = bench.gate.poll(&bench.waiting[1].1, 0);
    assert_eq!(pause, Some(Duration::from_millis(200)));
    bench.pass(SECOND / 10);
    assert_eq!(bench.counts(), [11, 2, 1]);
    bench.send_as("app", Class::Oltp, SessionHolds::Locks);
    bench.pass(SECOND / 10);
    assert_eq!(bench.counts(), [12, 2, 1]);
    bench.pass(3600 * SECOND);
    bench.send(9, "app", Class::Oltp);
    assert_eq!(bench.counts(), [22, 1, 1]);
    bench.assert_nothing_is_left();
}

#[test]
fn tenants_get_turns_by_weight_however_many_statements_they_send() {
    for (weights, clients, expected) in [
        ([100, 100], [50, 2], 200),
        ([300, 100], [5, 50], 300),
        ([100, 300], [50, 3], 100),
    ] {
        let tenants = [tenant("a", weights[0], 0), tenant("b", weights[1], 0)];
        let mut bench = Bench::new(&[limit(None, allowance(1, 100))], &tenants);
        bench.send(clients[0], "a", Class::Oltp);
        bench.send(clients[1], "b", Class::Oltp);
        let mut of_a = 0_u32;
        for _ in 0..400 {
            let user = bench.finish();
            of_a += u32::from(user == "a");
            bench.send(1, user, Class::Oltp);
        }
        assert!(of_a.abs_diff(expected) <= 2, "{of_a} for {weights:?}");
        bench.assert_nothing_is_left();
    }
}

#[test]
fn class_goes_before_priority_and_that_before_arrival() {
    let tenants = [tenant("low", 900, 0), tenant("high", 1, 5)];
    let mut bench = Bench::new(&[limit(None, allowance(1, 9))], &tenants);
    bench.send(2, "low", Class::Vector);
    bench.send(2, "high", Class::Vector);
    bench.send(1, "none", Class::Oltp);
    let order = [0; 5].map(|_| bench.finish());
    assert_eq!(order, ["low", "none", "high", "high", "low"]);
}

#[test]
fn a_full_queue_makes_room_for_who_has_less_than_its_share() {
    let tenants = [tenant("noisy", 100, 0), tenant("quiet", 100, 0)];
    let mut bench = Bench::new(&[limit(None, allowance(1, 4))], &tenants);
    bench.send(5, "noisy", Class::Oltp);
    bench.send(3, "quiet", Class::Oltp);
    let refused: Vec<_> = bench.refused.iter().map(|(user, _)| *user).collect();
    assert_eq!(refused, ["noisy", "noisy", "quiet"]);
    let rows = bench.gate.tenant_rows();
    assert_eq!(
        (rows[0].queued, rows[0].rejected, rows[1].queued),
        (2, 2, 2)
    );
    bench.assert_nothing_is_left();
}

#[test]
fn a_load_keeps_what_runs_and_frees_what_has_room() {
    let row = |most| [limit(Some(Class::Vector), allowance(most, 9))];
    let mut bench = Bench::new(&row(2), &[tenant("app", 1, 0)]);
    bench.send(6, "app", Class::Vector);
    bench.load(&row(3), &[]);
    assert_eq!(bench.counts(), [3, 3, 0]);
    bench.load(&row(1), &[tenant("app", 1, 0)]);
    bench.finish();
    assert_eq!(bench.counts(), [2, 3, 0]);
    bench.load(&[], &[]);
    assert_eq!(bench.counts(), [5, 0, 0]);
    bench.load(&row(1), &[]);
    bench.assert_nothing_is_left();
}

#[test]
fn a_node_takes_its_part_of_the_cluster_and_of_the_connections() {
    let whole = Allowance {
        max_rps: 100,
        scope: Scope::Cluster,
        ..allowance(10, 9)
    };
    let half = Limit {
        hostgroup: Some(HOSTGROUP),
        max_connections_pct: Some(50),
        ..Limit::default()
    };
    let mut bench = Bench::new(&[limit(None, whole), half], &[]);
    for (nodes, expected) in [(3, (4, 34)), (2, (5, 50)), (0, (10, 100))] {
        bench.gate.set_nodes(nodes, 0);
        let rows = bench.gate.limit_rows();
        assert_eq!((rows[0].concurrency, rows[0].rps), expected);
        assert_eq!(rows[1].concurrency, 15);
    }
}

#[test]
fn levels_shed_in_order_and_never_oltp() {
    // Send 20 statements of each class in `Class::ALL`, each limited to 20, and count how many run.
    for (level, expected) in [
        (0, [20, 20, 20, 20, 20, 20, 20, 20]),
        (1, [20, 20, 10, 20, 10, 0, 0, 0]),
        (2, [20, 20, 2, 10, 0, 0, 0, 0]),
        (3, [20, 20, 0, 0, 0, 0, 0, 0]),
    ] {
        let limits = Class::ALL.map(|class| limit(Some(class), allowance(20, 99)));
        let mut bench = Bench::new(&limits, &[]);
        bench.open(level, 0);
        let running = Class::ALL.map(|class| {
            let before = bench.running.len();
            bench.send(20, "app", class);
            bench.running.len() - before
        });
        assert_eq!(running, expected, "level {level}");
        bench.assert_nothing_is_left();
    }
}

#[test]
fn a_class_without_a_limit_is_cut_down_from_what_ran() {
    let mut bench = Bench::new(&[], &[]);
    bench.send(8, "app", Class::Vector);
    bench.open(1, 0);
    bench.send(8, "app", Class::Vector);
    for _ in 0..8 {
        bench.finish();
    }
    assert_eq!(bench.counts(), [4, 4, 0]);
    bench.open(3, 0);
    assert_eq!(bench.counts(), [4, 0, 4]);
    let shed = "breaker 'b' level 3 (lag); retry after 2000ms";
    assert_eq!(bench.refused[0].1, shed);
    bench.send_as("app", Class::Vector, SessionHolds::Locks);
    assert_eq!(bench.counts(), [5, 0, 4]);
    bench.open(1, 10);
    bench.send(20, "app", Class::RagIngest);
    assert_eq!(bench.counts(), [7, 0, 22]);
    bench.open(0, 0);
    bench.send(20, "app", Class::Vector);
    assert_eq!(bench.counts(), [27, 0, 22]);
    bench.assert_nothing_is_left();
}

#[test]
fn level_two_sheds_tenants_above_their_share_first() {
    let tenants = [tenant("a", 300, 0), tenant("b", 100, 0), tenant("c", 1, 1)];
    let mut bench = Bench::new(&[limit(Some(Class::Vector), allowance(40, 9))], &tenants);
    bench.open(2, 0);
    bench.send(1, "b", Class::Vector);
    bench.send(4, "a", Class::Vector);
    bench.send(1, "b", Class::Vector);
    assert_eq!(bench.counts(), [4, 0, 2]);
    bench.send(3, "c", Class::Vector);
    assert_eq!(bench.counts(), [4, 3, 2]);
    bench.assert_nothing_is_left();
}

#[test]
fn long_statements_make_room_under_an_adaptive_limit() {
    let row = Limit {
        hostgroup: Some(HOSTGROUP),
        is_adaptive: true,
        ..limit(None, allowance(0, 0))
    };
    let mut bench = Bench::new(&[row], &[]);
    let two = AdaptiveLimit {
        concurrency: 2,
        long: Duration::from_millis(50),
    };
    bench.gate.set_adaptive(HOSTGROUP, two, 0);
    bench.send(5, "app", Class::Oltp);
    assert_eq!(bench.counts(), [2, 3, 0]);
    bench.pass(SECOND / 10);
    assert_eq!(bench.counts(), [4, 1, 0]);
    bench.finish();
    let sample = bench.gate.take_samples(bench.now).remove(0);
    assert_eq!([sample.running, sample.long, sample.queued], [2, 1, 1]);
    assert_eq!((sample.times.count(), sample.sum_micros), (1, SECOND / 10));
    assert!(sample.was_full);
    bench.assert_nothing_is_left();
}
