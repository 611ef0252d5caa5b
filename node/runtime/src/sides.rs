//! Tells the data plane which cluster serves each PostgreSQL domain, and whether a cutover holds it.

use std::sync::Arc;

use quorumsql_config::{CutoverHold, Placement, Protocol, ReplicationPair, ServingSide};
use quorumsql_topology::Domain;
use quorumsql_topology::cutover::{Cutover, Stage};

use crate::Effective;
use crate::scope::Scope;

/// The sides of all domains. Outside `scope` they are as `before`, whose list is shared if nothing has
/// changed.
pub(super) fn serving(
    effective: &Effective,
    is_cut_off: bool,
    scope: Option<&Scope>,
    before: &Placement,
) -> Arc<[ServingSide]> {
    let domains = Scope::domains(scope, &effective.committed, Protocol::Pgsql).into_iter();
    let sides = domains.map(|domain| side(effective, domain, is_cut_off));
    if scope.is_none() {
        return sides.collect();
    }
    let mut all = Arc::clone(before.sides());
    for side in sides {
        if let Ok(at) = all.binary_search_by_key(&side.pair.writer, |it| it.pair.writer)
            && all[at] != side
        {
            Arc::make_mut(&mut all)[at] = side;
        }
    }
    all
}

/// A node that `is_cut_off` from the leader holds nobody, because it would not learn of the hold's
/// end. The fence on the servers still keeps its clients from writing to the wrong side.
fn side(effective: &Effective, domain: &Domain, is_cut_off: bool) -> ServingSide {
    let state = effective.states.of(domain);
    let is_first_phase = effective.holds_transactions_since(domain.id).is_some();
    ServingSide {
        protocol: domain.id.protocol,
        pair: ReplicationPair {
            writer: domain.id.writer,
            reader: domain.reader,
        },
        identity: state.identity.clone(),
        type_changes: state.type_changes,
        hold: (state.cutover.as_ref().and_then(hold)).filter(|_| !is_cut_off && !is_first_phase),
    }
}

fn hold(cutover: &Cutover) -> Option<CutoverHold> {
    cutover.holds_clients().then_some(match cutover.stage {
        Stage::Fence | Stage::CatchUp | Stage::Turn | Stage::Open => CutoverHold::Closing,
        Stage::Attach | Stage::Drain | Stage::Undo | Stage::Tidy => CutoverHold::Keeping,
    })
}
