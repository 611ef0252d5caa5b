//! Compares the clients of the nodes with their witnesses, and the status with the clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::clients::{Habit, Request};

/// A witness that waits for this long does not work.
const STALL: Duration = Duration::from_secs(5);
/// A witness's trouble excuses the requests that are this near to it.
const MARGIN: Duration = Duration::from_secs(1);
/// The time that the status has to name a problem.
const NOTICE: Duration = Duration::from_secs(10);

fn failures(requests: &[Request]) -> impl Iterator<Item = (&Request, &String)> {
    let of_nodes = requests.iter().filter(|request| request.node.is_some());
    of_nodes.filter_map(|request| Some((request, request.error.as_ref()?)))
}

/// The errors that clients got while the witness of their habit worked, once for each node and habit.
pub(super) fn harm(requests: &[Request]) -> Vec<String> {
    let troubles: Vec<_> = requests
        .iter()
        .filter(|it| it.node.is_none() && (it.error.is_some() || it.answered - it.sent >= STALL))
        .collect();
    let is_excused = |request: &Request| {
        troubles.iter().any(|it| {
            (it.habit == request.habit || it.habit == Habit::Visitor && request.has_new_primary)
                && it.sent <= request.answered + MARGIN
                && request.sent <= it.answered + MARGIN
        })
    };
    let mut counts = BTreeMap::new();
    for (request, error) in failures(requests).filter(|(request, _)| !is_excused(request)) {
        let second = (request.answered - requests[0].sent).as_secs();
        counts
            .entry((request.node, request.habit))
            .or_insert((0, second, error))
            .0 += 1;
    }
    let lines = counts
        .into_iter()
        .filter_map(|((node, habit), (count, second, error))| {
            Some(format!(
                "no harm: {count} errors of a {habit:?} on {}, first at {second} s: {error}",
                node?
            ))
        });
    lines.collect()
}

/// The first error that the status has not followed with a problem. `alarms` are known until `end`.
pub(super) fn silence(requests: &[Request], alarms: &[Instant], end: Instant) -> Option<String> {
    let is_unnoticed = |request: &Request| {
        let period = request.sent..request.answered + NOTICE;
        period.end < end && !alarms.iter().any(|time| period.contains(time))
    };
    let (_, error) = failures(requests).find(|(request, _)| is_unnoticed(request))?;
    Some(format!(
        "it tells the truth: the status had no problem when a client got: {error}"
    ))
}

pub(super) fn summary(requests: &[Request]) -> String {
    let sides = [("through nodes", true), ("directly", false)].map(|(name, has_node)| {
        let own = || {
            requests
                .iter()
                .filter(move |request| request.node.is_some() == has_node)
        };
        let longest = own()
            .map(|request| request.answered - request.sent)
            .max()
            .unwrap_or_default();
        let errors = own().filter(|request| request.error.is_some()).count();
        format!(
            "{name} {errors} of {} requests failed, the longest took {:.1} s",
            own().count(),
            longest.as_secs_f32()
        )
    });
    sides.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::NODES;

    #[test]
    fn an_error_counts_unless_the_same_work_failed_directly_at_that_time() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let failed = |node, habit, second| Request {
            id: 0,
            node,
            habit,
            has_new_primary: false,
            sent: at(second),
            answered: at(second),
            error: Some("refused".into()),
        };
        let client = failed(Some(NODES[0]), Habit::Writer, 10);
        for (habit, second, count) in [
            (Habit::Writer, 10, 0),
            (Habit::Visitor, 10, 1),
            (Habit::Writer, 5, 1),
        ] {
            assert_eq!(
                harm(&[failed(None, habit, second), client.clone()]).len(),
                count
            );
        }
        let moved = Request {
            has_new_primary: true,
            ..client.clone()
        };
        assert!(harm(&[failed(None, Habit::Visitor, 10), moved.clone()]).is_empty());
        assert_eq!(harm(&[moved]).len(), 1);
        let requests = [client];
        assert!(silence(&requests, &[at(5), at(25)], at(30)).is_some());
        assert!(silence(&requests, &[at(12)], at(30)).is_none());
    }
}
