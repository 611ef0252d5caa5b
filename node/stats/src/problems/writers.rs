//! Finds the last change of a domain's writer in the committed decisions.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_topology::DomainId;
use rusqlite::Connection;

use super::observations::WriterChange;

/// The most decisions that are kept for each domain.
const DEPTH: usize = 20;

/// The recent changes of each domain's writers.
#[derive(Default)]
pub(super) struct WriterHistory {
    /// The last decision that was read.
    seq: i64,
    /// The newest first.
    steps: BTreeMap<DomainId, Vec<WriterChange>>,
}

impl WriterHistory {
    /// Reads the new decisions, and forgets the domains that no longer `exist`.
    pub(super) fn read(
        &mut self,
        state: &Connection,
        exist: &BTreeSet<DomainId>,
    ) -> rusqlite::Result<()> {
        let mut statement = state.prepare(
            "SELECT proposed_at_unix_ms, writers_before, writers_after, reason, actor, seq, \
             protocol, writer_hostgroup FROM main.failover_decisions WHERE seq > ?1 \
             AND result = 'committed' AND writers_before <> writers_after ORDER BY seq",
        )?;
        self.steps.retain(|id, _| exist.contains(id));
        let mut rows = statement.query([self.seq])?;
        while let Some(row) = rows.next()? {
            let servers = |at| {
                let json = row.get::<_, String>(at);
                json.map(|json| serde_json::from_str(&json).unwrap_or_default())
            };
            let step = WriterChange {
                time_ms: row.get::<_, i64>(0)?.cast_unsigned(),
                former: servers(1)?,
                present: servers(2)?,
                reason: row.get(3)?,
                actor: row.get(4)?,
            };
            if let Some(id) = DomainId::of_columns(&row.get::<_, String>(6)?, row.get(7)?) {
                let steps = self.steps.entry(id).or_default();
                steps.truncate(DEPTH - 1);
                steps.insert(0, step);
            }
            self.seq = row.get(5)?;
        }
        Ok(())
    }

    /// The last decision that has given the writer role to another server.
    pub(super) fn last_change(&self, domain: DomainId) -> Option<WriterChange> {
        replacement(self.steps.get(&domain)?)
    }
}

/// Finds the last replacement in `steps`, which has the newest first, by joining a close with the
/// opening after it. A domain's first opening, an additional writer and a returning writer replace
/// nobody.
fn replacement(steps: &[WriterChange]) -> Option<WriterChange> {
    let mut openings = (0..steps.len()).filter(|at| !steps[*at].present.is_empty());
    openings.find_map(|at| {
        let close = steps[at..].iter().find(|step| !step.former.is_empty())?;
        let WriterChange {
            time_ms, present, ..
        } = steps[at].clone();
        let mut former = close.former.clone();
        former.retain(|server| !present.contains(server));
        (!former.is_empty()).then(|| WriterChange {
            time_ms,
            former,
            present,
            ..close.clone()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writer_that_another_has_replaced_is_a_change() {
        let servers = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
        for (history, expected) in [
            (">a", None),
            (">a a>", None),
            (">a a> >a", None),
            (">a a>ab", None),
            (">a a>b", Some("a>b")),
            (">a a> >b", Some("a>b")),
            (">a a> >b b> >b", Some("a>b")),
            (">ab ab>bc", Some("a>bc")),
        ] {
            let step = |text: &str| {
                let (former, present) = text.split_once('>').unwrap();
                WriterChange {
                    time_ms: 0,
                    former: servers(former),
                    present: servers(present),
                    reason: String::new(),
                    actor: String::new(),
                }
            };
            let steps: Vec<_> = history.split(' ').rev().map(step).collect();
            assert_eq!(replacement(&steps), expected.map(step), "{history}");
        }
    }
}
