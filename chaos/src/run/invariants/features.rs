//! Each feature is used in each third of the run. The features' sessions get no wrong result, and
//! an error only if a fault has hit their own node.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::run::history::{History, SessionError, timestamp};

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    for error in &history.session_errors {
        ensure!(
            is_excused(history, error),
            "a session on node {} at {}: {}",
            error.node,
            timestamp(error.time.end),
            error.text
        );
    }
    let uses = uses(history);
    for (feature, counts) in &uses {
        ensure!(
            !counts.contains(&0),
            "the uses of \"{feature}\" are {counts:?}"
        );
    }
    Ok(uses.len())
}

/// By how much each counter has risen in each third. A restart sets a counter back.
pub(in crate::run) fn uses(history: &History) -> BTreeMap<&str, [u64; 3]> {
    let mut uses = BTreeMap::<&str, [u64; 3]>::new();
    let mut last = BTreeMap::new();
    for (third, samples) in history.thirds().into_iter().enumerate() {
        for (feature, count) in samples.iter().flat_map(|sample| &sample.counters) {
            let before = last.insert(feature, *count).unwrap_or(0);
            uses.entry(feature).or_default()[third] += count.saturating_sub(before);
        }
    }
    uses
}

fn is_excused(history: &History, error: &SessionError) -> bool {
    !error.is_wrong_result
        && history.outages.iter().any(|(node, time)| {
            *node == error.node && time.start <= error.time.end && error.time.start <= time.end
        })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::run::history::Sample;

    fn history(counts: [u64; 6]) -> History {
        let sample = |count| Sample {
            counters: [("cache".into(), count)].into(),
            ..Sample::default()
        };
        History {
            samples: counts.map(sample).into(),
            ..History::default()
        }
    }

    #[test]
    fn a_counter_must_rise_in_each_third() {
        assert_eq!(check(&history([5, 9, 1, 2, 2, 3])).unwrap(), 1);
        for counts in [[0; 6], [1, 2, 2, 2, 3, 4], [1, 2, 3, 4, 0, 0]] {
            assert!(check(&history(counts)).is_err(), "{counts:?}");
        }
    }

    #[test]
    fn an_outage_excuses_only_errors_on_its_node() {
        let at = Duration::from_secs;
        let passes = |node, start, is_wrong_result| {
            let mut history = history([1, 2, 3, 4, 5, 6]);
            history.outages.push((1, at(4)..at(6)));
            history.session_errors.push(SessionError {
                node,
                time: at(start)..at(start + 2),
                is_wrong_result,
                text: String::new(),
            });
            check(&history).is_ok()
        };
        assert!(passes(1, 3, false) && passes(1, 5, false));
        assert!(!passes(1, 1, false) && !passes(1, 7, false));
        assert!(!passes(2, 5, false) && !passes(1, 5, true));
    }
}
