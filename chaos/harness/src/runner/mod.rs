//! Runs the end-to-end tests, whose steps share the servers and nodes that their test starts.
//!
//! A test binary sets `harness = false`, and begins with `#[macro_use] extern crate
//! quorumsql_harness;` and `use quorumsql_harness::runner::main;`. Its `#[test]` then also takes
//! `async` functions. **`#[tokio::test]` would never run there.** In a test, and in a function that
//! is `#[has_steps]`, these marks make a call into a test of its own, named `TEST::FUNCTION`:
//!
//! | Mark | For a call that | Runs |
//! |---|---|---|
//! | `step!(f(&lab).await);` | no later code depends on | if it is chosen |
//! | `stage!(f(&lab).await)` | leaves what later code needs, or returns it | also before a later step |
//! | `steps!(…)`, `stages!(…)` | is such a call of a function with steps | likewise |
//!
//! `step!(name = f(…))` gives another name. Choosing a test chooses its steps. Code without a mark
//! is the fixture: it runs until the last chosen step has ended. A step that the test does not
//! reach, such as one for the other protocol or only for long runs, is reported as ignored. Marks
//! work only on the test's own thread, and not inside another macro. An attribute on a mark has no
//! effect.
//!
//! After a failure the test starts again with a new fixture, for the steps that are left. Only
//! those that need a failed stage cannot run.
//!
//! nextest starts a process for each test, so steps could share nothing. It is shown only the
//! tests, and a test that fails names its failed steps.

mod child;
mod plan;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::{env, thread};

use clap::Parser;
#[doc(hidden)]
pub use inventory::submit;
use libtest_mimic::{Arguments, Completion, Trial};

pub use self::child::run_in_child;
use self::plan::{Outcome, Plan};

/// What `#[test]` registers.
#[derive(Debug)]
pub struct Test {
    /// The function's path, which begins with the binary's name.
    pub path: &'static str,
    /// Starts the fixture, and goes through the steps.
    pub run: fn(),
    /// The marks in the function.
    pub steps: &'static [Step],
}

inventory::collect!(Test);

/// A marked call.
#[derive(Debug)]
pub struct Step {
    /// The calling function and the name.
    pub id: &'static str,
    /// The last part of the name under which it is listed.
    pub name: &'static str,
    /// Whether later code of the calling function depends on it.
    pub is_stage: bool,
    /// Whether the call stands in a loop.
    pub repeats: bool,
    /// The marks in the called function.
    pub steps: &'static [Step],
}

#[derive(Parser)]
struct Options {
    #[command(flatten)]
    libtest: Arguments,
    /// Further filters, of which one must match
    more_filters: Vec<String>,
}

impl Options {
    fn matches(&self, name: &str, filter: &str) -> bool {
        name == filter || !self.libtest.exact && name.contains(filter)
    }

    fn skips(&self, name: &str) -> bool {
        let mut filters = self.libtest.skip.iter();
        filters.any(|filter| self.matches(name, filter))
    }

    fn names(&self, name: &str) -> bool {
        let mut filters = self.libtest.filter.iter().chain(&self.more_filters);
        let is_named = filters.any(|filter| self.matches(name, filter));
        (is_named || self.libtest.filter.is_none()) && !self.skips(name)
    }
}

/// The `main` of a test binary, with the options of `cargo test`.
pub fn main() -> ExitCode {
    let options = Options::parse();
    let lists_steps = env::var_os("NEXTEST").is_none();
    let mut tests: Vec<_> = inventory::iter::<Test>().collect();
    tests.sort_by_key(|test| test.path);
    let mut trials = Vec::new();
    for test in tests {
        let mut own = trials_of(test, &options);
        own.retain(|trial| lists_steps || test.path.ends_with(trial.name()));
        trials.extend(own.into_iter().enumerate());
    }
    // A test's first trial does the work. Its others only wait for that, and would hold the threads.
    if !options.libtest.list {
        trials.sort_by_key(|(position, _)| *position > 0);
    }
    let default_threads = || env::var("RUST_TEST_THREADS").ok()?.parse().ok();
    let arguments = Arguments {
        filter: None,
        test_threads: options.libtest.test_threads.or_else(default_threads),
        ..options.libtest
    };
    let trials = trials.into_iter().map(|(_, trial)| trial).collect();
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// A trial for `test` and each of its steps that the options name. All share one run.
fn trials_of(test: &'static Test, options: &Options) -> Vec<Trial> {
    let mut plan = Plan::of(test);
    plan.choose(|name| options.names(name), |name| options.skips(name));
    let names: Vec<_> = plan.names().map(str::to_owned).collect();
    let done = Arc::new(LazyLock::new(move || run(test, plan)));
    let named = names.into_iter().enumerate();
    let named = named.filter(|(_, name)| options.names(name));
    let trial = |(index, name)| {
        let done = Arc::clone(&done);
        Trial::ignorable_test(name, move || match done.outcome(index) {
            Some(Outcome::Passed) => Ok(Completion::Completed),
            Some(Outcome::Failed(why)) => Err(why.into()),
            None => Ok(Completion::ignored_with("this test does not reach it")),
        })
    };
    named.map(trial).collect()
}

thread_local! {
    /// The plan of the test that this thread runs.
    static PLAN: RefCell<Option<Plan>> = const { RefCell::new(None) };
}

fn with_plan<T>(change: impl FnOnce(&mut Plan) -> T) -> T {
    PLAN.with_borrow_mut(|plan| change(plan.as_mut().expect("steps run on their test's thread")))
}

/// Runs `test` until each chosen step has had its turn.
fn run(test: &'static Test, mut plan: Plan) -> Plan {
    while plan.begin_run() {
        // The fixture's processes end with this thread, even if a panic has leaked their handles.
        let thread = thread::Builder::new().name(plan.test_name().to_owned());
        let running = thread.spawn(move || run_once(test, plan));
        let running = running.expect("a thread for the test");
        plan = running.join().expect("the test's panic is caught");
    }
    plan
}

fn run_once(test: &Test, plan: Plan) -> Plan {
    PLAN.set(Some(plan));
    let panic = catch_unwind(test.run).err();
    let mut plan = PLAN.take().expect("the plan was just set");
    plan.end_run(panic.map(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        text.unwrap_or("panicked").to_owned()
    }));
    plan
}

/// A step that has begun, and ends when this is dropped.
#[doc(hidden)]
#[derive(Debug)]
pub struct Running(usize);

impl Drop for Running {
    fn drop(&mut self) {
        with_plan(|plan| plan.leave(self.0, thread::panicking()));
    }
}

/// Begins the step `id`, unless this run leaves it out.
#[doc(hidden)]
#[must_use]
pub fn enter(id: &str) -> Option<Running> {
    with_plan(|plan| plan.enter(id)).map(Running)
}

/// Whether all chosen steps have ended.
#[doc(hidden)]
#[must_use]
pub fn is_over() -> bool {
    with_plan(|plan| plan.is_over())
}
