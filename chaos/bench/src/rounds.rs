//! Decides whose turn it is, which peers drop out, and when a comparison ends.

use std::time::{Duration, Instant};

use super::pass::{Measure, Pass};
use super::ratio::Ratio;
use super::report::median;
use super::rig::Role;

/// Rounds that run whatever they cost. With fewer, an interval says next to nothing.
const MIN_ROUNDS: usize = 3;
/// Rounds before a narrow interval is believed: a few rounds may agree by chance.
const MIN_ROUNDS_FOR_NARROW: usize = 5;
/// Rounds that every way takes part in.
const SCREENING_ROUNDS: usize = 2;
/// About two standard deviations of one round's ratio. A mean's shrinks with the root of the rounds.
const CLEAR_LEAD: f64 = 0.25;
/// A p99 rests on a hundredth of the queries, so its interval may be this many times as wide.
pub(crate) const TAIL_ALLOWANCE: f64 = 3.0;

/// How long a turn is, and when a comparison ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The timed part of a turn.
    pub(crate) seconds: f64,
    /// An interval is narrow if both ends are within this share of the ratio.
    pub(crate) precision: f64,
    pub(crate) rounds: usize,
    /// No round starts that would end after this time.
    pub(crate) budget: Duration,
}

/// Why a comparison has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Narrow,
    RoundLimit,
    TimeLimit,
}

/// The passes of one way, one for each round from the first.
#[derive(Clone, Debug)]
pub(crate) struct Entrant {
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) passes: Vec<Pass>,
    /// Whether the way still has turns.
    pub(crate) is_active: bool,
}

impl Entrant {
    pub(crate) fn median(&self, measure: Measure) -> f64 {
        self.median_of(|pass| pass.get(measure))
    }

    /// The median over the passes that know the figure.
    pub(crate) fn median_of(&self, field: impl Fn(&Pass) -> f64) -> f64 {
        median(self.passes.iter().map(field).filter(|it| !it.is_nan()))
    }

    /// Divides this way's figure by the other's, over the rounds that both have run.
    pub(crate) fn ratio(&self, other: &Self, measure: Measure) -> Option<Ratio> {
        let pairs = self.passes.iter().zip(&other.passes);
        Ratio::of(pairs.map(|(own, other)| (own.get(measure), other.get(measure))))
    }

    /// The factor by which this way is better than the other.
    pub(crate) fn lead(&self, other: &Self, measure: Measure) -> f64 {
        let ratio = self.ratio(other, measure).map_or(1.0, |ratio| ratio.mean);
        match measure {
            Measure::Throughput => ratio,
            Measure::Cpu | Measure::P50 | Measure::P99 | Measure::ServerCpu => 1.0 / ratio,
        }
    }
}

/// The run that the caller must make next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The way's position in the list given to [`Rounds::new`].
    pub(crate) way: usize,
    /// The way has not run this load yet.
    pub(crate) is_first: bool,
}

/// A comparison in progress. Each way has one turn in a round, and ratios pair the turns of a round.
#[derive(Debug)]
pub(crate) struct Rounds {
    pub(crate) limits: Limits,
    pub(crate) entrants: Vec<Entrant>,
    /// The rounds that have begun.
    pub(crate) count: usize,
    pub(crate) end: Option<End>,
    /// The ways that have not yet run in this round.
    waiting: Vec<usize>,
    started: Instant,
    /// The time from `started` to the start of this round.
    round_start: Duration,
}

impl Rounds {
    pub(crate) fn new(
        limits: Limits,
        ways: impl IntoIterator<Item = (&'static str, Role)>,
    ) -> Self {
        let entrant = |(name, role)| Entrant {
            name,
            role,
            passes: Vec::new(),
            is_active: true,
        };
        Self {
            limits,
            entrants: ways.into_iter().map(entrant).collect(),
            count: 0,
            end: None,
            waiting: Vec::new(),
            started: Instant::now(),
            round_start: Duration::ZERO,
        }
    }

    /// The next turn, which the caller must [record](Self::record) or [withdraw](Self::withdraw).
    pub(crate) fn next_turn(&mut self) -> Option<Turn> {
        self.next_turn_at(self.started.elapsed())
    }

    pub(crate) fn record(&mut self, turn: Turn, pass: Pass) {
        self.entrants[turn.way].passes.push(pass);
    }

    /// Takes a way that has failed out of the comparison, with its earlier passes.
    pub(crate) fn withdraw(&mut self, turn: Turn) {
        let entrant = &mut self.entrants[turn.way];
        entrant.is_active = false;
        entrant.passes.clear();
    }

    fn next_turn_at(&mut self, elapsed: Duration) -> Option<Turn> {
        if self.waiting.is_empty() {
            self.drop_outclassed();
            self.end = self.reason_to_end(elapsed);
            if self.end.is_some() {
                return None;
            }
            let active = (0..self.entrants.len()).filter(|way| self.entrants[*way].is_active);
            self.waiting = order(active.collect(), self.count);
            self.count += 1;
            self.round_start = elapsed;
        }
        Some(Turn {
            way: self.waiting.pop()?,
            is_first: self.count == 1,
        })
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &Entrant> {
        self.entrants.iter().filter(|entrant| entrant.is_active)
    }

    /// Ends the turns of the direct way, and of peers that are clearly neither cheapest nor fastest.
    fn drop_outclassed(&mut self) {
        if self.count < SCREENING_ROUNDS {
            return;
        }
        let clear_lead = 1.0 + CLEAR_LEAD / (self.count as f64).sqrt();
        for way in 0..self.entrants.len() {
            let entrant = &self.entrants[way];
            let is_beaten = |measure| {
                let mut peers = self.active().filter(|other| other.role == Role::Peer);
                peers.any(|peer| peer.lead(entrant, measure) > clear_lead)
            };
            let drops_out = match entrant.role {
                Role::Direct => true,
                Role::Peer => is_beaten(Measure::Cpu) && is_beaten(Measure::Throughput),
                Role::Subject(_) | Role::Baseline(_) => false,
            };
            self.entrants[way].is_active &= !drops_out;
        }
    }

    fn reason_to_end(&self, elapsed: Duration) -> Option<End> {
        let next_round_ends = elapsed + (elapsed - self.round_start);
        if self.count >= MIN_ROUNDS_FOR_NARROW && self.is_narrow() {
            Some(End::Narrow)
        } else if self.count >= self.limits.rounds {
            Some(End::RoundLimit)
        } else if self.count >= MIN_ROUNDS && next_round_ends > self.limits.budget {
            Some(End::TimeLimit)
        } else {
            None
        }
    }

    fn is_narrow(&self) -> bool {
        let is_pair_narrow = |own: &Entrant, other: &Entrant| {
            Measure::ALL.into_iter().all(|measure| {
                let share = match measure {
                    Measure::P99 => self.limits.precision * TAIL_ALLOWANCE,
                    _ => self.limits.precision,
                };
                (own.ratio(other, measure)).is_none_or(|ratio| ratio.is_within(share))
            })
        };
        self.active().all(|own| {
            self.active()
                .filter(|other| own.role.is_compared_with(other.role))
                .all(|other| is_pair_narrow(own, other))
        })
    }
}

/// The order of a round. Rotating gives each way each place, and reversing cancels a steady drift.
fn order(mut ways: Vec<usize>, round: usize) -> Vec<usize> {
    let shift = (round / 2).checked_rem(ways.len()).unwrap_or_default();
    ways.rotate_left(shift);
    if round.is_multiple_of(2) {
        ways.reverse();
    }
    ways
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::generator::Done;

    pub(crate) const LIMITS: Limits = Limits {
        seconds: 1.0,
        precision: 0.05,
        rounds: 30,
        budget: Duration::from_secs(1000),
    };
    const PAIR: [(&str, Role); 2] = [("peer", Role::Peer), ("node", Role::Subject(None))];

    /// Runs turns of a second. `figures` gives the CPU and throughput of a way in a round.
    pub(crate) fn simulate(
        limits: Limits,
        ways: &[(&'static str, Role)],
        figures: impl Fn(usize, usize) -> (f64, f64),
    ) -> Rounds {
        let mut rounds = Rounds::new(limits, ways.to_vec());
        let mut elapsed = Duration::ZERO;
        while let Some(turn) = rounds.next_turn_at(elapsed) {
            let (cpu, per_second) = figures(turn.way, rounds.count);
            let mut pass = Pass::unmetered(Done::of(&[1.0], 1.0 / per_second));
            (pass.user, pass.system) = (0.0, cpu);
            rounds.record(turn, pass);
            elapsed += Duration::from_secs(1);
        }
        rounds
    }

    /// The node's CPU is off by `noise`, up and down in turns.
    fn noisy(limits: Limits, noise: f64) -> (Option<End>, usize) {
        let rounds = simulate(limits, &PAIR, |way, round| match (way, round % 2) {
            (0, _) => (1.0, 1.0),
            (_, 0) => (noise, 1.0),
            _ => (1.0 / noise, 1.0),
        });
        (rounds.end, rounds.count)
    }

    #[test]
    fn more_noise_takes_more_rounds() {
        assert_eq!(noisy(LIMITS, 1.0), (Some(End::Narrow), 5));
        assert_eq!(noisy(LIMITS, 1.1), (Some(End::Narrow), 18));
        assert_eq!(noisy(LIMITS, 2.0), (Some(End::RoundLimit), 30));
    }

    #[test]
    fn no_round_would_end_after_the_budget_but_the_first_three() {
        for (seconds, count) in [(0, 3), (13, 6), (14, 7)] {
            let budget = Duration::from_secs(seconds);
            let limits = Limits { budget, ..LIMITS };
            assert_eq!(noisy(limits, 2.0), (Some(End::TimeLimit), count));
        }
    }

    #[test]
    fn only_peers_that_may_be_cheapest_or_fastest_stay() {
        let ways = [
            ("direct", Role::Direct),
            ("cheapest", Role::Peer),
            ("fastest", Role::Peer),
            ("close", Role::Peer),
            ("outclassed", Role::Peer),
            ("node", Role::Subject(None)),
        ];
        let cpu = [f64::NAN, 10.0, 30.0, 10.5, 20.0, 99.0];
        let per_second = [900.0, 100.0, 200.0, 100.0, 150.0, 1.0];
        let rounds = simulate(LIMITS, &ways, |way, _| (cpu[way], per_second[way]));
        let turns = rounds.entrants.iter().map(|entrant| entrant.passes.len());
        assert_eq!(Vec::from_iter(turns), [2, 5, 5, 5, 2, 5]);
    }

    #[test]
    fn a_withdrawn_way_has_no_more_turns() {
        let mut rounds = Rounds::new(LIMITS, PAIR);
        let first = rounds.next_turn().unwrap();
        rounds.withdraw(first);
        for _ in 0..3 {
            assert_ne!(rounds.next_turn().unwrap().way, first.way);
        }
    }

    #[test]
    fn three_ways_run_in_every_order() {
        let orders: HashSet<_> = (0..6).map(|round| order(vec![0, 1, 2], round)).collect();
        assert_eq!(orders.len(), 6);
    }
}
