//! Decides an empty node's next step from the answers of the seeds.

use std::collections::{BTreeMap, BTreeSet};

use super::exchange::SeedState;

/// The state of each seed, or the reason why the state is unknown.
pub(super) type Survey = BTreeMap<String, Result<SeedState, String>>;

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    Create,
    /// Ask again, and create the cluster if the next survey is equal.
    Confirm,
    /// Join through one of these members.
    Join(Vec<String>),
    Wait(String),
}

/// Chooses the next step. `own` is this node's address, and `instance` the id that this node answers with.
///
/// The answers of one survey come from different moments. Two equal surveys prove that all seeds were empty at one
/// moment in between, because a seed gets a new instance id after each attempt to join.
pub(super) fn decide(own: &str, instance: &str, survey: &Survey, before: &Survey) -> Step {
    match survey.get(own) {
        Some(Ok(SeedState::Empty { instance: its, .. })) if its == instance => {}
        Some(Err(reason)) => return Step::Wait(format!("its own address {own} {reason}")),
        _ => return Step::Wait(format!("another node answers at its own address {own}")),
    }
    let mut members = Vec::new();
    let mut clusters = BTreeSet::new();
    let mut obstacles = Vec::new();
    for (address, state) in survey {
        match state {
            Ok(SeedState::Member { cluster_id }) => {
                members.push(address.clone());
                clusters.insert(cluster_id);
            }
            Ok(SeedState::Empty { seeds, .. }) if seeds.iter().eq(survey.keys()) => {}
            Ok(SeedState::Empty { .. }) => obstacles.push(format!("{address} has other seeds")),
            Err(reason) => obstacles.push(format!("{address} {reason}")),
        }
    }
    let creator = survey.keys().next().map_or(own, String::as_str);
    if clusters.len() > 1 {
        let members = members.join(", ");
        Step::Wait(format!("{members} are members of different clusters"))
    } else if !members.is_empty() {
        Step::Join(members)
    } else if !obstacles.is_empty() {
        let obstacles = obstacles.join("; ");
        Step::Wait(format!(
            "a new cluster needs every seed to say that it is empty: {obstacles}"
        ))
    } else if creator != own {
        Step::Wait(format!("{creator} is to create the cluster"))
    } else if survey == before {
        Step::Create
    } else {
        Step::Confirm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEDS: [&str; 3] = ["a:1", "b:1", "c:1"];

    /// Builds a survey from one letter for each seed: `e` and `f` are empty instances, `o` is empty with other seeds,
    /// `m` and `n` are members of two clusters, and `-` is silent.
    fn survey(letters: &str) -> Survey {
        let state = |letter: char| match letter {
            '-' => Err("does not answer".to_owned()),
            'm' | 'n' => Ok(SeedState::Member {
                cluster_id: letter.into(),
            }),
            _ => Ok(SeedState::Empty {
                instance: letter.into(),
                seeds: SEEDS.map(String::from)[usize::from(letter == 'o')..].to_vec(),
            }),
        };
        let addresses = SEEDS.map(String::from).into_iter();
        addresses.zip(letters.chars().map(state)).collect()
    }

    #[test]
    fn only_the_lowest_seed_creates_and_only_when_all_were_empty_twice() {
        const LETTERS: [char; 6] = ['e', 'f', 'o', 'm', 'n', '-'];
        let word = |n: usize| String::from_iter([n / 36, n / 6 % 6, n % 6].map(|at| LETTERS[at]));
        let all: Vec<_> = (0..216).map(word).map(|w| (survey(&w), w)).collect();
        let mut creations = Vec::new();
        for own in SEEDS {
            for (now, letters) in &all {
                for (before, earlier) in &all {
                    if decide(own, "e", now, before) == Step::Create {
                        assert_eq!((own, letters), ("a:1", earlier));
                        creations.push(letters.as_str());
                    }
                }
            }
        }
        assert_eq!(creations, ["eee", "eef", "efe", "eff"]);
    }

    #[test]
    fn a_node_joins_members_and_says_why_it_waits() {
        let step = |letters| decide("a:1", "e", &survey(letters), &Survey::new());
        assert_eq!(step("e-m"), Step::Join(vec!["c:1".into()]));
        for (letters, why) in [
            ("ee-", "c:1 does not answer"),
            ("eoe", "b:1 has other seeds"),
            ("emn", "different clusters"),
            ("mmm", "another node answers"),
            ("fmm", "another node answers"),
            ("-mm", "its own address a:1 does not answer"),
        ] {
            let step = step(letters);
            assert!(
                matches!(&step, Step::Wait(reason) if reason.contains(why)),
                "{letters}: {step:?}"
            );
        }
    }
}
