//! Checks whether the members of a group agree on its membership. A member that was paused reports
//! its old view, and good health, for seconds after it resumes.

use super::draft::Draft;
use super::memory::Topic;
use super::plan::AlertKind;
use crate::{DomainKind, ServerFacts};

/// Galera's primary component, or a view of Group Replication.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct GroupView {
    incarnation: u64,
    number: u64,
    size: usize,
}

/// The members that report a view which the group has left. `None` if it is unclear which view
/// counts; nothing may change then.
pub(super) fn outdated(draft: &mut Draft<'_>) -> Option<Vec<usize>> {
    let ours = |at: &usize| {
        draft.servers[*at]
            .facts
            .is_some_and(|facts| facts.cluster_identity() == draft.identity)
    };
    let members = draft
        .select(|server| !server.is_exempt())
        .into_iter()
        .filter(ours);
    let views: Vec<(usize, GroupView)> = members
        .filter_map(|at| Some((at, view(draft.servers[at].facts?)?)))
        .collect();
    let Some(newest) = views.iter().map(|(_, view)| *view).max() else {
        return Some(Vec::new());
    };
    let others: Vec<(usize, GroupView)> = views
        .iter()
        .copied()
        .filter(|(_, view)| *view != newest)
        .collect();
    let reporting = views.len() - others.len();
    // `pc.bootstrap` makes a primary component with a higher number out of a minority.
    let galera = matches!(draft.domain.kind, DomainKind::Galera(_));
    let succeeds = |old: GroupView| {
        old.incarnation == newest.incarnation
            && old.number < newest.number
            && 2 * reporting > newest.size
            && (!galera || 2 * newest.size > old.size)
    };
    if reporting <= newest.size && others.iter().all(|(_, view)| succeeds(*view)) {
        return Some(others.into_iter().map(|(at, _)| at).collect());
    }
    let all: Vec<usize> = views.into_iter().map(|(at, _)| at).collect();
    // `all` would stop early, but the condition must be noted for each member.
    if all
        .iter()
        .filter(|at| disagreement_persists(draft, **at))
        .count()
        == all.len()
    {
        let text = format!(
            "{} form more than one primary component; roles stay as they are. Stop the wrong one, or take it out with FAILOVER QUARANTINE",
            draft.names(&all)
        );
        draft.hold_and_alert(AlertKind::TwoComponents, None, text);
    } else {
        draft.hold = Some("waiting for the members to agree on a view".into());
    }
    None
}

/// Whether a member's view differs for longer than it takes to ask all members again.
pub(super) fn disagreement_persists(draft: &mut Draft<'_>, at: usize) -> bool {
    let streak = draft.note(at, Topic::OtherView);
    if !streak.persists() {
        draft.probe.insert(draft.servers[at].address().clone());
    }
    streak.persists() && draft.probed_since(at, streak.since)
}

/// Whether the other members were probed after this member answered again. Earlier answers may date
/// from before the group expelled the member.
pub(super) fn others_probed_since_return(draft: &mut Draft<'_>, at: usize) -> bool {
    let since = draft.note(at, Topic::Returned).since;
    let mut awaited =
        draft.select(|server| !server.is_exempt() && server.facts.and_then(view).is_some());
    awaited.retain(|other| *other != at && !draft.probed_since(*other, since));
    awaited.is_empty()
}

/// The view of a member that claims to be part of a majority.
fn view(facts: &ServerFacts) -> Option<GroupView> {
    match facts {
        ServerFacts::Galera(node) if node.primary => Some(GroupView {
            incarnation: 0,
            number: node.conf_id?,
            size: node.cluster_size as usize,
        }),
        ServerFacts::Group(member) if member.is_viable() => {
            member.view.map(|(incarnation, number)| GroupView {
                incarnation,
                number,
                size: member.members.len(),
            })
        }
        _ => None,
    }
}
