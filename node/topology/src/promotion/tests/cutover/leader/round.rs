//! The executor's round: inspect, ask the rules, run the operations, and commit.

use super::{Bug, Leader, MONITOR_TICKS, SIZE, TICK, TIMEOUT, Task, address, identity, index};
use crate::cutover::{self, Failure, Operation};
use crate::promotion;

impl Leader {
    /// Runs the leader's next small step.
    pub(in crate::promotion::tests) fn tick(&mut self) {
        (self.now, self.ticks) = (self.now + TICK, self.ticks + 1);
        if self.ticks.is_multiple_of(MONITOR_TICKS) {
            self.monitor();
        }
        match self.term.tasks.pop_front() {
            None => {
                let promoted = self.state.promotion.target.as_ref().map(index);
                let mut order = Vec::from_iter(0..2 * SIZE);
                order.sort_by_key(|at| Some(*at) == self.writer().or(promoted));
                (self.term.physical, self.term.logical) = Default::default();
                self.term.tasks = order
                    .into_iter()
                    .map(Task::Inspect)
                    .chain([Task::Decide])
                    .collect();
            }
            Some(Task::Inspect(at)) => self.inspect(at),
            Some(Task::Decide) => self.decide(),
            Some(Task::Run(at, operation)) => self.run(at, operation),
            Some(Task::Commit(decision, summary)) => self.commit(*decision, &summary),
        }
    }

    fn inspect(&mut self, at: usize) {
        let domain = &self.domain;
        let state = &self.state;
        let server = address(at);
        let is_physical =
            domain.is_managed() && !promotion::is_skipped(domain, state, &self.sightings, &server);
        let is_logical = cutover::inspected(domain, state, &self.sightings).contains(&server);
        let sides = self
            .reaches(at)
            .then_some(&self.sides)
            .ok_or_else(|| "it is down".to_owned());
        let run = self.sides.servers.all[at].run;
        if sides.is_ok() && (is_physical || is_logical) && self.bug != Some(Bug::KeepsOldSessions) {
            self.late.remove(&(at, run));
        }
        self.term.sessions.insert(at, run);
        if is_physical {
            self.term.physical.insert(
                server.clone(),
                sides.clone().map(|sides| sides.servers.inspect(at)),
            );
        }
        if is_logical {
            self.term
                .logical
                .insert(server, sides.map(|sides| sides.inspect(at)));
        }
    }

    fn decide(&mut self) {
        let mut memories = (
            std::mem::take(&mut self.term.cutover),
            std::mem::take(&mut self.term.promotion),
        );
        let situation = cutover::Situation {
            base: self.situation(),
            inspections: &self.term.logical,
            blocker: self.blocker,
        };
        let first = cutover::next(&situation, &mut memories.0);
        let second = if self.domain.is_managed() {
            promotion::next(&situation.base, &mut memories.1)
        } else {
            promotion::Next::default()
        };
        (self.term.cutover, self.term.promotion) = memories;
        self.alerts = [first.alerts, second.alerts].concat();
        self.term.is_cutover_work = first.work.is_some();
        let tasks = &mut self.term.tasks;
        if let Some(work) = first.work {
            let operations = work.stages.into_iter().flatten();
            tasks
                .extend(operations.map(|(server, operation)| Task::Run(index(&server), operation)));
            tasks.extend(
                work.entry
                    .map(|entry| Task::Commit(entry.decision.into(), entry.summary)),
            );
        } else if let Some(work) = second.work {
            let run = |(server, operation)| {
                assert_eq!(
                    Some(identity(index(&server))),
                    self.state.identity,
                    "{operation} on the other side"
                );
                Task::Run(index(&server), Operation::Physical(operation))
            };
            tasks.extend(work.stages.into_iter().flatten().map(run));
            tasks.extend(
                work.entry
                    .map(|entry| Task::Commit(entry.decision(&self.state).into(), entry.summary)),
            );
            tasks.extend(work.afterwards.into_iter().map(run));
        }
    }

    fn run(&mut self, at: usize, operation: Operation) {
        let server = &self.sides.servers.all[at];
        let (length, deadline) = self
            .term
            .running
            .take()
            .unwrap_or((server.log.len(), self.now + TIMEOUT));
        let result = if !self.reaches(at) || self.term.sessions[&at] != server.run {
            Err("the connection has ended".into())
        } else if self.bug == Some(Bug::Skips(operation.clone())) {
            Ok(true)
        } else {
            self.sides.run(at, &operation, length)
        };
        let result = match result {
            Ok(false) if self.now < deadline => {
                self.term.running = Some((length, deadline));
                return self.term.tasks.push_front(Task::Run(at, operation));
            }
            Ok(true) if !std::mem::take(&mut self.loses_answer) => Ok(()),
            result => result.and(Err("no answer".into())),
        };
        if result.is_err() {
            self.term.tasks.clear();
        }
        match &operation {
            Operation::Physical(operation) if !self.term.is_cutover_work => {
                self.term
                    .promotion
                    .on_done(&address(at), operation, &result, TIMEOUT, self.now);
            }
            _ => {
                let result = result.map_err(|error| Failure::new(operation.cause(), error));
                self.term
                    .cutover
                    .on_done(&address(at), &operation, &result, self.now);
            }
        }
    }
}
