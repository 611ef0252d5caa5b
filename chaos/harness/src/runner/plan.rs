//! Decides which steps of a test run, and what a failure means for the others.

use std::ops::Range;

use super::{Step, Test};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed(String),
}

/// The test itself, or one of its steps.
#[derive(Debug, Default)]
struct Entry {
    id: &'static str,
    name: String,
    parent: Option<usize>,
    /// The index after its last inner step.
    end: usize,
    is_stage: bool,
    /// Whether it may begin again after it has passed.
    repeats: bool,
    is_chosen: bool,
    /// Whether the current run is for this entry.
    is_due: bool,
    /// How many of its calls have begun and not ended.
    open: usize,
    outcome: Option<Outcome>,
}

/// A test and its steps, in the order of the source. The test has the index 0.
#[derive(Debug)]
pub(super) struct Plan {
    entries: Vec<Entry>,
    /// The innermost step that the current panic has ended.
    panicked: Option<usize>,
    is_finished: bool,
}

impl Plan {
    pub(super) fn of(test: &Test) -> Self {
        let (_binary, name) = test.path.split_once("::").expect("a path");
        let root = Entry {
            name: name.to_owned(),
            open: 1,
            ..Entry::default()
        };
        let mut plan = Self {
            entries: vec![root],
            panicked: None,
            is_finished: false,
        };
        plan.add_steps(0, test.steps);
        plan
    }

    fn add_steps(&mut self, parent: usize, steps: &[Step]) {
        for (position, step) in steps.iter().enumerate() {
            // Several calls under one name are one step, as the turns of a loop are.
            let is_namesake = |other: &&Step| other.id == step.id;
            if steps[..position].iter().any(|other| is_namesake(&other)) {
                continue;
            }
            let calls: Vec<_> = steps.iter().filter(is_namesake).collect();
            self.entries.push(Entry {
                id: step.id,
                name: format!("{}::{}", self.entries[parent].name, step.name),
                parent: Some(parent),
                is_stage: calls.iter().any(|call| call.is_stage),
                repeats: step.repeats || calls.len() > 1 || self.entries[parent].repeats,
                ..Entry::default()
            });
            self.add_steps(self.entries.len() - 1, step.steps);
        }
        self.entries[parent].end = self.entries.len();
    }

    pub(super) fn test_name(&self) -> &str {
        &self.entries[0].name
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|entry| entry.name.as_str())
    }

    /// `None` for a step that no run has reached.
    pub(super) fn outcome(&self, index: usize) -> Option<Outcome> {
        self.entries[index].outcome.clone()
    }

    pub(super) fn due_names(&self) -> Vec<String> {
        let due = self.entries.iter().filter(|entry| entry.is_due);
        due.map(|entry| entry.name.clone()).collect()
    }

    pub(super) fn record(&mut self, name: &str, outcome: Outcome) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.name == name) {
            entry.outcome = Some(outcome);
        }
    }

    /// Chooses the named entries, and their inner steps that are not skipped.
    pub(super) fn choose(&mut self, names: impl Fn(&str) -> bool, skips: impl Fn(&str) -> bool) {
        for index in 0..self.entries.len() {
            let entry = &self.entries[index];
            let is_inside = entry.parent.is_some_and(|at| self.entries[at].is_chosen);
            self.entries[index].is_chosen = names(&entry.name) || is_inside && !skips(&entry.name);
        }
    }

    /// Returns whether a chosen entry is left, for which the test must run.
    pub(super) fn begin_run(&mut self) -> bool {
        for entry in &mut self.entries {
            entry.is_due = entry.is_chosen && entry.outcome.is_none();
        }
        !self.is_finished && self.entries.iter().any(|entry| entry.is_due)
    }

    pub(super) fn enter(&mut self, id: &str) -> Option<usize> {
        let is_called = |entry: &Entry| {
            entry.id == id && entry.parent.is_some_and(|at| self.entries[at].open > 0)
        };
        let Some(index) = self.entries.iter().position(is_called) else {
            panic!("`{id}` is not listed: call its function with `steps!` or `stages!`")
        };
        let entry = &self.entries[index];
        let has_due = self.entries[index..entry.end].iter().any(|it| it.is_due);
        if !has_due && !entry.is_stage {
            return None;
        }
        self.entries[index].open += 1;
        Some(index)
    }

    pub(super) fn leave(&mut self, index: usize, is_panicking: bool) {
        self.entries[index].open -= 1;
        if is_panicking {
            self.panicked.get_or_insert(index);
        } else {
            self.entries[index].outcome.get_or_insert(Outcome::Passed);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        let mut due = self.entries.iter().filter(|entry| entry.is_due);
        due.all(|entry| entry.outcome.is_some() && !entry.repeats)
    }

    /// Ends a run, with the message of its panic if it had one.
    pub(super) fn end_run(&mut self, panic: Option<String>) {
        let failed = self.panicked.take().unwrap_or(0);
        let Some(message) = panic else {
            self.entries[0].outcome.get_or_insert(Outcome::Passed);
            self.is_finished = true;
            return;
        };
        let name = self.entries[failed].name.clone();
        let has_failed_before = matches!(self.entries[failed].outcome, Some(Outcome::Failed(_)));
        // If nothing else would report the failure, it takes back the passes of this run.
        let is_unreported = !self.is_reported(failed);
        for entry in self.entries.iter_mut().filter(|entry| entry.is_due) {
            // A step in a loop may have missed its later turns.
            if is_unreported || entry.repeats && !has_failed_before && failed != 0 {
                entry.outcome = None;
            }
        }
        let blocked = match has_failed_before || is_unreported {
            true => 0..self.entries.len(),
            false => self.dependents(failed),
        };
        let mut next = Some(failed);
        while let Some(index) = next {
            let entry = &mut self.entries[index];
            let line = format!("{name}: {message}");
            entry.outcome = Some(Outcome::Failed(match entry.outcome.take() {
                Some(Outcome::Failed(earlier)) => format!("{earlier}\n{line}"),
                _ => line,
            }));
            next = entry.parent;
        }
        for entry in &mut self.entries[blocked] {
            let why = || Outcome::Failed(format!("needs {name}, which failed: {message}"));
            entry.outcome.get_or_insert_with(why);
        }
    }

    /// Whether a chosen entry fails with `failed`.
    fn is_reported(&self, failed: usize) -> bool {
        let is_waiting = |entry: &Entry| entry.is_due && entry.outcome.is_none();
        self.entries[failed].is_chosen
            || self.entries[self.dependents(failed)].iter().any(is_waiting)
    }

    /// What cannot run without `failed`: its inner steps, and what follows a stage.
    fn dependents(&self, failed: usize) -> Range<usize> {
        let mut outermost = &self.entries[failed];
        while let (true, Some(parent)) = (outermost.is_stage, outermost.parent) {
            outermost = &self.entries[parent];
        }
        failed..outermost.end
    }
}
