//! Properties that hold whatever the servers do.

use std::time::Duration;

use quorumsql_basics::random::SeededRandom;

use super::{Flavour, Stage, address, command, decide, request};
use crate::verdict::Verdict;
use crate::{Phase, Role};

/// Chooses one of the `words`, which spaces separate.
pub(super) fn pick_word(dice: &mut SeededRandom, words: &str) -> String {
    let words: Vec<_> = words.split(' ').collect();
    dice.of(&words).to_owned()
}

const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

#[test]
fn candidates_come_in_the_same_order_in_all_permutations() {
    for (flavour, best_first) in [
        (
            Flavour::Galera,
            [
                "rule=prefer segment=1",
                "rule=neutral",
                "rule=prefer_not weight=9",
            ],
        ),
        (
            Flavour::Galera,
            ["weight=2", "weight=1", "segment=1 weight=9"],
        ),
        (
            Flavour::Pgsql,
            ["weight=2 at=1", "weight=1 at=9", "weight=1 at=8"],
        ),
    ] {
        for (names, order) in ORDERS
            .into_iter()
            .flat_map(|names| ORDERS.map(|order| (names.map(|at| ["a", "b", "c"][at]), order)))
        {
            let mut stage = Stage::new(flavour);
            names
                .iter()
                .zip(best_first)
                .for_each(|(name, settings)| stage.change(&format!("{name} {settings}")));
            stage.domain.members[0].hostgroup = stage.domain.reader;
            stage.domain.members = order.map(|at| stage.domain.members[at].clone()).into();
            let mut survey = stage.survey();
            survey.servers.values_mut().for_each(|observations| {
                *observations = order.map(|at| observations[at].clone()).into()
            });
            let plan = decide(&stage.domain, &stage.state, &survey, &mut stage.memory);
            assert_eq!(
                plan.candidates
                    .into_iter()
                    .map(|candidate| candidate.server)
                    .collect::<Vec<_>>(),
                names.map(address)
            );
        }
    }
}

#[test]
fn random_faults_never_give_two_writers_and_decisions_come_to_rest() {
    const ALL: &str = "up up up down votes=udd votes=uud votes=u?? votes=sss votes=lll ro rw rw";
    const POLICIES: &str = "minority_policy=fence_writes partial_visibility=majority fail_back=1 retry_down=2 retry_up=2 new_holder blocked=1 blocked=0";
    for (flavour, own) in [
        (Flavour::Mysql, "from=a from=b from=? at=5 at=6 at=?"),
        (
            Flavour::Pgsql,
            "from=a from=b at=6 timeline=2 timeline=3 cluster=x cluster=y default_ro default_ro=0",
        ),
        (
            Flavour::Galera,
            "desync desync=0 state=2 state=3 state=4 queue=11 queue=7 queue=0 max_lag=8 view=7 view=8 primary=0 donor_rejects",
        ),
        (
            Flavour::Group,
            "member=online member=error view=7 view=8 primary=0 single=0 single=1",
        ),
    ] {
        let events = format!("{ALL} {own}");
        for seed in 0..50_u64 {
            let mut dice = SeededRandom(seed);
            let mut pick = |words: &str| pick_word(&mut dice, words);
            let mut stage = Stage::open(flavour);
            let mut story = format!("{flavour:?}");
            for round in 0..30 {
                let given = match round {
                    20.. => "set later=10".to_owned(),
                    _ if round % 7 == 0 => format!("set {}", pick(POLICIES)),
                    _ => format!(
                        "{} {}, {} {}",
                        pick("a b c"),
                        pick(&events),
                        pick("a b c abc"),
                        pick(&events)
                    ),
                };
                story += &format!("\n{given} => ");
                stage.change(&given);
                let decisions = (0..3)
                    .filter(|_| checked_decision(&mut stage, &mut story))
                    .count();
                assert_advice_is_accepted(&mut stage, &story);
                assert!(
                    round < 28 || decisions == 0 && stage.plan().probe.is_empty(),
                    "no rest: {story}"
                );
            }
        }
    }
}

/// Asserts that no alert advises a command that would be refused.
fn assert_advice_is_accepted(stage: &mut Stage, story: &str) {
    let plan = stage.plan();
    for alert in plan.alerts.iter().filter(|_| plan.decision.is_none()) {
        for (advice, verb) in [
            ("FAILOVER PROMOTE '", "FORCE"),
            ("FAILOVER RELEASE '", "RELEASE"),
            ("FAILOVER ACCEPT ", "ACCEPT"),
        ] {
            let Some((_, rest)) = alert.text.split_once(advice) else {
                continue;
            };
            let advised = command(&format!("{verb} {}", &rest[..1])).unwrap();
            let survey = stage.survey();
            let memory = &stage.memory;
            let answer = request(&stage.domain, &stage.state, &survey, memory, &advised);
            assert!(answer.is_ok(), "{alert:?} {answer:?}\n{story}");
        }
    }
}

/// Evaluates once and commits. Returns whether there was a decision.
fn checked_decision(stage: &mut Stage, story: &mut String) -> bool {
    stage.now += Duration::from_millis(10);
    let Some(decision) = stage.plan().decision else {
        return false;
    };
    let before = stage.state.clone();
    let survey = stage.survey();
    let counts = decision.counts_as_opening;
    let fenced = decision.after_fence;
    *story += &(stage.commit(decision) + " | ");
    assert!(
        stage.state.writers().count() <= 1 && !(before.blocked && counts),
        "{story}"
    );
    assert!(
        stage.state.highest_timeline >= before.highest_timeline
            && stage.state.identity == before.identity,
        "{story}"
    );
    for opened in stage
        .state
        .writers()
        .filter(|writer| before.roles[*writer].role != Role::Writer)
    {
        assert!(
            !before.roles[opened].latched && survey.verdict(opened) == Verdict::Healthy,
            "{story}"
        );
        assert!(
            survey.ballot(opened).facts().unwrap().read_only() == Some(false)
                && (fenced || before.phase != Phase::Moving),
            "{story}"
        );
    }
    true
}
