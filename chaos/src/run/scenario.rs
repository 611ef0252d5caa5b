//! The scenarios as lists of steps. Everything here follows from the seed alone.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use quorumsql_basics::random::SeededRandom;

use super::fault::{Fault, LinkSet};
use super::links::Toxic;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Scenario {
    /// kill -9 of all nodes; they return in random order
    KillAll,
    /// 25 to 250 ms each way between all nodes
    Latency,
    /// Varying latency between one node and the others
    Jitter,
    /// 5 to 100 kB/s between one node and the others
    Bandwidth,
    /// What one node and the others send arrives in small pieces
    Slicer,
    /// Connections between one node and the others are reset
    Reset,
    /// No node hears any other
    Silence,
    /// A node cannot call the others; then they cannot call it; then it gets no answers
    OneWay,
    /// A minority is cut off from the majority
    Split,
    /// Two halves are cut off from each other, and one node reaches both
    Bridge,
    /// A node is cut off and returns, again and again
    Flapping,
    /// The links from one node to the databases are slow, then broken
    DatabaseLinks,
    /// The links from clients to one node are slow, then broken
    ClientLinks,
    /// kill -9 of one node
    Kill,
    /// kill -9 of a majority
    KillMajority,
    /// SIGTERM of one node
    Restart,
    /// SIGSTOP of one node, for longer than the election timeout
    Pause,
    /// SIGSTOP in the middle of an fsync, for longer than the storage timeout
    PauseInFsync,
    /// One node's wall clock jumps forward, then backward, by up to two days
    ClockJump,
    /// One node's disk is full; it is restarted when there is space again
    FullDisk,
    /// Each fsync of one node takes 50 to 500 ms
    SlowFsync,
    /// Clients do not pause, and two threads for each core spin
    Cpu,
    /// Leadership is handed on ten times
    Transfers,
    /// Kills and pauses together with cuts, with no time to recover in between
    Mixed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ScriptStep {
    Inject(Fault),
    Hold(Duration),
    /// Waits until the clients of all nodes that can serve have been served.
    AwaitTraffic,
    /// Waits until a new admin write is acknowledged on any node.
    AwaitWrite,
    /// Ends all faults.
    Heal,
    Transfer(usize),
}

/// A scenario with the chosen nodes and figures.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Script {
    pub(super) scenario: Scenario,
    /// Is made the leader before the first step.
    pub(super) leader: usize,
    pub(super) steps: Vec<ScriptStep>,
}

/// The scripts of a run, round by round.
pub(super) struct Schedule {
    random: SeededRandom,
    nodes: usize,
    /// Empty = all.
    named: Vec<Scenario>,
    left_out: Option<Scenario>,
}

impl Schedule {
    pub(super) fn new(seed: u64, nodes: usize, named: &[Scenario]) -> Self {
        Self {
            random: SeededRandom(seed),
            nodes,
            named: named.to_vec(),
            left_out: None,
        }
    }

    pub(super) fn without(self, left_out: Option<Scenario>) -> Self {
        Self { left_out, ..self }
    }

    /// The short form: each scenario once, aimed at the leader.
    pub(super) fn first_round(&mut self) -> Vec<Script> {
        self.scenarios()
            .into_iter()
            .map(|scenario| self.script(scenario, Duration::from_secs(2), 0))
            .collect()
    }

    /// Each scenario once in random order, for up to 10 s, aimed at the leader or at a follower.
    pub(super) fn next_round(&mut self) -> Vec<Script> {
        let mut scenarios = self.scenarios();
        // `kill-all` would hide leaks, and so is repeated only on request.
        scenarios.retain(|scenario| *scenario != Scenario::KillAll || !self.named.is_empty());
        self.random.shuffle(&mut scenarios);
        let script = |scenario| {
            let length = self.millis(2_000, 10_000);
            let leader = self.random.below(2) * self.between(1, self.nodes - 1);
            self.script(scenario, length, leader)
        };
        scenarios.into_iter().map(script).collect()
    }

    fn scenarios(&self) -> Vec<Scenario> {
        if self.named.is_empty() {
            let all = Scenario::value_variants().iter().copied();
            all.filter(|it| Some(*it) != self.left_out).collect()
        } else {
            self.named.clone()
        }
    }

    /// `leader` is a position in the order in which nodes become victims.
    fn script(&mut self, scenario: Scenario, length: Duration, leader: usize) -> Script {
        use Scenario::{FullDisk, Kill, KillMajority, Mixed, Restart};
        let mut order: Vec<usize> = (1..=self.nodes).collect();
        self.random.shuffle(&mut order);
        if matches!(scenario, Kill | KillMajority | Restart | FullDisk | Mixed) {
            // Node 1 is not restarted, so that what it leaks adds up over the run.
            order.sort_by_key(|node| *node == 1);
        }
        order.push(self.nodes + 1); // the guest
        Script {
            scenario,
            leader: order[leader],
            steps: self.steps(scenario, &order, length),
        }
    }

    fn steps(&mut self, scenario: Scenario, order: &[usize], length: Duration) -> Vec<ScriptStep> {
        use ScriptStep::{AwaitTraffic, AwaitWrite, Heal, Hold, Inject, Transfer};
        let node = order[0];
        let others = &order[1..];
        let minority = self.nodes / 2;
        // Clients are served under every fault. Admin writes must go on where a majority is left untouched.
        let serving = |fault| vec![Inject(fault), Hold(length), AwaitTraffic, Heal];
        let writing = |fault| vec![Inject(fault), Hold(length), AwaitTraffic, AwaitWrite, Heal];
        let between = |left: &[usize], right: &[usize], toxic| {
            Fault::Network(LinkSet::Between(left.into(), right.into()), toxic)
        };
        let one_way = |from: &[usize], to: &[usize], toxic| {
            Fault::Network(LinkSet::OneWay(from.into(), to.into()), toxic)
        };
        let around = |toxic| between(&[node], others, toxic);
        let kill = |count| {
            order
                .iter()
                .take(count)
                .map(|node| Inject(Fault::Kill(*node)))
                .chain([Hold(length), AwaitTraffic, Heal])
                .collect()
        };
        match scenario {
            Scenario::Latency => serving(one_way(
                order,
                order,
                Toxic::Latency {
                    ms: self.between(25, 250),
                    jitter_ms: 0,
                },
            )),
            Scenario::Jitter => serving(around(self.jitter(250))),
            Scenario::Bandwidth => serving(around(Toxic::Bandwidth {
                kb_per_s: self.between(5, 100),
            })),
            Scenario::Slicer => serving(around(Toxic::Slicer {
                bytes: self.between(16, 128),
            })),
            Scenario::Reset => writing(around(Toxic::Reset)),
            Scenario::Silence => serving(one_way(order, order, Toxic::Silence)),
            Scenario::OneWay => [
                writing(one_way(&[node], others, Toxic::Silence)),
                writing(one_way(others, &[node], Toxic::Silence)),
                vec![Transfer(node)],
                writing(one_way(&[node], others, Toxic::LostAnswers)),
            ]
            .concat(),
            Scenario::Split => writing(between(
                &order[..minority],
                &order[minority..],
                Toxic::Silence,
            )),
            Scenario::Bridge => writing(between(
                &order[..minority],
                &order[minority + 1..self.nodes],
                Toxic::Silence,
            )),
            Scenario::Flapping => (0..length.as_secs() + 2)
                .flat_map(|_| {
                    [
                        Inject(around(Toxic::Silence)),
                        Hold(self.millis(200, 1_500)),
                        Heal,
                        Hold(self.millis(100, 600)),
                    ]
                })
                .collect(),
            Scenario::DatabaseLinks => self
                .slow_and_broken(&LinkSet::Databases(node))
                .map(writing)
                .concat(),
            Scenario::ClientLinks => self
                .slow_and_broken(&LinkSet::Clients(node))
                .map(writing)
                .concat(),
            Scenario::Kill => writing(Fault::Kill(node)),
            Scenario::KillMajority => kill(minority + 1),
            Scenario::KillAll => kill(self.nodes),
            Scenario::Restart => writing(Fault::Terminate(node)),
            Scenario::Pause => writing(Fault::Pause(node)),
            Scenario::PauseInFsync => {
                let length = length.max(Duration::from_secs(6));
                vec![
                    Inject(Fault::SlowFsync { node, ms: 500 }),
                    Inject(Fault::Pause(node)),
                    Hold(length),
                    AwaitWrite,
                    Heal,
                ]
            }
            Scenario::ClockJump => [1, -1]
                .map(|sign| {
                    serving(Fault::ClockJump {
                        node,
                        seconds: sign * self.between(600, 172_800) as i64,
                    })
                })
                .concat(),
            Scenario::FullDisk => writing(Fault::FullDisk(node)),
            Scenario::SlowFsync => serving(Fault::SlowFsync {
                node,
                ms: self.between(50, 500),
            }),
            Scenario::Cpu => vec![Inject(Fault::FullCpu), Hold(2 * length), AwaitTraffic, Heal],
            Scenario::Transfers => (1..=10)
                .flat_map(|turn| [Transfer(order[turn % self.nodes]), AwaitWrite])
                .collect(),
            Scenario::Mixed => (0..length.as_secs() + 4)
                .flat_map(|_| self.mixed(order))
                .collect(),
        }
    }

    fn slow_and_broken(&mut self, set: &LinkSet) -> [Fault; 2] {
        let slow = [
            self.jitter(30),
            Toxic::Bandwidth { kb_per_s: 5 },
            Toxic::Slicer { bytes: 4 },
        ];
        let broken = [Toxic::Reset, Toxic::Silence, Toxic::LostAnswers];
        [slow, broken].map(|toxics| Fault::Network(set.clone(), toxics[self.random.below(3)]))
    }

    /// Cuts any node off, and kills or pauses any but node 1, for more or less than an election takes.
    fn mixed(&mut self, order: &[usize]) -> [ScriptStep; 5] {
        let isolated = self.between(1, self.nodes);
        let victim = self.between(2, self.nodes);
        let others = order
            .iter()
            .copied()
            .filter(|node| *node != isolated)
            .collect();
        let cut = Fault::Network(LinkSet::Between(vec![isolated], others), Toxic::Silence);
        let fault = if self.random.below(2) == 0 {
            Fault::Kill(victim)
        } else {
            Fault::Pause(victim)
        };
        [
            ScriptStep::Inject(cut),
            ScriptStep::Inject(fault),
            ScriptStep::Hold(self.millis(100, 3_000)),
            ScriptStep::Heal,
            ScriptStep::AwaitWrite,
        ]
    }

    fn jitter(&mut self, most_ms: usize) -> Toxic {
        let ms = self.between(most_ms / 10, most_ms);
        Toxic::Latency { ms, jitter_ms: ms }
    }

    fn millis(&mut self, least: usize, most: usize) -> Duration {
        Duration::from_millis(self.between(least, most) as u64)
    }

    fn between(&mut self, least: usize, most: usize) -> usize {
        least + self.random.below(most - least + 1)
    }
}

/// Shows the scenario's name on the command line.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            self.to_possible_value()
                .expect("no scenario is hidden")
                .get_name(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scripts(seed: u64, nodes: usize) -> Vec<Script> {
        let mut schedule = Schedule::new(seed, nodes, &[]);
        schedule
            .first_round()
            .into_iter()
            .chain((0..20).flat_map(|_| schedule.next_round()))
            .collect()
    }

    #[test]
    fn a_seed_repeats_its_scripts() {
        assert_eq!(scripts(7, 3), scripts(7, 3));
        assert_ne!(scripts(7, 3), scripts(8, 3));
    }

    #[test]
    fn node_1_is_restarted_only_by_the_first_script() {
        let restarts =
            [Fault::Kill(1), Fault::Terminate(1), Fault::FullDisk(1)].map(ScriptStep::Inject);
        for script in [3, 5]
            .into_iter()
            .flat_map(|nodes| scripts(1, nodes).split_off(1))
        {
            assert!(
                !script.steps.iter().any(|step| restarts.contains(step)),
                "{script:?}"
            );
        }
    }
}
