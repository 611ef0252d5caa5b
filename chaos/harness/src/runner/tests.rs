//! Runs small tests through the attributes and the runner.

use std::cell::RefCell;

use super::*;
use crate::has_steps;

thread_local! {
    static CALLS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
    static BROKEN: RefCell<&'static [&'static str]> = const { RefCell::new(&[]) };
}

fn call(name: &'static str) {
    CALLS.with_borrow_mut(|calls| calls.push(name));
    assert!(!BROKEN.with_borrow(|broken| broken.contains(&name)), "no");
}

#[has_steps]
fn whole() {
    call("start");
    step!(first = call("first"));
    steps!(story());
    for _ in 0..2 {
        step!(looped = call("looped"));
    }
    if BROKEN.with_borrow(|broken| broken.len() > 9) {
        step!(elsewhere = call("elsewhere"));
    }
    call("end");
}

#[has_steps]
fn story() {
    stage!(create = call("create"));
    step!(read = call("read"));
    stage!(delete = call("delete"));
}

/// The calls of all runs, and the chosen entries that have not passed.
fn run_with(arguments: &str, broken: &'static [&'static str]) -> (String, String) {
    let test = Test {
        path: "binary::t",
        run: whole,
        steps: whole::STEPS,
    };
    let options = Options::parse_from(format!("binary {arguments}").split_whitespace());
    let mut plan = Plan::of(&test);
    plan.choose(|name| options.names(name), |name| options.skips(name));
    BROKEN.set(broken);
    while plan.begin_run() {
        plan = run_once(&test, plan);
    }
    let named = plan.names().enumerate();
    let named = named.filter(|(_, name)| options.names(name));
    let others = named.filter_map(|(index, name)| match plan.outcome(index) {
        Some(Outcome::Passed) => None,
        Some(Outcome::Failed(why)) if why.starts_with("needs") => Some(format!("({name})")),
        Some(Outcome::Failed(_)) => Some(name.to_owned()),
        None => Some(format!("?{name}")),
    });
    (CALLS.take().join(" "), others.collect::<Vec<_>>().join(" "))
}

#[test]
fn all_steps_share_one_fixture() {
    let calls = "start first create read delete looped looped end";
    assert_eq!(run_with("", &[]), (calls.into(), "?t::elsewhere".into()));
    assert_eq!(run_with("--exact t", &[]), (calls.into(), String::new()));
}

#[test]
fn a_chosen_step_runs_with_only_the_stages_before_it() {
    for (arguments, calls) in [
        ("first", "start first"),
        ("read", "start create read"),
        ("looped", "start looped looped end"),
        ("first delete", "start first create delete"),
        ("story --skip read", "start create delete"),
        ("nothing", ""),
    ] {
        assert_eq!(run_with(arguments, &[]), (calls.into(), String::new()));
    }
}

#[test]
fn a_failed_step_hides_no_other() {
    let (calls, others) = run_with("", &["first", "read"]);
    let runs = "start first start create read start create delete looped looped end";
    assert_eq!(calls, runs);
    assert_eq!(others, "t t::first t::story t::story::read ?t::elsewhere");
}

#[test]
fn a_failed_stage_fails_only_what_needs_it() {
    let (calls, others) = run_with("story looped", &["create"]);
    assert_eq!(calls, "start create start looped looped end");
    let story = "t::story t::story::create (t::story::read) (t::story::delete)";
    assert_eq!(others, story);
}

#[test]
fn a_failed_fixture_fails_the_chosen_steps() {
    let failed = run_with("first", &["start"]);
    assert_eq!(failed, ("start".into(), "(t::first)".into()));
    assert_eq!(run_with("looped", &["end"]).1, "(t::looped)");
    assert!(run_with("", &["end"]).1.starts_with("t "));
}
