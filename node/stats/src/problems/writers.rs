//! Finds the last change of a domain's writer in the committed decisions.

use quorumsql_topology::DomainId;
use rusqlite::Connection;

use super::observations::WriterChange;

/// The most decisions that are searched for each domain.
const DEPTH: u32 = 20;

/// The last decision that has given the writer role to another server.
pub(super) fn last_change(
    state: &Connection,
    domain: DomainId,
) -> rusqlite::Result<Option<WriterChange>> {
    let mut statement = state.prepare_cached(
        "SELECT proposed_at_unix_ms, writers_before, writers_after, reason, actor \
         FROM main.failover_decisions WHERE protocol = ?1 AND writer_hostgroup = ?2 \
         AND result = 'committed' AND writers_before <> writers_after ORDER BY seq DESC LIMIT ?3",
    )?;
    let key = (domain.protocol_name(), domain.writer.0, DEPTH);
    let steps = statement.query_map(key, |row| {
        let servers = |at| {
            let json = row.get::<_, String>(at);
            json.map(|json| serde_json::from_str(&json).unwrap_or_default())
        };
        Ok(WriterChange {
            time_ms: row.get::<_, i64>(0)?.cast_unsigned(),
            former: servers(1)?,
            present: servers(2)?,
            reason: row.get(3)?,
            actor: row.get(4)?,
        })
    })?;
    Ok(replacement(&steps.collect::<Result<Vec<_>, _>>()?))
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
