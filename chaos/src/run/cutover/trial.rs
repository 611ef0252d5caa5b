//! One cutover with one fault.

use std::fmt;
use std::str::FromStr;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use clap::ValueEnum;
use quorumsql_harness::wait::try_eventually;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::brake::{Brake, Step};
use super::checks::{check_answer, watch_limits};
use super::{Primaries, Scenario, side_of};
use crate::site::{Host, PATIENCE, POLLING, Record, admin, nodes_besides};

/// On a busy machine, an election or a timeout can end a cutover before the wanted step.
const MAX_ATTEMPTS: usize = 4;

pub(super) type Answer = anyhow::Result<Vec<Record>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Fault {
    None,
    KillLeader,
    PauseLeader,
    /// From the other nodes only, so that its executor and its clients still reach the servers.
    CutLeader,
    /// The same for a node that does not lead.
    CutNode,
    KillSource,
    KillTarget,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    step: Step,
    fault: Fault,
}

impl Trial {
    pub(super) fn all() -> Vec<Self> {
        let steps = Step::value_variants();
        let in_each_step = |&fault| steps.iter().map(move |&step| Self { step, fault });
        let faults = Fault::value_variants().iter();
        faults.flat_map(in_each_step).collect()
    }

    /// Whether the fault kills a primary that the log names as the writer.
    fn kills_writer(self) -> bool {
        match self.step {
            Step::Open => self.fault == Fault::KillTarget,
            _ => self.fault == Fault::KillSource,
        }
    }

    /// Whether the domain must move, unless both ends are right.
    fn must_move(self) -> Option<bool> {
        match (self.step, self.fault) {
            (Step::Open, _) => Some(true),
            (Step::Undo, _) | (_, Fault::KillTarget) => Some(false),
            (Step::Drain | Step::Fence, Fault::KillSource) => Some(false),
            _ => None,
        }
    }
}

impl FromStr for Trial {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (step, fault) = text.split_once(':').ok_or("expected STEP:FAULT")?;
        Ok(Self {
            step: Step::from_str(step, false)?,
            fault: Fault::from_str(fault, false)?,
        })
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = self.step.to_possible_value().ok_or(fmt::Error)?;
        let fault = self.fault.to_possible_value().ok_or(fmt::Error)?;
        write!(f, "{}:{}", step.get_name(), fault.get_name())
    }
}

/// A cutover that waits in a step.
struct StoppedCutover {
    brake: Brake,
    answer: JoinHandle<Answer>,
    leader: Host,
    /// The node that neither leads nor has got the command.
    bystander: Host,
}

impl Scenario {
    /// Returns the primaries for the next trial.
    pub(super) async fn play_trial(
        &mut self,
        trial: Trial,
        before: Primaries,
    ) -> anyhow::Result<Primaries> {
        tokio::select! {
            after = self.play_and_check(trial, before) => after,
            error = watch_limits(before) => Err(error),
        }
    }

    async fn play_and_check(
        &mut self,
        trial: Trial,
        before: Primaries,
    ) -> anyhow::Result<Primaries> {
        let began = Instant::now();
        let cutover = self.begin(trial.step, before).await?;
        let victim = self.strike(trial.fault, &cutover, before).await?;
        let struck = Instant::now();
        if victim == Some(cutover.leader) {
            self.wait_leader(victim).await?;
        }
        drop(cutover.brake);
        self.wait_for_writes(victim).await?;
        let writer = self.site.wait_writer().await?;
        println!("{writer} serves {:.1?} after the fault", struck.elapsed());
        self.site.heal().await?;

        let has_moved = side_of(before.target).contains(&writer);
        let is_right = trial.must_move().is_none_or(|must| must == has_moved);
        ensure!(is_right, "the wrong side serves");
        let answer = timeout(PATIENCE, cutover.answer).await;
        check_answer(&answer.context("the command gets no answer")??, has_moved)?;
        let after = Primaries {
            source: writer,
            target: if has_moved {
                before.source
            } else {
                before.target
            },
        };
        if ![before.source, before.target].contains(&writer) {
            ensure!(trial.kills_writer(), "a failover without a cause");
            self.replace_lost_slots(after).await?;
        }
        self.check_healed(after).await?;
        if !trial.kills_writer() {
            self.check_no_errors(began, victim)?;
        }
        Ok(after)
    }

    async fn begin(&self, step: Step, primaries: Primaries) -> anyhow::Result<StoppedCutover> {
        let target = self.site.address(primaries.target);
        for _ in 0..MAX_ATTEMPTS {
            let leader = self.wait_leader(None).await?;
            let others = nodes_besides(leader);
            let node = others[0];
            let bystander = others[1];
            let brake = Brake::new(node, primaries).await?;
            // The direct clients are to be ended.
            let sql = format!("FAILOVER CUTOVER HOSTGROUP 10 TO '{target}' ACCEPT 'sessions'");
            let mut answer = tokio::spawn(async move { admin(node, &sql).await });
            let mut stopping = Box::pin(brake.stop_in(step));
            tokio::select! {
                brake = &mut stopping => {
                    return Ok(StoppedCutover { brake: brake?, answer, leader, bystander });
                }
                early = &mut answer => check_answer(&early?, false)?,
            }
            println!("the step was not reached");
            // After an election the cutover may still run, and must not get past the brake.
            let _may_have_ended = admin(node, "FAILOVER ABORT HOSTGROUP 10").await;
            drop(stopping);
            self.check_healed(primaries).await?;
        }
        bail!("no cutover reaches the step")
    }

    /// Returns the node that the fault has hit, if any.
    async fn strike(
        &mut self,
        fault: Fault,
        cutover: &StoppedCutover,
        primaries: Primaries,
    ) -> anyhow::Result<Option<Host>> {
        let site = &mut self.site;
        let leader = cutover.leader;
        let bystander = cutover.bystander;
        match fault {
            Fault::None => {}
            Fault::KillLeader => site.cluster.kill(leader)?,
            Fault::PauseLeader => site.cluster.pause(leader),
            Fault::CutLeader => site.cut_from_nodes(leader).await?,
            Fault::CutNode => site.cut_from_nodes(bystander).await?,
            Fault::KillSource => site.kill_host(primaries.source).await?,
            Fault::KillTarget => site.kill_host(primaries.target).await?,
        }
        Ok(match fault {
            Fault::KillLeader | Fault::PauseLeader | Fault::CutLeader => Some(leader),
            Fault::CutNode => Some(bystander),
            Fault::None | Fault::KillSource | Fault::KillTarget => None,
        })
    }

    async fn wait_leader(&self, former: Option<Host>) -> anyhow::Result<Host> {
        try_eventually("a leader", POLLING, async || {
            let leader = self.site.cluster.leader().await;
            leader.filter(|_| leader != former).context("none")
        })
        .await
    }
}
