//! Lists many problems of one kind as one, so that the loss of a zone stays readable.

use std::collections::BTreeMap;

use super::finding::{Cause, MANY};
use super::merge::Reported;

/// The most problems of one kind, name and protocol that are listed one by one.
const MAX_ALIKE: usize = 20;

/// Replaces each large group by one problem, which is then also the cause of the group's effects.
/// `problems` has the worst first, and so has the result.
pub(super) fn fold(problems: Vec<Reported>) -> Vec<Reported> {
    let mut alike = BTreeMap::<Cause, Vec<Cause>>::new();
    for own in problems.iter().map(|it| Cause::of(&it.problem)) {
        alike.entry(own.group()).or_default().push(own);
    }
    alike.retain(|_, members| members.len() > MAX_ALIKE);
    let group_of: BTreeMap<_, _> = (alike.iter())
        .flat_map(|(group, members)| members.iter().map(move |member| (member, group)))
        .collect();
    let mut listed = Vec::<Reported>::new();
    let mut places = BTreeMap::new();
    for mut reported in problems {
        for cause in &mut reported.causes {
            if let Some(group) = group_of.get(cause) {
                cause.clone_from(group);
            }
        }
        let Some(&group) = group_of.get(&Cause::of(&reported.problem)) else {
            listed.push(reported);
            continue;
        };
        let place = *places.entry(group).or_insert_with(|| {
            listed.push(standing_for(alike[group].len(), reported.clone()));
            listed.len() - 1
        });
        let first = &mut listed[place];
        // A group is an effect only of what explains all of it.
        first.causes.retain(|cause| reported.causes.contains(cause));
        first.problem.since_ms = first.problem.since_ms.min(reported.problem.since_ms);
    }
    listed
}

fn standing_for(count: usize, mut first: Reported) -> Reported {
    let problem = &mut first.problem;
    problem.summary = format!("{count} alerts of this kind, such as: {}", problem.summary);
    problem.cause += " The node's log names the others.";
    (problem.subject, problem.hostgroup, problem.server) = (MANY.into(), None, String::new());
    first
}
