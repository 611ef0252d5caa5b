//! Rule flags: the weighted choice among `flagOUTs`, and the detection of flag loops.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::RuleRow;

/// The maximum number of restarts for one statement, whatever `query_processor_iterations` says.
pub const MAX_RESTARTS: u32 = 100;

/// One entry of `attributes.flagOUTs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WeightedFlag {
    /// `id`.
    pub flag: u32,
    /// `weight`; an entry with weight 0 is never chosen.
    pub weight: u32,
}

/// Chooses a flag by weight for the rule at `position`. The same `seed` gives the same flag.
/// Returns `None` if all weights are 0.
pub(super) fn draw(flags: &[WeightedFlag], seed: u64, position: usize) -> Option<u32> {
    let sum: u64 = flags.iter().map(|entry| u64::from(entry.weight)).sum();
    let mut point = xxh3_64_with_seed(&position.to_le_bytes(), seed).checked_rem(sum)?;
    let drawn = flags.iter().find(|entry| {
        let is_here = point < entry.weight.into();
        point = point.saturating_sub(entry.weight.into());
        is_here
    });
    drawn.map(|entry| entry.flag)
}

impl RuleRow {
    /// The new flags with which the evaluation may continue after this rule.
    pub(super) fn flags_out(&self) -> impl Iterator<Item = u32> {
        let drawn = self.flag_outs.iter().filter(|_| self.flag_out.is_none());
        let all = drawn.map(|entry| entry.flag).chain(self.flag_out);
        all.filter(|_| !self.apply)
    }
}

/// The id of a rule whose flag can lead back to its own `flagIN`, if there is one.
#[must_use]
pub fn looping_rule(rows: &[RuleRow]) -> Option<i64> {
    let mut exits: HashMap<u32, Vec<(u32, i64)>> = HashMap::new();
    for row in rows {
        let changes = row.flags_out().filter(|flag| *flag != row.flag_in);
        let changes = changes.map(|flag| (flag, row.rule_id));
        exits.entry(row.flag_in).or_default().extend(changes);
    }
    // A depth-first search that consumes `exits`. It is iterative because chains may be long.
    let mut is_on_path: HashMap<u32, bool> = HashMap::new();
    for row in rows {
        let mut path = vec![row.flag_in];
        while let Some(&flag) = path.last() {
            let exit = exits.get_mut(&flag).and_then(Vec::pop);
            is_on_path.insert(flag, exit.is_some());
            match exit {
                Some((next, rule)) if is_on_path.get(&next) == Some(&true) => return Some(rule),
                Some((next, _)) => path.push(next),
                None => drop(path.pop()),
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_drawn_by_weight() {
        let flags = [(1, 3), (2, 0), (3, 1)].map(|(flag, weight)| WeightedFlag { flag, weight });
        let count = |flag| {
            let drawn = (0..4000).map(|seed| draw(&flags, seed, 0));
            drawn.filter(|drawn| *drawn == Some(flag)).count()
        };
        assert!((2850..3150).contains(&count(1)));
        assert_eq!((count(2), count(1) + count(3)), (0, 4000));
        assert_eq!(draw(&flags[1..2], 7, 0), None);
    }

    #[test]
    fn a_loop_is_found_where_a_chain_returns() {
        let find = |steps: &[(u32, u32, bool)]| {
            let rows = steps.iter().zip(1..).map(|(step, rule_id)| RuleRow {
                rule_id,
                flag_in: step.0,
                flag_out: Some(step.1),
                apply: step.2,
                ..RuleRow::default()
            });
            looping_rule(&rows.collect::<Vec<_>>())
        };
        assert_eq!(find(&[(0, 1, false), (0, 2, false), (1, 2, false)]), None);
        assert_eq!(find(&[(0, 0, false), (0, 1, false), (1, 0, true)]), None);
        assert_eq!(
            find(&[(0, 1, false), (1, 2, false), (2, 1, false)]),
            Some(3)
        );
    }
}
