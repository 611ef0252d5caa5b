//! Runs the active rows of `scheduler`, on the leader only.
//!
//! Every node keeps a timer for every job, so that a change of leader does not postpone a job with
//! a long interval. Two runs of a job never overlap. A running program is stopped when its row
//! changes or this node stops leading.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_host::programs::{ProgramError, Programs};
use quorumsql_raft::Consensus;
use quorumsql_runtime::{Job, Runtime};
use quorumsql_tasks::keep_running;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

/// How often a due or running job checks whether this node leads.
const LOOK: Duration = Duration::from_millis(100);

/// Warns of the jobs that this node could not start.
pub(crate) fn warnings(jobs: &[Job], programs: &Programs) -> Vec<String> {
    let warning = |job: &Job| {
        let why = programs.resolve(&job.program).err()?;
        Some(format!(
            "scheduler ({}): {} will not be started while this node leads: {why}",
            job.id,
            job.program.display()
        ))
    };
    jobs.iter().filter_map(warning).collect()
}

/// Keeps one task for each job in force. A drill runs no job.
pub(crate) async fn run(consensus: Consensus, runtime: Arc<Runtime>, programs: Programs) {
    if consensus.identity().is_drill() {
        return std::future::pending().await;
    }
    let mut changes = runtime.watch();
    let mut tasks = JoinSet::new();
    let mut rows: HashMap<i64, watch::Sender<Job>> = HashMap::new();
    loop {
        let mut earlier = std::mem::take(&mut rows);
        for job in &changes.borrow_and_update().committed.jobs {
            let row = earlier.remove(&job.id).unwrap_or_else(|| {
                let (sender, row) = watch::channel(job.clone());
                let runner = Runner {
                    consensus: consensus.clone(),
                    programs: programs.clone(),
                    row,
                };
                tasks.spawn(keep_running(runner, Runner::run));
                sender
            });
            row.send_if_modified(|known| std::mem::replace(known, job.clone()) != *job);
            rows.insert(job.id, row);
        }
        // Ends the tasks of the rows that are gone.
        drop(earlier);
        while tasks.try_join_next().is_some() {}
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The task of one job.
#[derive(Clone)]
struct Runner {
    consensus: Consensus,
    programs: Programs,
    /// The job's row. The channel closes when the row is deleted.
    row: watch::Receiver<Job>,
}

impl Runner {
    async fn run(mut self) {
        while self.row.has_changed().is_ok() {
            let job = self.row.borrow_and_update().clone();
            self.repeat(&job).await;
        }
    }

    /// Runs the job at its interval until the row changes. Logs an outcome only if it differs from
    /// the previous outcome.
    async fn repeat(&self, job: &Job) {
        let mut timer = tokio::time::interval_at(Instant::now() + job.interval, job.interval);
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut last = None;
        loop {
            let due = async {
                timer.tick().await;
                self.is_confirmed().await
            };
            tokio::select! {
                biased;
                () = self.row_changed() => return,
                here = due => if !here { continue },
            }
            let failure = self
                .run_once(job)
                .await
                .unwrap_or_else(|error| Some(format!("not started: {error}")));
            if last.replace(failure.clone()).as_ref() != Some(&failure) {
                match failure {
                    None => {
                        tracing::info!(id = job.id, program = ?job.program, "scheduler job succeeded")
                    }
                    Some(reason) => {
                        tracing::warn!(id = job.id, program = ?job.program, reason, "scheduler job did not succeed")
                    }
                }
            }
        }
    }

    /// Runs the program once. Returns how the program failed, or `None` on success.
    async fn run_once(&self, job: &Job) -> Result<Option<String>, ProgramError> {
        let mut program = self.programs.start(&job.program, &job.arguments)?;
        let deposed = async {
            while self.leads() {
                tokio::time::sleep(LOOK).await;
            }
        };
        let why = tokio::select! {
            status = program.wait() => return Ok(Some(status?).filter(|status| !status.success()).map(|status| status.to_string())),
            () = self.row_changed() => "its row has changed",
            () = deposed => "this node no longer leads",
        };
        program.stop().await;
        Ok(Some(format!("stopped: {why}")))
    }

    async fn row_changed(&self) {
        let _or_gone = self.row.clone().changed().await;
    }

    fn leads(&self) -> bool {
        let status = self.consensus.status();
        status.leader_id == Some(status.node_id)
    }

    /// Waits until a quorum has just confirmed this node as the leader, the same proof that
    /// failover decisions need. Returns `false` if this node does not lead.
    async fn is_confirmed(&self) -> bool {
        while self.leads() {
            if self
                .consensus
                .confirmed_leader(self.consensus.status().term)
                .is_some()
            {
                return true;
            }
            tokio::time::sleep(LOOK).await;
        }
        false
    }
}
