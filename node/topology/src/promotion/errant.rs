//! Tells a MySQL or MariaDB replica's errant transactions from those that writers wrote, also when
//! the writer is down.
//!
//! A transaction is errant if the replica or a synchronous replica has made it, and neither the
//! writer's last known history nor the Raft log has it. That a second replica has the transaction
//! excuses it only while nothing at all is known of the writer.
//!
//! Without the writer's history, the commits of a former writer can be taken for errant. That can
//! refuse a failover, but loses nothing. The protection has begun with a barrier, which is a commit
//! of the present writer, and a replica that has the barrier has all earlier commits. Where
//! `succession` has no barrier, the logged position covers those commits.

use std::collections::BTreeMap;

use quorumsql_types::ServerAddress;

use super::{Inspection, Inspections, Memory, Sightings, Step};
use crate::{DomainState, Gtid, Position};

/// The evidence from the primary's last inspection.
#[derive(Clone, Debug)]
pub(super) struct LastPrimary {
    server: ServerAddress,
    history: Position,
    /// The transactions that each replica had a round earlier, and that the primary lacked. These
    /// include errant transactions under another origin, as after `SET gtid_next`.
    lacked: BTreeMap<ServerAddress, Position>,
}

/// Fills in [`Inspection::errant`], before the rules get the inspections.
pub fn mark_errant(
    state: &DomainState,
    sightings: &Sightings,
    memory: &mut Memory,
    inspections: &mut Inspections,
) {
    let promotion = &state.promotion;
    let primary = match promotion.step {
        None => state.writers().next(),
        Some(Step::Promote) => promotion.target.as_ref(),
        Some(Step::Drain | Step::Revoke) => promotion.old_writer.as_ref(),
    };
    let Some(primary) = primary else {
        return;
    };
    let answer = |server: &ServerAddress| inspections.get(server)?.as_ref().ok();
    memory.last_primary.take_if(|last| last.server != *primary);
    // A server that has restarted may have lost commits.
    if let Some(own) = answer(primary).filter(|own| !own.has_restarted) {
        remember(memory, primary, own);
    }
    let last = memory.last_primary.as_ref();
    let monitored = sightings
        .get(primary)
        .and_then(|seen| seen.written.as_ref());
    let of_writers = [
        last.map(|last| &last.history),
        monitored,
        promotion.position.as_ref(),
    ];
    let of_writers: Vec<_> = of_writers.into_iter().flatten().collect();
    let replica = |server: &ServerAddress| {
        let was_primary = server == primary || promotion.old_writer.as_ref() == Some(server);
        answer(server).filter(|own| !own.is_writable && !was_primary)
    };
    let has_made = |server: &ServerAddress, part: &Position| {
        let lacked = last.and_then(|last| last.lacked.get(server));
        replica(server).is_some_and(|own| own.has_made_any_of(part))
            || lacked.is_some_and(|lacked| lacked.includes(part))
    };
    let errant = |server: &ServerAddress| {
        // Another member may be a copy with the writer's own `server_id`. An acker cannot.
        let others = promotion.ackers.iter().filter(|acker| *acker != server);
        let mut known = of_writers.clone();
        if known.is_empty() {
            let others = others.clone().filter_map(answer);
            known.extend(others.flat_map(|other| [&other.history, &other.received]));
        }
        // With nothing to compare with, there is no evidence against the replica.
        let (first, rest) = known.split_first()?;
        let extra = replica(server)?.applied.beyond(first)?;
        let extra = (rest.iter()).try_fold(extra, |extra, known| extra.beyond(known))?;
        select(&extra, |part| {
            has_made(server, part) || others.clone().any(|other| has_made(other, part))
        })
    };
    let found: Vec<_> = inspections.keys().map(errant).collect();
    for (inspection, errant) in inspections.values_mut().zip(found) {
        if let Ok(inspection) = inspection {
            inspection.errant = errant;
        }
    }
}

fn remember(memory: &mut Memory, primary: &ServerAddress, own: &Inspection) {
    let lacked = memory.earlier.iter().filter_map(|(server, replica)| {
        let extra = replica.as_ref().ok()?.applied.beyond(&own.history)?;
        let extra = select(&extra, |part| !own.has_made_any_of(part))?;
        Some((server.clone(), extra))
    });
    memory.last_primary = Some(LastPrimary {
        server: primary.clone(),
        history: own.history.clone(),
        lacked: lacked.collect(),
    });
}

/// The GTIDs of the origins that are `wanted`; `None` if there are none.
fn select(gtids: &Position, wanted: impl Fn(&Position) -> bool) -> Option<Position> {
    let mut unwanted = gtids.parts().filter(|part| !wanted(part));
    unwanted.try_fold(gtids.clone(), |left, part| left.beyond(&part))
}

impl Inspection {
    /// `received` without the errant transactions.
    pub(super) fn received_from_writers(&self) -> Position {
        let Some(errant) = &self.errant else {
            return self.received.clone();
        };
        if let Position::GtidSet(_) = errant {
            let rest = self.received.beyond(errant);
            return rest.unwrap_or(Position::GtidSet(String::new()));
        }
        // MariaDB's position shows an errant transaction in place of the writer's last one.
        let is_errant = |gtid: &Gtid| {
            (errant.gtids()).any(|own| own.domain == gtid.domain && own.server_id == gtid.server_id)
        };
        let last_of_writers = |last: Gtid| {
            if !is_errant(&last) {
                return Some(last);
            }
            (self.history.gtids())
                .filter(|gtid| gtid.domain == last.domain && !is_errant(gtid))
                .max_by_key(|gtid| gtid.sequence)
        };
        let gtids: Vec<_> = (self.received.gtids().filter_map(last_of_writers))
            .map(|gtid| format!("{}-{}-{}", gtid.domain, gtid.server_id, gtid.sequence))
            .collect();
        Position::GtidList(gtids.join(","))
    }

    /// Whether this replica can replicate from `source` despite its errant transactions. MySQL keeps
    /// them under the replica's own UUID, while MariaDB's strict mode stops at the next commit.
    pub(super) fn can_follow_while_errant(&self, source: &Self) -> bool {
        self.errant.is_some() && self.uuid.is_some() && self.is_covered_by(source)
    }
}
