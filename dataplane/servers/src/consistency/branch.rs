//! Tells a replica that has run past a sample from a replica on another branch of history.
//!
//! A writer that was restored or reset gives old positions to new commits, and so do two copies of
//! one primary. A replica of the other branch then reports more than the writer has. So does a sound
//! replica that answers after the writer, but then the next sample contains that report.

use std::rc::Rc;

use quorumsql_positions::Position;
use quorumsql_positions::proof::{Doubt, Report, excess};

/// The longest time between two confirmations of a replica that runs past the samples, in
/// microseconds.
const CONFIRMATION_AGE: u64 = 1_000_000;

/// Whether a report may be compared with the samples.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Counts,
    /// Only a later sample can tell.
    NeedsSample,
}

/// The evidence on one machine's branch of history.
#[derive(Default)]
pub(super) struct Branch {
    /// A report that was past the newest sample, and the time of its arrival.
    unconfirmed: Option<(Rc<Report>, u64)>,
    /// The last such report that a later sample contained, and the time of that sample.
    confirmed: Option<(Rc<Report>, u64)>,
    /// The position at which the machine was proven to be ahead of the writer. The writer's new
    /// commits will reach that position, which must not clear the machine.
    ahead_at: Option<Position>,
}

impl Branch {
    /// Judges `report`, which arrived at `answered`, by the newest sample.
    pub(super) fn judge(
        &mut self,
        (writer, sampled): (&Report, u64),
        (report, answered): (&Rc<Report>, u64),
    ) -> Result<Verdict, Doubt> {
        // A standby cannot go back without a restart, which makes another machine.
        let is_standby = matches!(report.position, Some(Position::Lsn(_)));
        if self.ahead_at.is_some() && (is_standby || self.ahead_at == report.position) {
            return Err(Doubt::Ahead);
        }
        self.ahead_at = None;
        if excess(writer, report).is_none() {
            if let Some((earlier, _)) = self.unconfirmed.take() {
                self.confirmed = Some((earlier, sampled));
            }
            return Ok(Verdict::Counts);
        }
        self.confirmed.take_if(|(earlier, time)| {
            sampled > *time + CONFIRMATION_AGE || excess(writer, earlier).is_some()
        });
        let is_contained = |it: &mut (Rc<Report>, u64)| excess(writer, &it.0).is_none();
        if let Some((earlier, _)) = self.unconfirmed.take_if(is_contained) {
            self.confirmed = Some((earlier, sampled));
        }
        let (earlier, arrived) =
            (self.unconfirmed).get_or_insert_with(|| (Rc::clone(report), answered));
        let doubt = (*arrived < sampled).then(|| excess(writer, earlier));
        // MySQL sends a transaction to its replicas before `gtid_executed` has the transaction.
        let may_lead = matches!(report.position, Some(Position::GtidSet(_)));
        match doubt.flatten() {
            Some(Doubt::Ahead) if !may_lead => {
                *self = Self {
                    ahead_at: report.position.clone(),
                    ..Self::default()
                };
                Err(Doubt::Ahead)
            }
            _ if self.confirmed.is_some() => Ok(Verdict::Counts),
            Some(doubt) => {
                // Start from this report, because the replica may have been rewound meanwhile.
                self.unconfirmed = Some((Rc::clone(report), answered));
                Err(doubt)
            }
            None => Ok(Verdict::NeedsSample),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has the writer's position, and the replica's just afterwards. The result has `+`
    /// for a report that counts, `?` for a report that needs a sample, and `-` for a doubt.
    fn verdicts(position: fn(u64) -> Position, steps: &[(u64, u64)]) -> String {
        let at = |number| Report {
            position: Some(position(number)),
            server_id: 1,
            ..Report::default()
        };
        let mut branch = Branch::default();
        let judge = |(step, &(writer, replica))| match branch.judge(
            (&at(writer), 2 * step),
            (&Rc::new(at(replica)), 2 * step + 1),
        ) {
            Ok(Verdict::Counts) => '+',
            Ok(Verdict::NeedsSample) => '?',
            Err(_) => '-',
        };
        (0_u64..).zip(steps).map(judge).collect()
    }

    #[test]
    fn a_later_sample_must_contain_a_report_that_was_ahead() {
        let kinds: [fn(u64) -> Position; 3] = [
            Position::Lsn,
            |last| Position::GtidList(format!("0-1-{last}")),
            |last| Position::GtidSet(format!("a:1-{last}")),
        ];
        for (steps, expected, case) in [
            ([(1, 1), (2, 3), (4, 5), (6, 7)], ["+?++"; 3], "busy"),
            ([(7, 8), (8, 8), (1, 8), (2, 8)], ["?+?-"; 3], "reset"),
            (
                [(1, 8), (2, 8), (8, 8), (9, 9)],
                ["?---", "?--+", "?-++"],
                "overtaken",
            ),
        ] {
            assert_eq!(kinds.map(|kind| verdicts(kind, &steps)), expected, "{case}");
        }
    }
}
